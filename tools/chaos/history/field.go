package history

import (
	"encoding/json/v2"
	"fmt"
	"net/url"
)

// A run has two unique fields. "email" (Call.Unique) is unique from the start. LateField (Call.Seats) is added
// while the clients work, removed, and added again. So resources may share a seat, but never an e-mail address.

// LateField is a path through a list. It is also the Key of the calls about the field.
const LateField = "tickets.seat"

// The paths of the calls about LateField. The clients keep so few resources with seats that one page has all duplicates.
const (
	AddFieldPath    = "/v1/unique"
	RemoveFieldPath = "/v1/unique/" + LateField
	DuplicatesPath  = RemoveFieldPath + "/duplicates?limit=1000"
)

// SeatName returns the name of seat number n.
func SeatName(n int) string { return fmt.Sprintf("s%d", n) }

// SearchPath returns the path of a search for a seat.
func SearchPath(seat string) string {
	return "/resources?" + url.Values{"unique": {LateField}, "value": {seat}}.Encode()
}

// Tickets returns the member "tickets" of a resource with these seats.
func Tickets(seats []string) (tickets []map[string]string) {
	for _, seat := range seats {
		tickets = append(tickets, map[string]string{"seat": seat})
	}
	return tickets
}

// AboutField reports whether the call concerns LateField, and no idempotency key.
func (c *Call) AboutField() bool {
	return c.Kind == Search || c.Kind == AddField || c.Kind == RemoveField || c.Kind == Duplicates
}

// DuplicatePage is the response to a call of the kind Duplicates.
type DuplicatePage struct {
	Duplicates []Duplicate `json:"duplicates"`
	Complete   bool        `json:"complete"` // otherwise the field is being built
	Next       string      `json:"next,omitempty"`
}

// Duplicate is a resource that shares a value with the resource Of.
type Duplicate struct {
	ID string `json:"id"`
	Of string `json:"duplicate_of"`
}

// ReadPage fills in a from the body of a successful call about the field, or of a follower.
func (a *Response) ReadPage(kind Kind, body []byte) (err error) {
	switch kind {
	case Duplicates:
		a.Page = new(DuplicatePage)
		err = json.Unmarshal(body, a.Page)
	case Search, Follow:
		var page struct {
			Resources []struct {
				ID string `json:"id"`
			} `json:"resources"`
		}
		err = json.Unmarshal(body, &page)
		for _, r := range page.Resources {
			if kind == Search {
				a.Resource = r.ID
				break
			}
			a.Listed = append(a.Listed, r.ID)
		}
	}
	if err != nil {
		return fmt.Errorf("read page: %w", err)
	}
	return nil
}
