package client_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/onced/onced/client"
)

func TestNoErrorShowsThePasswordOfAnAddress(t *testing.T) {
	for _, addr := range []string{
		"http://shop:secret@n1:8001", "shop:secret@n1:8001", "shop:secret@n1", "ftp://shop:secret@n1", "http://shop:secret@",
		"http://shop:secret@n1:port", "http://shop:%secret@n1", "http://shop:x/secret@n1", "http://shop:4711#secret@n1", "http://shop:4711?secret@n1",
	} {
		_, ofNode := client.New(client.Config{Nodes: []string{addr}})
		ofOrigin := client.MiddlewareConfig{CORSOrigins: []string{addr}}.Validate()
		for _, said := range []string{fmt.Sprint(ofNode), fmt.Sprint(ofOrigin)} {
			if strings.Contains(said, "secret") || strings.Contains(said, "4711") || !strings.Contains(said, "xxxxx@") {
				t.Errorf("%s: %s", addr, said)
			}
		}
	}
}
