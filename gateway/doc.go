// Package gateway is a reverse proxy that makes any HTTP service idempotent, without a change to
// the service. A request with a key runs once, and its retries get the recorded response.
//
// Start reading at (*Gateway).ServeHTTP, in exchange.go. docs/concepts.md explains claim, lease,
// fence and unknown outcome. An upstream is one instance of the service, and an attempt is one run
// of a request, under one claim.
//
// A request with a key reaches the upstream with Onced-Operation, which is the same for all its
// attempts, Onced-Fence and Onced-Attempt. So the upstream can itself refuse a stale or second
// attempt.
package gateway
