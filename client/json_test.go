package client_test

import (
	"context"
	"database/sql/driver"
	"encoding/json"
	"math"
	"reflect"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAResultKeepsEveryDigit(t *testing.T) {
	type result struct {
		ID    any
		Extra map[string]any
		Typed float64
		Row   []driver.Value
	}
	want := result{ID: int64(1234567890123456789), Typed: 1.2345678901234567e18, Row: []driver.Value{int64(1234567890123456789), 4.5, "a", nil}, Extra: map[string]any{
		"integers": []any{int64(1<<53 + 1), int64(1 << 60), int64(1234567890123456800), int64(math.MinInt64), uint64(math.MaxUint64), json.Number("18446744073709551617")},
		"floats":   []any{0.0, -3.0, 4.5, float64(1 << 53), 1e18, 1.2345678901234567e20, 1e30},
		"others":   map[string]any{"text": "1234567890123456789", "nothing": nil, "yes": true},
	}}
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		for range 2 {
			got, err := client.Do(t.Context(), c, "order", func(context.Context, client.Claim) (result, error) { return want, nil })
			if err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("got %#v and %v", got, err)
			}
		}
	})
}
