package protocol

import (
	"errors"
	"testing"
)

func TestOnlyTheExactWordsAreMissingValues(t *testing.T) {
	for key, refused := range map[string]bool{
		"undefined": true, "null": true,
		"Null": false, "nullable": false, "annulled-7": false, "signup-null@example.com": false, "undefined-2": false,
	} {
		if err := CheckNotMissingValue(key); errors.Is(err, KeyInvalid) != refused {
			t.Errorf("%s: %v", key, err)
		}
	}
}
