package main

import "net/http"

// readyCmd is `onced ready`: GET /readyz for an image that has no curl. Unlike `onced status`, it
// succeeds while another node is down.
type readyCmd struct{ target }

func (c *readyCmd) Run(s *session) error {
	return c.call(s.ctx, http.MethodGet, "/readyz", nil, nil, nil)
}
