// Package frameworks shows how to use the Go middleware of onced with web frameworks that do not
// use net/http handlers.
package frameworks

import (
	"net/http"

	"github.com/labstack/echo/v5"
)

// newEcho serves POST /charges with charge, once for each key. once is the middleware that
// client.Middleware makes.
func newEcho(once func(http.Handler) http.Handler, charge echo.HandlerFunc) http.Handler {
	e := echo.New()
	e.POST("/charges", charge, echo.WrapMiddleware(once), sendErrors)
	return e
}

// sendErrors makes Echo send an error at once. By default it does that only after the middleware
// has returned, too late to be recorded.
func sendErrors(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c *echo.Context) error {
		if err := next(c); err != nil {
			c.Echo().HTTPErrorHandler(c, err)
		}
		return nil
	}
}
