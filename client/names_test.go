package client_test

import (
	"errors"
	"testing"
	"time"

	"github.com/onced/onced/client"
)

// Programs that use the names of the first release still compile.
func TestTheFirstNamesStillCount(t *testing.T) {
	tooSlow := client.Config{Nodes: []string{"http://127.0.0.1:8001"}, AttemptTimeout: -time.Second}
	if _, err := client.New(tooSlow); err == nil {
		t.Error("AttemptTimeout is not looked at")
	}
	tooLarge := client.Config{Nodes: []string{"http://127.0.0.1:8001"}, MaxAnswer: -1}
	if _, err := client.New(tooLarge); err == nil {
		t.Error("MaxAnswer is not looked at")
	}
	if err := (client.MiddlewareConfig{Namespace: oneUser, TimeLimit: -time.Second}).Validate(); err == nil {
		t.Error("TimeLimit is not looked at")
	}
	err := &client.Error{Type: "urn:onced:key-reused"}
	if slug := client.Slug("key-reused"); err.Slug() != slug || !errors.Is(err, slug) {
		t.Errorf("the slug is %q", err.Slug())
	}
}
