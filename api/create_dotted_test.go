package api

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

func TestBothValuesOfADottedFieldAreFoundAndDeleted(t *testing.T) {
	s := newService(t, func(c *Config) { c.Unique = []string{"user.email"} })
	for range 2 { // the delete frees both
		id := s.store("", `{"user.email":"a","user":{"email":"b"}}`)
		s.wantsFound("user.email", "a", id)
		s.wantsFound("user.email", "b", id)
		s.send("DELETE", "/resources/"+id, "").wants(204)
	}
}

// Each of 40 fields has the value 1 under its dotted name, and a nested value too. A command holds 64.
func TestACreateWithTwoValuesInManyFieldsIsStored(t *testing.T) {
	for nested, warns := range map[string]bool{"1.0": false, "2": true} {
		var fields, members []string
		for i := range 40 {
			fields = append(fields, fmt.Sprintf("f%d.id", i))
			members = append(members, fmt.Sprintf(`"f%d.id":1,"f%[1]d":{"id":%s}`, i, nested))
		}
		var log strings.Builder
		s := newService(t, func(c *Config) { c.Unique, c.Log = fields, slog.New(slog.NewTextHandler(&log, nil)) })
		id := s.store("", "{"+strings.Join(members, ",")+"}")
		s.wantsFound("f39.id", "1", id)
		s.wantsFound("f23.id", nested, id)
		if strings.Contains(log.String(), "too many unique values") != warns {
			t.Errorf("with the nested value %s, the log is %q", nested, log.String())
		}
	}
}
