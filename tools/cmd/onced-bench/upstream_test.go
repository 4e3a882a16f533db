package main

import (
	"net/http"
	"os"
	"strings"
	"testing"
)

// TestMain lets the program start this test binary as the service.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && (os.Args[1] == "upstream" || os.Args[1] == "throttle") {
		main()
		return
	}
	os.Exit(m.Run())
}

func TestTheServiceEndsWithWhoStartedIt(t *testing.T) {
	u, err := startUpstream(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	res, err := http.Post("http://"+u.addr+chargePath, "application/json", strings.NewReader(`{}`))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusCreated {
		t.Errorf("status %d", res.StatusCode)
	}
	if err := u.stop(); err != nil {
		t.Error(err)
	}
	if _, err := http.Post("http://"+u.addr+chargePath, "application/json", strings.NewReader(`{}`)); err == nil {
		t.Error("it still responds")
	}
}
