// Command service is a service behind the Go middleware in the tests. When it is built with the
// packages of an earlier release, it stores keys as that release did.
//
//	service NODE
//
// NODE is the URL of a node. The service prints the address that it listens on. It responds to each
// request with the number of requests that have reached its handler, and its process id.
package main

import (
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"sync/atomic"

	"github.com/onced/onced/client"
)

func main() {
	c, err := client.New(client.Config{Nodes: os.Args[1:]})
	if err != nil {
		log.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(l.Addr())
	var runs atomic.Int64
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusCreated)
		fmt.Fprintf(w, "run %d of process %d", runs.Add(1), os.Getpid())
	})
	oneCaller := func(*http.Request) (string, error) { return "default", nil }
	log.Fatal(http.Serve(l, client.Middleware(c, client.MiddlewareConfig{Namespace: oneCaller})(handler)))
}
