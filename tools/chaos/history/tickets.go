package history

import (
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/onced/onced/internal/protocol"
)

// A run may have a ticket shop. Its buyers compete for a few seats: a hold is a resource that expires, and an
// order replaces a hold. Its followers read all resources of the run from a cursor.

// SeatField is the shop's unique field. Call.Unique has its value.
const SeatField = "event+lower(seat)"

// Feed is the Key of the calls of followers.
const Feed = "feed"

// SeatData returns the data of a hold or an order. The case of the seat's name must not matter.
func SeatData(seat string, upper bool) map[string]any {
	if upper {
		seat = strings.ToUpper(seat)
	}
	return map[string]any{"event": "gala", "seat": seat}
}

// CreateBody returns the body of a create. It leaves out the options that are zero.
func CreateBody(data any, replaces string, expiresIn time.Duration) map[string]any {
	body := map[string]any{"data": data}
	if replaces != "" {
		body["replaces"] = replaces
	}
	if expiresIn != 0 {
		body["expires_in"] = expiresIn.String()
	}
	return body
}

// FollowPath returns the path of a follower's next page. after is "" for the first.
func FollowPath(after string, limit int) string {
	query := url.Values{"limit": {strconv.Itoa(limit)}}
	if after != "" {
		query.Set("after", after)
	}
	return "/resources?" + query.Encode()
}

// ReadExpiry fills in ExpiresAt, if the response has that header.
func (a *Response) ReadExpiry(header http.Header) error {
	value := header.Get(protocol.ExpiresHeader)
	if value == "" {
		return nil
	}
	at, err := time.Parse(time.RFC3339, value)
	if err != nil {
		return fmt.Errorf("read %s: %w", protocol.ExpiresHeader, err)
	}
	a.ExpiresAt = at.UnixMilli()
	return nil
}
