package main

import (
	"embed"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"time"
)

//go:embed page
var pageFiles embed.FS

// pagePolicy lets the page load its own files, and nothing else.
const pagePolicy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// servePage serves the demo's web page: its files, a stream of views, and a POST for each button.
func (d *demo) servePage() *http.Server {
	files, err := fs.Sub(pageFiles, "page")
	if err != nil {
		panic(err) // the directory is embedded
	}
	m := http.NewServeMux()
	m.Handle("GET /", http.FileServerFS(files))
	m.HandleFunc("GET /view", d.sendViews)
	m.HandleFunc("POST /{action}", func(w http.ResponseWriter, r *http.Request) {
		if err := d.do(r.PathValue("action")); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		}
	})
	server := &http.Server{Handler: d.fromOwnPage(m), ReadHeaderTimeout: 5 * time.Second}
	go func() { _ = server.Serve(d.stage.page) }() // it ends when the server is closed
	return server
}

// fromOwnPage refuses what other web pages make a browser send: requests for another host name (DNS
// rebinding), and button presses from another origin.
func (d *demo) fromOwnPage(next http.Handler) http.Handler {
	port := d.stage.base
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		knownHost := r.Host == fmt.Sprint("127.0.0.1:", port) || r.Host == fmt.Sprint("localhost:", port)
		foreignPress := r.Method != http.MethodGet && r.Header.Get("Origin") != "http://"+r.Host
		if !knownHost || foreignPress {
			http.Error(w, "only the page of this demo may ask", http.StatusForbidden)
			return
		}
		h := w.Header()
		h.Set("Content-Security-Policy", pagePolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-cache")
		next.ServeHTTP(w, r)
	})
}

// sendViews sends a view after each updateInterval, as server-sent events.
func (d *demo) sendViews(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/event-stream")
	tick := time.NewTicker(updateInterval)
	defer tick.Stop()
	for {
		b, err := json.Marshal(d.view())
		if err == nil {
			_, err = fmt.Fprintf(w, "data: %s\n\n", b)
		}
		if err == nil {
			err = http.NewResponseController(w).Flush()
		}
		if err != nil {
			return // the browser has gone
		}
		select {
		case <-tick.C:
		case <-r.Context().Done():
			return
		}
	}
}
