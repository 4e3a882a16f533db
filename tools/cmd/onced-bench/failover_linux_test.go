package main

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/onced/onced/tools/chaos/measure"
)

func TestAFailureIsCountedByItsCause(t *testing.T) {
	err := rootCause(fmt.Errorf("run transaction: %w", errors.New("request timed out")))
	if _, ok := err.(measure.Failure); !ok || err.Error() != "request timed out" {
		t.Errorf("%v", err)
	}
	if late := fmt.Errorf("create key: %w", context.DeadlineExceeded); rootCause(late) != late || rootCause(nil) != nil {
		t.Error("what the load knows itself was changed")
	}
}
