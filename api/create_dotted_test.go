package api

import (
	"fmt"
	"strings"
	"testing"
)

func TestBothValuesOfADottedFieldAreFoundAndDeleted(t *testing.T) {
	s := newService(t, withUnique("user.email"))
	for range 2 { // the delete frees both
		id := s.store("", `{"user.email":"a","user":{"email":"b"}}`)
		s.wantsFound("user.email", "a", id)
		s.wantsFound("user.email", "b", id)
		s.send("DELETE", "/resources/"+id, "").wants(204)
	}
}

// Each of 40 fields has the value 1 under its dotted name, and a nested value too. A create may have 64.
func TestEqualValuesOfAFieldCountOnce(t *testing.T) {
	for nested, status := range map[string]int{"1.0": 201, "2": 400} {
		var fields, members []string
		for i := range 40 {
			fields = append(fields, fmt.Sprintf("f%d.id", i))
			members = append(members, fmt.Sprintf(`"f%d.id":1,"f%[1]d":{"id":%s}`, i, nested))
		}
		newService(t, withUnique(fields...)).send("POST", "/create", createBody("k", "{"+strings.Join(members, ",")+"}")).wants(status)
	}
}
