package protocol

import "net/http"

const (
	// BatchPath takes many creates as JSON Lines, and returns a BatchResult for each.
	BatchPath, BatchMedia = "/create/batch", "application/jsonl"
	// These are the limits of one batch.
	MaxBatchLines, MaxBatchBytes = 1000, 4 << 20
	// BatchHeader is "true" in a create whose sender could use batches, and in the response of a node that offers them.
	BatchHeader = "Onced-Batch"
)

// BatchResult is one line of the response to a batch: what POST /create would have sent for one line of the request.
type BatchResult struct {
	Index  int `json:"index"` // of the request's line, from 0
	Status int `json:"status"`
	// These stand for ReplayedHeader, TTLHeader, ExpiresHeader, Retry-After and CutOffHeader.
	Replayed   bool   `json:"replayed"`
	TTL        int64  `json:"ttl,omitzero"`
	ExpiresAt  string `json:"expires_at,omitzero"`
	RetryAfter int64  `json:"retry_after,omitzero"`
	CutOff     bool   `json:"cut_off,omitzero"`
	// Body is a string and not a JSON value, so that it keeps its bytes: its line breaks, and each digit of its numbers.
	Body string `json:"body"`
	// ID replaces the Body of a new resource, if the request has PreferMinimal. JoinResource makes that body.
	ID string `json:"id,omitzero"`
}

// PreferMinimal is the value of the header Prefer with which a batch does not get its own data back.
const PreferMinimal = "return=minimal"

// OwnTransport marks the transport of one of onced's own commands. Package client treats it like its default
// one, and sends batches through it. Any other program's transport must see each create as a request.
type OwnTransport struct{ http.RoundTripper }

// CloseIdleConnections passes on the call of an http.Client.
func (t OwnTransport) CloseIdleConnections() {
	(&http.Client{Transport: t.RoundTripper}).CloseIdleConnections()
}
