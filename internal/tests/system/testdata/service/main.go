// Command service is a service behind the Go middleware in the tests. Built with
// the packages of a release it is an instance that was not upgraded yet.
//
//	service NODE
//
// NODE is the URL of a node. It prints the address that it listens on, and answers
// each request with how many have reached its handler, and its process id.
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
	log.Fatal(http.Serve(l, client.Middleware(c, client.MiddlewareConfig{})(handler)))
}
