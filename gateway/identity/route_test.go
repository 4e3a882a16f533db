package identity

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/onced/onced/gateway/config"
)

var payment = config.Settings{Preset: config.PresetPayment}

func TestWhichRouteANearMissGets(t *testing.T) {
	g := NewRouter("", []config.Route{
		{Path: "/orders/{id}/notes"},
		{Path: "/orders/{id}/{action}", Settings: payment},
		{Path: "/checkout/", Settings: payment},
		{Path: "/checkout.json"},
		{Path: "/files/{name}", Settings: payment},
		{Path: "/{rest:.*}", Key: config.KeyOff},
	}, config.Defaults)
	for sent, want := range map[string]string{
		"/ORDERS/aB/pay/":   "/orders/{id}/{action} /orders/aB/pay",
		"/orders/%37/pay":   "/orders/{id}/{action} /orders/7/pay",
		"/orders/7%2Fpay":   "/orders/{id}/{action} /orders/7/pay",
		"/orders/7/notes":   "/orders/{id}/notes /orders/7/notes",
		"/checkout":         "/checkout/ /checkout/",
		"/checkout.json":    "/checkout.json /checkout.json",
		"/checkout.refund":  "/{rest:.*} /checkout.refund",
		"/checkout.PDF":     "/checkout/ /checkout/",
		"/files/a.pdf":      "/files/{name} /files/a.pdf",
		"/files/a%2Fb":      "/files/{name} /files/a%2Fb",
		"/files/a%3Bb;v=1":  "/files/{name} /files/a;b",
		"/checkout/preview": "/{rest:.*} /checkout/preview",
	} {
		if m := g.Match(httptest.NewRequest(http.MethodPost, sent, nil)); m.Route.Path+" "+m.Meant.URL.EscapedPath() != want {
			t.Errorf("%s gets %s %s, want %s", sent, m.Route.Path, m.Meant.URL.EscapedPath(), want)
		}
	}
}

func TestAPatternHidesNoNearMiss(t *testing.T) {
	g := NewRouter("", []config.Route{
		{Path: "/charges/{rest:.*}"},
		{Path: "/charges", Settings: payment},
		{Path: "/api/refunds"},
		{Path: "/api/orders/{id}"},
		{Path: "/api/orders/{order}/"},
		{Path: "/carts/{id}/{action:.*}", Settings: payment},
		{Path: "/carts/{id}"},
		{Path: "/api/{rest:.*}", Methods: []string{"POST", "PUT"}},
		{Path: "/{rest:.*}", Settings: payment},
	}, config.Defaults)
	for sent, want := range map[string]string{
		"/charges/":        "/charges",
		"/charges/7":       "/charges/{rest:.*}",
		"/api/refunds/":    "/api/{rest:.*}, and misses /api/refunds",
		"/api/Orders/7":    "/api/{rest:.*}, and misses /api/orders/{id}",
		"/api/orders/7/":   "/api/orders/{order}/",
		"/api/other/":      "/api/{rest:.*}",
		"/carts/7":         "/carts/{id}",
		"PUT /api/refunds": "/api/{rest:.*}",
	} {
		path, isPut := strings.CutPrefix(sent, "PUT ")
		r := httptest.NewRequest(http.MethodPost, path, nil)
		if r.Header.Set("Idempotency-Key", "k"); isPut {
			r.Method = http.MethodPut
		}
		m := g.Match(r)
		got := m.Route.Path
		if m.Missed != nil {
			got += ", and misses " + m.Missed.Path
		}
		if got != want {
			t.Errorf("%s gets %s, want %s", sent, got, want)
		}
	}
}

func FuzzPattern(f *testing.F) {
	for _, path := range []string{"/orders/{id}", "/{a:(b)}", "/{a", "/{a:[}", "é", "/{:}", "/{a:b}}{"} {
		f.Add(path)
	}
	f.Fuzz(func(t *testing.T, path string) {
		r := config.Route{Path: path}
		if len(r.Validate(config.Defaults)) > 0 {
			return
		}
		if len(config.HiddenRoutes([]config.Route{r, r})) != 1 {
			t.Errorf("%q does not hide itself", path)
		}
		NewRouter("", []config.Route{r}, config.Defaults) // does not panic
	})
}

func TestAPutMayHaveItsKeyInTheBody(t *testing.T) {
	if !routeWith(config.Settings{Preset: config.PresetPayment, KeyField: "key"}).takesMethod(http.MethodPut, nil) {
		t.Error("a PUT with its key in the body is passed through")
	}
}
