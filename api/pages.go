package api

import (
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"net/http"
	"strings"

	"github.com/onced/onced/internal/protocol"
)

// This file has the routes that need no token: the web page, the OpenAPI document, and the probes.

//go:embed openapi.yaml
var openAPI []byte

//go:embed ui
var uiFiles embed.FS

// The operators' web page, /ui/, is a single response, with its style and scripts inline.
var (
	uiStyle  = joinUI("page.css")
	uiScript = joinUI("base.js", "keys.js", "cluster.js", "load.js", "headline.js", "main.js")
	uiPage   = []byte(strings.NewReplacer("<style>", "<style>"+uiStyle, "<script>", "<script>"+uiScript).Replace(joinUI("index.html")))
)

// uiPolicy is the Content-Security-Policy of the page. It allows the page's own script and style,
// by their hashes, images in the page itself, and requests to its own node. Everything else is
// forbidden.
var uiPolicy = "default-src 'none'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; script-src " +
	inlineHash(uiScript) + "; style-src " + inlineHash(uiStyle)

// joinUI returns the content of files of the page, one after the other.
func joinUI(names ...string) string {
	var all []byte
	for _, name := range names {
		content, err := uiFiles.ReadFile("ui/" + name)
		if err != nil {
			panic(err) // the name is misspelt
		}
		all = append(all, content...)
	}
	return string(all)
}

func inlineHash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
}

// page serves GET /ui/, the page that shows the cluster in a browser.
func (s *server) page(x *exchange) error {
	h := x.Header()
	h.Set("Content-Security-Policy", uiPolicy)
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cache-Control", "no-cache")
	return x.send(http.StatusOK, "text/html; charset=utf-8", uiPage)
}

func (s *server) openAPI(x *exchange) error {
	return x.send(http.StatusOK, "application/yaml", openAPI)
}

// livez serves GET /livez. Any response means that the process is running.
func (s *server) livez(x *exchange) error {
	return x.sendJSON(http.StatusOK, []byte(`{"status":"live"}`))
}

// readyz serves GET /readyz: whether this node should be sent requests.
func (s *server) readyz(x *exchange) error {
	if !s.checkReady(x) {
		return nil
	}
	return x.sendJSON(http.StatusOK, []byte(`{"status":"ready"}`))
}

// checkReady reports whether the node is ready. If not, it sends the response itself. It returns no
// error, because errors are logged, and probes come all the time.
func (s *server) checkReady(x *exchange) bool {
	err := s.cluster.Ready()
	if err != nil {
		x.sendProblem(protocol.Unavailable.With(err.Error()))
	}
	return err == nil
}
