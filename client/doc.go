// Package client is the Go client for onced. It also provides a middleware that makes any
// http.Handler idempotent.
//
// [Client.CreateResource] stores a JSON value in the cluster, once per key. It can replace another such
// resource, or expire. Other calls get, find, list and delete resources, and [Client.FollowResources] waits for new ones.
//
// [Do] runs a piece of work, such as a job or a queue message, once per key. It claims the key,
// renews the claim while the work runs, and records the result. Every later call with the same key
// returns the recorded result.
//
// [Middleware] does the same for HTTP requests: a request with an Idempotency-Key header runs once,
// and its retries get the recorded response.
//
// [Ledger] is for a service that runs behind the onced gateway. It keeps a row for each request in
// PostgreSQL, so that the request takes effect exactly once even if the service crashes.
//
// A [Client] knows all nodes of the cluster. Calls are spread over them. If a node is unreachable,
// is unavailable or hangs, a call fails over to the next node until its context ends. Failing over is
// safe, because a call that reaches the cluster twice takes effect only once. Call [Client.Shutdown]
// before the process exits: it waits until pending outcomes are recorded.
//
// # Middleware guarantees
//
//   - One instance of your service runs a request. No other instance runs that request while the
//     first one keeps renewing its claim.
//   - A retry gets the same status, body and recorded headers as the original request, and the
//     header Idempotent-Replayed: true.
//   - A response that retries will get is recorded before the original client receives it.
//   - The handler runs to its end even if the client disconnects.
//   - The statuses 307, 308, 401, 421, 425 and 429, and 503 with Retry-After, are not recorded, so a
//     retry runs the handler again. With [Retry], the same applies to every other 5xx, and to every
//     4xx with Retry-After.
//   - A response that is too large or cannot be stored, such as an event stream, reaches only the
//     original client. Retries get 410 response-not-kept, and do not run the handler again.
//   - A request without a key goes to the handler unprotected, unless you set KeyRequired.
//
// # Key scope
//
// Keys are scoped by Namespace in [MiddlewareConfig], which is required. Return the authenticated user's
// id, so that a retry with a renewed token is still a retry.
//
// A retry still matches its original request if it writes "bearer" instead of "Bearer", spells the
// same media type differently, or encodes a multipart body with a new boundary.
//
// # Unknown outcomes
//
// A server can crash after the handler has charged a card and before the response is recorded. The
// client then gets no response, and the outcome of the request is unknown.
//
// The outcome is also unknown if the cluster cannot record the response, or if the handler panics,
// times out, writes fewer bytes than its Content-Length, or responds with 408. In these cases the
// client gets 504 outcome-unknown. If only the recording failed, the middleware keeps trying to
// record the response for 5 minutes. Once that succeeds, retries get the response.
//
// A handler must write its response, at least with WriteHeader. If it writes nothing, the outcome is
// unknown too, because a framework may still write a response afterwards. The client gets that, or 200.
//
// To settle a key means to establish what happened to such a request. [MiddlewareConfig] decides
// what a retry gets after an unknown outcome:
//
//   - If Settle is set, the middleware calls that function to look up what happened, and retries get
//     the response that it finds.
//   - With [Block], the default, retries get 409 until Settle or an operator has settled the key. A
//     retry runs again once the key has expired. So choose a TTL that is longer than clients keep
//     retrying, and longer than your operators need to settle a key.
//   - With [Retry], the next retry runs the handler again. Do not rely on a payment provider's
//     idempotency key to make that safe: providers forget keys, some after one hour.
//
// # Limits of the guarantees
//
// The middleware alone cannot make a handler's side effects happen exactly once, because a claim can
// expire while the handler is still running, for example on a paused server. Each claim has a
// fencing token, a number that is higher than the tokens of all earlier claims. Read the token from
// [ClaimFromContext], pass it to the storage that the handler writes to, and have that storage reject
// lower tokens. Fencing rejects late writes from an old attempt, but it does not stop a new attempt
// from repeating the work.
//
// The middleware cannot stop a handler that ignores its context. A replay has the handler's own headers,
// such as X-Payment-Id, but no cookies, trailers or routine headers, such as Server. For a request with
// a key, the methods of [net/http.ResponseController] return an error, so a handler cannot change
// its deadlines.
package client
