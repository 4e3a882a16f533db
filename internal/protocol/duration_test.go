package protocol

import (
	"testing"
	"time"
)

func TestParseDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{"90s": 90 * time.Second, "1d12h": 36 * time.Hour, "0.5d": 12 * time.Hour, "d": 0, "1h1d": 0, "3days": 0, "999999d": 0} {
		if got, err := ParseDuration(text); got != want || (err == nil) != (want != 0) {
			t.Errorf("%s is %v, %v", text, got, err)
		}
	}
}
