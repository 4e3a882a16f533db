package limits

import (
	"strings"
	"testing"
	"time"
)

func TestARangeAcceptsWhatItsTextSays(t *testing.T) {
	for text, accepts := range map[string]func(time.Duration) bool{TTLRange: IsTTL, LeaseRange: IsLease} {
		first, last, _ := strings.Cut(text, " to ")
		from, _ := time.ParseDuration(first)
		to, _ := time.ParseDuration(last)
		for d, want := range map[time.Duration]bool{from - 1: false, from: true, to: true, to + 1: false} {
			if accepts(d) != want {
				t.Errorf("the range %s accepts %v: %t", text, d, !want)
			}
		}
	}
}

func TestKeysNamespacesAndNames(t *testing.T) {
	type valid struct{ key, namespace, name bool }
	for s, want := range map[string]valid{
		"":                       {},
		"a\x00b":                 {},
		"Pay_ments-2.eu":         {true, true, true},
		"!a/b~":                  {key: true, namespace: true},
		"a b":                    {namespace: true},
		"a\x7f":                  {namespace: true},
		"straße":                 {namespace: true},
		strings.Repeat("a", 64):  {true, true, true},
		strings.Repeat("a", 65):  {key: true, namespace: true},
		strings.Repeat("a", 255): {key: true, namespace: true},
		strings.Repeat("a", 256): {},
	} {
		if got := (valid{IsKey(s), IsNamespace(s), IsName(s)}); got != want {
			t.Errorf("%q is valid as %+v, want %+v", s, got, want)
		}
	}
}
