package ctl

import (
	"net/http"

	"github.com/onced/onced/cmd/onced/internal/console"
)

// ReadyCmd is `onced ready`: GET /readyz for an image that has no curl. Unlike `onced status`, it
// succeeds while another node is down.
type ReadyCmd struct{ target }

func (c *ReadyCmd) Run(s *console.Session) error {
	return c.call(s.Ctx, http.MethodGet, "/readyz", nil, nil, nil)
}
