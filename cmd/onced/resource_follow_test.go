package main

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

func TestAListBeginsAfterACursor(t *testing.T) {
	r := newResourceRig(t)
	first, second := r.creates("a", "1"), r.creates("b", "2")
	r.succeeds("delete "+first, "")
	if got, want := r.succeeds("list --after "+first, ""), `{"id":"`+second+`","data":2}`+"\n"; got != want {
		t.Errorf("got %swant %s", got, want)
	}
	r.succeeds("list --after "+second, "after "+second)
	for flags, want := range map[string]string{"--after=": "is empty", "--follow --after order-7": "bad-request", "--follow --all-namespaces": "--namespace"} {
		r.fails("list "+flags, want)
	}
}

func TestAFollowerGoesOnAtAnotherNode(t *testing.T) {
	r := newResourceRig(t)
	var broken atomic.Bool
	breaking := r.listen(func(w http.ResponseWriter, req *http.Request) { // it stays ready, and breaks off its pages
		if broken.Load() && req.URL.Path == "/resources" {
			w.Header().Set("Content-Length", "100")
			_, _ = io.WriteString(w, `{"resources":[{"id":`)
			return
		}
		r.api.ServeHTTP(w, req)
	})
	args := []string{"resource", "list", "--follow", "--after", r.creates("before", "0"), "--addr", breaking + "," + r.addr}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var stdout, stderr process.Log
	ended := make(chan error, 1)
	go func() { ended <- run(ctx, args, nil, &stdout, &stderr) }()

	var want string
	for _, key := range []string{"1", "2", "3"} {
		want += `{"id":"` + r.creates(key, key) + `","data":` + key + "}\n"
		eventually.True(t, "the line of resource "+key, func() bool { return len(stdout.String()) >= len(want) })
		broken.Store(true)
	}
	interrupt()
	if err := <-ended; err != nil || stdout.String() != want || !strings.Contains(stderr.String(), "retrying") {
		t.Errorf("error %v, messages %q, and the output\n%swant\n%s", err, &stderr, &stdout, want)
	}
}

func TestAFollowerPrintsNoPageOfAnOlderNode(t *testing.T) {
	r := newResourceRig(t)
	r.creates("a", "1")
	r.addr = r.listen(func(w http.ResponseWriter, req *http.Request) {
		req.Header.Del("Prefer")
		r.api.ServeHTTP(w, req)
	})
	r.says("resource list --follow", "", "", "older release")
}
