package gateway

import (
	"fmt"
	"html"
	"net/http"
	"strings"

	"github.com/onced/onced/gateway/identity"
	"github.com/onced/onced/internal/protocol"
)

// A browser shows the response to a form to the customer. So it gets the gateway's errors as a short
// page instead of JSON, with the same status. If the customer's login has ended, it gets the
// service's redirect to the login page.

// submitsForm reports whether r is an HTML form whose response is shown as a page.
func submitsForm(r *http.Request) bool {
	if r.Header.Get("Sec-Fetch-Mode") == "navigate" { // browsers send this header only over HTTPS
		return r.Method == http.MethodPost
	}
	accept := r.Header.Get("Accept")
	if r.Method != http.MethodPost || !strings.Contains(accept, "text/html") || strings.Contains(accept, "json") {
		return false
	}
	if strings.HasPrefix(accept, "text/html, image/gif") { // the default of Java's HttpURLConnection
		return false
	}
	_, media, _ := identity.MediaType(r.Header)
	return media == identity.FormMedia || media == "multipart/form-data"
}

// adviceFor returns what a customer is told. It never says that nothing was charged, since an
// earlier submission of the same form may have been.
func adviceFor(p *protocol.Problem) (title, advice string) {
	const checkFirst = "Check your orders or contact us before you try again, so that you do not pay twice."
	switch {
	case p.Is(protocol.Unauthenticated):
		return "Please log in", "You are not logged in, or your login has expired. Log in, and check your orders before you submit the form again."
	case p.Is(protocol.SameRequest):
		return "Already submitted", "The same request was submitted a moment ago, so this one was not processed. " + checkFirst
	case p.Is(protocol.KeyReused):
		return "Already submitted", "This form was submitted before with other entries, so this submission was not processed. " + checkFirst + " To try again, open a new form."
	case p.Is(protocol.ResponseNotKept):
		return "Already submitted", "This form was submitted before, and its result cannot be shown again. " + checkFirst
	case p.Is(protocol.Cancelled):
		return "Cancelled", "This request was cancelled, and was not processed."
	case p.Is(protocol.UpstreamFailed) && !p.Retryable, p.Is(protocol.OutcomeUnknown) && !p.Retryable, p.Is(protocol.CredentialChanged) && !p.Retryable:
		return "Your request may have been processed", checkFirst
	case p.Retryable:
		return "Not finished yet", "Wait a moment, then reload this page and confirm that the form is sent again. Do not fill in a new form: your request may be in progress."
	}
	return "This submission was not processed", "Go back, reload the form, and try again. If you have submitted it before, check your orders first."
}

// showPage sends p as a page, or redirects to the login.
func (w *responseWriter) showPage(p *protocol.Problem) {
	h := w.Header()
	h.Set("Cache-Control", "no-store")
	h.Set("Content-Security-Policy", "default-src 'none'")
	title, advice := adviceFor(p)
	sent := *p
	if w.login != "" {
		h.Set("Location", w.login)
		sent.Status = http.StatusSeeOther
	}
	sent.WriteAs(w, "text/html; charset=utf-8", fmt.Appendf(nil, errorPage, title, advice, p.Slug, html.EscapeString(p.Detail)))
}

const errorPage = `<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>%[1]s</title>
<h1>%[1]s</h1>
<p>%[2]s</p>
<details><summary>Technical details</summary><p>%[3]s: %[4]s</p></details>
</html>
`
