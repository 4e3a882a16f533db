package client_test

import (
	"encoding/json"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"

	"github.com/onced/onced/client"
)

// A handler stores the body of a request, and responds with the resource.
func ExampleClient_CreateResource_handler() {
	c, err := client.New(client.Config{Nodes: []string{"127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003"}})
	if err != nil {
		log.Fatal(err)
	}
	defer c.CloseIdleConnections()
	signUp := func(w http.ResponseWriter, r *http.Request) {
		var user json.RawMessage
		if err := json.NewDecoder(r.Body).Decode(&user); err != nil {
			http.Error(w, "the body is not JSON", http.StatusBadRequest)
			return
		}
		created, err := c.CreateResource(r.Context(), user, client.CreateOptions{Key: r.Header.Get("Idempotency-Key")})
		if err != nil {
			log.Print(err)
			http.Error(w, "the sign-up failed", http.StatusInternalServerError)
			return
		}
		_ = json.NewEncoder(w).Encode(created.Resource) // the whole result includes a node's address
	}

	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/users", strings.NewReader(`{"name":"Bo"}`))
	r.Header.Set("Idempotency-Key", "signup-8")
	signUp(w, r)
	fmt.Print(regexp.MustCompile(`"id":".*?"`).ReplaceAllString(w.Body.String(), `"id":"…"`))
	// Output: {"id":"…","data":{"name":"Bo"}}
}
