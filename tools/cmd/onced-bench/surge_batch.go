package main

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// batchAt returns the try of a caller of `onced-bench surge --batch`. It succeeds only if all its keys are stored.
func (b *bench) batchAt(transport http.RoundTripper, keys int) createAt {
	client := &http.Client{Transport: transport, Timeout: tryTimeout}
	return func(ctx context.Context, node int, number uint64) (bool, time.Duration) {
		var body []byte
		for i := range keys {
			body = b.generator.appendKey(append(body, `{"idempotencyKey":"`...), keyInBatch(number, i, keys))
			body = b.generator.appendData(append(body, `","data":`...), keyInBatch(number, i, keys))
			body = append(body, "}\n"...)
		}
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+b.addrs[node]+protocol.BatchPath, bytes.NewReader(body))
		if err != nil {
			return false, 0
		}
		r.Header.Set("Content-Type", protocol.BatchMedia)
		res, err := client.Do(r)
		if err != nil {
			return false, 0
		}
		defer res.Body.Close()
		stored := 0
		pause, _ := strconv.ParseInt(res.Header.Get("Retry-After"), 10, 64) // of a batch that is refused as a whole
		for lines := json.NewDecoder(res.Body); ; {
			var result protocol.BatchResult
			if lines.Decode(&result) != nil {
				return stored == keys, time.Duration(pause) * time.Second
			}
			if pause = max(pause, result.RetryAfter); result.Status == http.StatusCreated {
				stored++
			}
		}
	}
}
