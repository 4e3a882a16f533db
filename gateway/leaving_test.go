package gateway

import (
	"context"
	"fmt"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/tests/eventually"
)

// rawPost returns a POST with a body of one byte. header is empty, or has complete lines.
func rawPost(path, header string) string {
	return "POST " + path + " HTTP/1.1\r\nHost: x\r\n" + header + "Content-Length: 1\r\n\r\nx"
}

// askAndEnd sends a request, closes the sending side of the connection, and returns the response.
func (g *rig) askAndEnd(request string) *reply {
	g.t.Helper()
	conn, in := g.dial(0)
	fmt.Fprint(conn, request)
	if err := conn.(socket).CloseWrite(); err != nil {
		g.t.Fatal(err)
	}
	return g.read(in)
}

func TestARequestRunsThoughItsClientHangsUpAtOnce(t *testing.T) {
	t.Parallel()
	g := startTCPRig(t, nil)
	const clients = 50
	for i := range clients {
		conn, _ := g.dial(0)
		fmt.Fprint(conn, rawPost("/x", fmt.Sprintf("Idempotency-Key: k%d\r\n", i)))
		conn.Close()
	}
	eventually.True(t, "each request to run", func() bool { return len(g.upstream.seen()) == clients })
	eventually.True(t, "the first to be recorded", func() bool { return g.record("k0").GetState() == fsm.State_COMPLETED })
	g.send(0, post("/x", "k0", "x")).wants(200).replay()
	g.upstream.wantsHits(clients)
}

func TestAClientThatClosesItsSendingSideGetsItsResponse(t *testing.T) {
	t.Parallel()
	g := startTCPRig(t, nil)
	const key = "Idempotency-Key: k\r\n"
	g.askAndEnd(rawPost("/x", key)).wants(200).first().wantsBody("run 1")
	g.askAndEnd(rawPost("/x", key)).wants(200).replay().wantsBody("run 1")
	g.askAndEnd(rawPost("/x", "")).wants(200).wantsBody("run 2")
	g.askAndEnd("GET /x HTTP/1.1\r\nHost: x\r\n\r\n").wants(200).wantsBody("run 3")
	g.askAndEnd(rawPost("/events", "Idempotency-Key: e\r\n")).wants(200).wantsBody("data: 4\n\n")
}

func TestWhoClosedItsSendingSideWaitsForTheFirstRun(t *testing.T) {
	t.Parallel()
	g := startTCPRig(t, nil)
	first := make(chan *reply, 1)
	go func() { first <- g.send(0, post("/held", "k", "x")) }()
	g.upstream.awaitHeld()
	second := make(chan *reply, 1)
	go func() { second <- g.askAndEnd(rawPost("/held", "Idempotency-Key: k\r\nPrefer: wait=30\r\n")) }()
	g.awaitWaiter()
	g.upstream.open()
	(<-first).wants(200).first()
	(<-second).wants(200).replay().wantsBody("run 1")
}

func TestOneThatMayHaveGoneIsGivenUpOnceItWasSentNothingForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const patience = 10 * time.Second
		a := &responseWriter{ResponseWriter: httptest.NewRecorder(), timeout: time.Second}
		gone, leave := context.WithCancel(t.Context())
		ended := make(chan struct{})
		defer a.endWhenGone(gone, patience, func() { close(ended) })()
		wants := func(after time.Duration, over bool) {
			t.Helper()
			synctest.Sleep(after)
			select {
			case <-ended:
				if !over {
					t.Fatal("it was given up")
				}
			default:
				if over {
					t.Fatal("it was not given up")
				}
			}
		}
		wants(2*patience, false)
		leave()
		for range 3 {
			wants(patience-1, false)
			if _, err := a.Write([]byte("x")); err != nil {
				t.Fatal(err)
			}
		}
		wants(patience-1, false)
		wants(1, true)
	})
}
