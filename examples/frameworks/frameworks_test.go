package frameworks

import (
	"bytes"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v5"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/process"
)

// TestADeclinedCardIsReplayed has handlers refuse a card in the way that is usual with each framework.
func TestADeclinedCardIsReplayed(t *testing.T) {
	c, err := client.New(client.Config{Nodes: []string{process.StartCluster(t, 1).URLs()[0]}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdleConnections)
	gin.SetMode(gin.ReleaseMode)
	var log bytes.Buffer
	oneUser := func(*http.Request) (string, error) { return "user 7", nil }
	once := client.Middleware(c, client.MiddlewareConfig{Namespace: oneUser, Log: slog.New(slog.NewTextHandler(&log, nil))})
	runs := 0
	declineEcho := func(*echo.Context) error {
		runs++
		return echo.NewHTTPError(http.StatusPaymentRequired, "card declined")
	}
	declineGin := func(c *gin.Context) {
		runs++
		c.AbortWithStatusJSON(http.StatusPaymentRequired, gin.H{"message": "card declined"})
	}
	for name, service := range map[string]http.Handler{"echo": newEcho(once, declineEcho), "gin": newGin(once, declineGin)} {
		runs = 0
		for _, replayed := range []string{"", "true"} {
			a := charge(service, name)
			if a.Code != http.StatusPaymentRequired || !strings.Contains(a.Body.String(), "card declined") || a.Header().Get("Idempotent-Replayed") != replayed {
				t.Errorf("%s responded with %d %s, %v", name, a.Code, a.Body, a.Header())
			}
		}
		if runs != 1 {
			t.Errorf("%s ran the handler %d times", name, runs)
		}
	}
	if log.Len() > 0 {
		t.Errorf("the log has %s", &log)
	}

	// Without sendErrors the client still gets the 402, but it is not recorded, and the log says why.
	e := echo.New()
	e.POST("/charges", declineEcho, echo.WrapMiddleware(once))
	runs = 0
	if a := charge(e, "late"); a.Code != http.StatusPaymentRequired || !strings.Contains(a.Body.String(), "card declined") {
		t.Errorf("without the recipe, the client got %d %s", a.Code, a.Body)
	}
	if a := charge(e, "late"); a.Code != http.StatusConflict || runs != 1 || !strings.Contains(log.String(), "recipes for Echo") {
		t.Errorf("after %d runs, the retry got %d %s, and the log has %s", runs, a.Code, a.Body, &log)
	}
}

func charge(service http.Handler, key string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodPost, "/charges", strings.NewReader("amount=4200"))
	r.Header.Set("Idempotency-Key", key)
	w := httptest.NewRecorder()
	service.ServeHTTP(w, r)
	return w
}
