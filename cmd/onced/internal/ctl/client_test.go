package ctl

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/api"
	_ "github.com/onced/onced/internal/tests/cleanenv"
	"github.com/onced/onced/internal/tests/inprocess"
)

func TestMain(m *testing.M) {
	ProbeTimeout = time.Minute // or a stalled machine would change which node a command asks
	m.Run()
}

func TestACommandStaysWithTheNodeThatResponded(t *testing.T) {
	node := inprocess.Start(t, inprocess.Configs(t, 1))[0]
	up := httptest.NewServer(api.New(api.Config{Cluster: node}))
	defer up.Close()
	var asked atomic.Int32
	down := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		asked.Add(1)
		panic(http.ErrAbortHandler)
	}))
	defer down.Close()
	c := target{reach: reach{[]string{down.Listener.Addr().String(), up.Listener.Addr().String()}, time.Minute}, onNextNode: func(string, error) {}}
	for range 20 {
		if err := c.call(t.Context(), "GET", "/resources", nil, nil, nil); err != nil {
			t.Fatal(err)
		}
	}
	if asked.Load() >= 20 { // it is 1, unless a probe of the other node times out
		t.Error("every call asks the node that is down")
	}
}
