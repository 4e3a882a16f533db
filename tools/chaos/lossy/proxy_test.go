package lossy

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

// caller calls a node through a proxy of its own.
type caller struct {
	*testing.T
	tally          *Tally
	url, namespace string
	kill           func() // closes the proxy, as the kill of its node does
}

func newCaller(t *testing.T, node string, plan Plan) caller {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	c := caller{t, NewTally(plan), "http://" + l.Addr().String(), t.Name(), func() { _ = l.Close(); serving.Wait() }}
	t.Cleanup(c.kill)
	serving.Go(func() { Proxy{node, c.tally}.Serve(l) })
	return c
}

const hungUp = 0

// send makes one try. A key goes into the header.
func (c caller) send(method, path, key, body string) (status int) {
	r, _ := http.NewRequestWithContext(c.Context(), method, c.url+path+"?namespace="+c.namespace, strings.NewReader(body))
	r.Close = true // net/http would retry on a connection that it has used before
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		return hungUp
	}
	defer res.Body.Close()
	_, _ = io.Copy(io.Discard, res.Body)
	return res.StatusCode
}

func (c caller) try(key, data string) int {
	return c.send("POST", "/create", "", fmt.Sprintf(`{"idempotencyKey":%q,"data":%s}`, key, data))
}

func (c caller) elsewhere() caller {
	c.namespace += "2"
	return c
}

func TestProxy(t *testing.T) {
	node := strings.TrimPrefix(process.StartCluster(t, 1, "--unique", "email").URLs()[0], "http://")
	const book, ann = `{"item":"book","n":1}`, `{"email":"ann@example.com"}`
	// Each client has sent its data under the key a, and the response was lost.
	for _, test := range []struct {
		name, data         string
		then               func(caller)
		ended, interrupted Reaction
	}{
		{"a retry", book, func(c caller) { c.try("a", book) }, Replayed, Replayed},
		{"a retry with the key in the header", book, func(c caller) { c.send("POST", "/create", `"a"`, `{"data":`+book+`}`) }, Replayed, Replayed},
		{"an equal order before the retry", book, func(c caller) { c.try("b", book); c.try("a", book) }, Replayed, Replayed},
		{"other callers reuse the key", book, func(c caller) { c.try("a", "1"); c.try("a", book); c.try("a", "2") }, Replayed, Replayed},
		{"other data", book, func(c caller) { c.try("a", "1") }, Refused, Refused},
		{"other data with the key in the header", book, func(c caller) { c.send("POST", "/create", `"a"`, `{"data":1}`) }, Refused, Refused},
		{"a new key", book, func(c caller) { c.try("b", `{"n":1, "item":"book"}`) }, NewKey, NewKey},
		{"a new key with a unique value", ann, func(c caller) { c.try("b", ann) }, NewKey, Undecided},
		{"equal orders", book, func(c caller) { c.try("b", book); c.try("c", book) }, NewKey, Undecided},
		{"the key is gone", book, func(c caller) { c.send("DELETE", "/v1/keys/a", "", ""); c.try("a", book) }, Expired, Expired},
		{"a retry that fails", book, func(c caller) { c.try("a", "null") }, Invalid, Undecided},
		{"no retry", book, func(c caller) { c.try("b", "1") }, NeverSent, Undecided},
		{"another namespace", book, func(c caller) { c = c.elsewhere(); c.try("a", book); c.try("a", book); c.try("a", "1") }, NeverSent, Undecided},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newCaller(t, node, Plan{})
			c.try("a", test.data)
			c.try("second", "0") // the second loss, which is replayed
			c.try("second", "0")
			test.then(c)
			for interrupted, want := range map[bool]Reaction{false: test.ended, true: test.interrupted} {
				if s := c.tally.Summary(interrupted); s.Lost != 2 || s.By[want].Count == 0 || s.By[want].Example.Key != "a" {
					t.Errorf("interrupted: %t, want the reaction %d, got %+v", interrupted, want, s)
				}
			}
		})
	}
	t.Run("the second create and every tenth lose their first 201", func(t *testing.T) {
		c := newCaller(t, node, Plan{})
		for i := range 32 {
			key, want := fmt.Sprint(i), [4]int{400, 201, 201, 422}
			if i%10 == 0 {
				want[1] = []int{hungUp, 504}[i/10%2]
			} else if i == 1 {
				want[1] = 504
			}
			if got := [4]int{c.try(key, "null"), c.try(key, book), c.try(key, book), c.try(key, "1")}; got != want {
				t.Errorf("create %d got %v, want %v", i+1, got, want)
			}
		}
	})
	t.Run("concurrent callers share keys and data", func(t *testing.T) {
		c := newCaller(t, node, Plan{})
		var callers sync.WaitGroup
		for _, c := range []caller{c, c, c, c.elsewhere(), c.elsewhere()} {
			callers.Go(func() {
				for i := range 25 {
					if c.try(fmt.Sprint(i), book) != 201 {
						c.try(fmt.Sprint(i), book)
					}
				}
			})
		}
		callers.Wait()
		if s := c.tally.Summary(false); s.Creates != 50 || s.Lost != 6 || s.Wrong() != 0 {
			t.Errorf("got %+v", s)
		}
	})
	t.Run("a body that is too large gets its 413", func(t *testing.T) {
		c := newCaller(t, node, Plan{})
		for range 5 {
			if status := c.send("POST", "/create", "a", strings.Repeat("x", 5<<20)); status != 413 {
				t.Errorf("got %d", status)
			}
		}
	})
	t.Run("a kill does not end a loss", func(t *testing.T) {
		c := newCaller(t, node, Plan{Thorough: true})
		c.try("a", book)
		status := make(chan int, 1)
		go func() { status <- c.try("b", book) }()
		eventually.True(t, "the loss to begin", func() bool { return c.tally.Summary(false).Creates == 2 })
		c.kill()
		if got := <-status; got != 504 {
			t.Errorf("got %d instead of the planned 504", got)
		}
	})
	t.Run("the fifth create of a thorough plan gets a 503", func(t *testing.T) {
		c := newCaller(t, node, Plan{Thorough: true})
		for _, key := range []string{"1", "2", "3", "4"} {
			c.tally.gets(key, key, 201) // without their delays
		}
		first, retry := c.try("a", book), c.try("a", book)
		if s := c.tally.Summary(false); first != 503 || retry != 201 || s.By[Replayed].Count != 1 {
			t.Errorf("got %d, then %d, and %+v", first, retry, s)
		}
	})
	t.Run("half a request opens no key", func(t *testing.T) {
		c := newCaller(t, node, Plan{})
		conn, err := net.Dial("tcp", strings.TrimPrefix(c.url, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprint(conn, "POST /create HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: a\r\nContent-Length: 9\r\n\r\n{")
		_ = conn.(*net.TCPConn).CloseWrite()
		_, _ = io.Copy(io.Discard, conn)
		if s := c.tally.Summary(false); s.Lost != 0 {
			t.Errorf("got %+v", s)
		}
	})
	t.Run("a dead node sends no 502", func(t *testing.T) {
		c := newCaller(t, loopback.Refusing(t), Plan{})
		if status, s := c.try("a", book), c.tally.Summary(false); status != hungUp || s.Wrong() != 1 {
			t.Errorf("got %d, and %+v", status, s)
		}
	})
}
