package history

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"

	"github.com/onced/onced/internal/protocol"
)

// Each line of a batch is a Call of its own. This file translates between a line and a POST /create.

// AppendLine appends a create to the body of a batch. body is that of a POST /create with its key in a header.
func AppendLine(batch []byte, key string, body []byte) []byte {
	return fmt.Appendf(batch, `{"idempotencyKey":%q,%s`+"\n", key, body[1:])
}

// ReadResult reads a line of the response to a batch of so many creates. It also returns the headers that POST /create would have sent.
func ReadResult(line []byte, creates int) (r protocol.BatchResult, _ http.Header, _ error) {
	if err := json.Unmarshal(line, &r); err != nil || r.Index < 0 || r.Index >= creates {
		return r, nil, fmt.Errorf("read result: %.200q is no result of a batch of %d", line, creates)
	}
	header := http.Header{"Content-Type": {protocol.ProblemMedia}}
	if id, _, ok := protocol.CutResource([]byte(r.Body)); ok {
		header = http.Header{"Content-Type": {"application/json"}, "Location": {protocol.ResourcesPath + string(id)}}
	}
	if r.Status == http.StatusCreated || r.Status == http.StatusConflict { // a line leaves out a TTL of 0
		header.Set(protocol.TTLHeader, strconv.FormatInt(r.TTL, 10))
	}
	header.Set(protocol.ReplayedHeader, strconv.FormatBool(r.Replayed))
	header.Set(protocol.ExpiresHeader, r.ExpiresAt)
	return r, header, nil
}
