package gateway

import (
	"bufio"
	"fmt"
	"net/http"
	"testing"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAnEncodedSlashSurvivesAnUnescapedNeighbour(t *testing.T) {
	t.Parallel()
	virtual.Test(t, func(t *testing.T) {
		g := startRig(t, 1, func(c *Config) { c.Routes = []Route{{Path: "/users/{id}/files/{name}", Key: config.KeyRequired}} })
		send := func(path, header string) int { // net/http's client would change the path
			conn, err := virtual.DialContext(t.Context(), "tcp", g.servers[0].Listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: shop\r\n%sContent-Length: 0\r\n\r\n", path, header)
			res, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			return res.StatusCode
		}
		if status := send("/users/auth0|7/files/a%2Fb", ""); status != http.StatusBadRequest {
			t.Errorf("without the key that its route requires, a request gets %d", status)
		}
		for i, c := range []struct{ sent, header, want string }{
			{"/users/auth0|7/files/a%2Fb", "Idempotency-Key: k\r\n", "/users/auth0%7C7/files/a%2Fb"},
			{"/other/{é\xff}/(a%2fb)", "", "/other/%7B%C3%A9%FF%7D/(a%2fb)"},
			{"/other/auth0|7/(a)", "", "/other/auth0%7C7/%28a%29"}, // fingerprints of stored keys have this spelling
		} {
			send(c.sent, c.header)
			if got := g.upstream.wantsHits(i + 1)[i].uri; got != c.want {
				t.Errorf("%s arrives as %s, want %s", c.sent, got, c.want)
			}
		}
	})
}
