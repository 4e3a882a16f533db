package system

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
)

func TestANodeThatWakesGrantsNoClaimWhoseCallerHasLeft(t *testing.T) {
	t.Parallel()
	c := startProcesses(t, 1)
	claim := func(key string) *net.TCPConn {
		conn, err := net.Dial("tcp", c.nodes[0].HTTP)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		const body = `{"on_lapse":"block"}`
		fmt.Fprintf(conn, "POST /v1/keys/%s/claim HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: %d\r\n\r\n%s", key, len(body), body)
		return conn.(*net.TCPConn)
	}
	c.signal(0, syscall.SIGSTOP)
	for i := range 50 {
		claim(fmt.Sprint("left-", i)).Close()
	}
	reader := claim("reads")
	if err := reader.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	c.signal(0, syscall.SIGCONT)

	if res, err := http.ReadResponse(bufio.NewReader(reader), nil); err != nil || res.StatusCode != http.StatusCreated {
		t.Fatalf("the caller that closed only its sending side got %v, %v", res, err)
	}
	var metrics string
	eventually.True(t, "the other claims to end", func() bool {
		_, body, _ := c.get(0, "/metrics")
		metrics = string(body)
		return strings.Contains(metrics, `status="499"} 50`)
	})
	if !strings.Contains(metrics, `onced_claims_total{outcome="granted",surface="keys"} 1`+"\n") {
		t.Errorf("more than one claim was granted:\n%s", metrics)
	}
}
