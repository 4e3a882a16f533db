package client_test

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/api"
	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAnErasedResourceLeavesNoCopy(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, api.Config{}, "email")
		c := &caller{t, patient(t), dial(t, []string{nodes[0].url, nodes[1].url, nodes[2].url})}
		ada := map[string]string{"email": "ada@example.com"}
		first := c.created(ada, client.CreateOptions{})
		c.ok("erase", c.c.EraseResource(c.ctx, first.ID))
		for range 3 { // one begins at each node
			_, err := c.c.CreateResource(c.ctx, ada, client.CreateOptions{Key: first.Key})
			c.refused("a retry", err, client.ErrResponseNotKept)
		}
		_, err := c.c.GetResource(c.ctx, first.ID)
		c.refused("an erased resource", err, client.ErrNotFound)

		second := c.created(ada, client.CreateOptions{})
		c.ok("delete", c.c.DeleteResource(c.ctx, second.ID))
		replaced := c.created(ada, client.CreateOptions{})
		c.created("its successor", client.CreateOptions{Replaces: replaced.ID})
		expired := c.created(ada, client.CreateOptions{ExpiresIn: time.Second})
		time.Sleep(2 * time.Second)
		for _, ended := range []*client.CreateResult{first, second, replaced, expired} {
			c.ok("erase after the end", c.c.EraseResource(c.ctx, ended.ID))
			_, err := c.c.CreateResource(c.ctx, ada, client.CreateOptions{Key: ended.Key})
			c.refused("a retry", err, client.ErrResponseNotKept)
		}
		c.refused("no id", c.c.EraseResource(c.ctx, ""), client.ErrBadRequest)
	})
}

func TestAnEraseSucceedsWhenItsResponseIsLost(t *testing.T) {
	var lost atomic.Bool
	node := inFront(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodDelete && !lost.Swap(true) {
			next.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		next.ServeHTTP(w, r)
	})
	c := &caller{t, patient(t), dial(t, []string{node})}
	created := c.created(1, client.CreateOptions{})
	c.ok("erase", c.c.EraseResource(c.ctx, created.ID))
	_, err := c.c.CreateResource(c.ctx, 1, client.CreateOptions{Key: created.Key})
	c.refused("a retry", err, client.ErrResponseNotKept)
}
