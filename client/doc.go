// Package client is the Go client of onced's Key API. It also has a middleware that makes any
// http.Handler idempotent.
//
// [Do] does the work of a key once, for example a job, or a message from a queue. It claims the
// key, renews the claim while the work runs, and records the result. Every later call returns that
// result.
//
// [Middleware] does the same for the requests of a handler: a request with an Idempotency-Key runs
// once, and its retries get the same answer.
//
// [Ledger] is for a service behind onced's gateway. It keeps a row for each request in PostgreSQL,
// so that the work is done exactly once, also after a crash.
//
// A [Client] knows all nodes. If a node is unreachable or cannot serve, the call tries the next
// one, until the context ends. That is safe: a call that arrives twice has the effect of one.
// Call [Client.Shutdown] before the process exits: it waits for outcomes that are not recorded yet.
//
// # What does the middleware promise?
//
//   - One server of yours runs the request, and no other one does while it renews its claim.
//   - Retries get the same status, body and kept headers, and Idempotent-Replayed: true.
//   - An answer that retries will get is recorded before the first client gets it.
//   - If the client disconnects, the handler still runs to its end.
//   - After 307, 308, 401, 421, 425, 429, and 503 with Retry-After, a retry runs. With [Retry] it also
//     runs after every other 5xx, and every 4xx with Retry-After.
//   - A response over the limit, or one that cannot be kept, such as an event stream, goes only to
//     the first client. Retries get 410 response-not-kept, and do not run the request again.
//   - Requests without a key pass through, unless you set KeyRequired.
//
// # Whose key is it?
//
// A key belongs to the caller's Authorization. A retry with another token is a new request, and
// runs again. If your callers' tokens change, set Namespace in [MiddlewareConfig] to the id of the
// user. A retry may write "bearer" for "Bearer", or the media type in another way, and
// may encode a multipart body anew.
//
// # What if the outcome is unknown?
//
// A server may die after the handler's effect and before the outcome is recorded. Then its client
// gets no answer, and the outcome is unknown. It is also unknown if the cluster cannot record it,
// or if the handler panics, exceeds its time, writes less than its Content-Length, or answers 408.
// Then the client gets 504 outcome-unknown. If only the recording failed, the middleware goes on
// trying for 5 minutes. If it succeeds, retries get the answer.
//
// What a retry gets after an unknown outcome depends on [MiddlewareConfig]:
//
//   - With Settle, your service says what became of the request, and retries get that answer.
//   - With [Block], the default, retries get 409 until Settle or an operator has settled the key.
//     Choose a TTL that is longer than clients retry, and longer than you need to settle a key:
//     after it, a retry runs.
//   - With [Retry], the next retry runs.
//
// # What is not promised?
//
// The middleware alone cannot make the handler's effects happen exactly once: a claim may expire
// while the handler still runs, for example on a paused server. Each claim has a fence, a number
// that is higher than those of all earlier claims. Pass the fence of [ClaimFromContext] to whatever
// the handler changes, and have that refuse lower ones. This rejects late writes of an old attempt,
// but does not stop a new attempt from doing the work again.
//
// A handler that ignores its context is not stopped. Cookies, trailers and headers that are not on
// the cluster's list are not replayed.
package client
