package client_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"math/big"
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/virtual"
)

const requestBody = `{"data":1,"idempotencyKey":"k"}`

func TestDataThatWouldBeStoredAsSomethingElseIsRefused(t *testing.T) {
	c := newCaller(t)
	for _, tc := range []struct {
		data any
		want string
	}{
		{strings.NewReader(`{"a":1}`), "io.Reader"},
		{bytes.NewBufferString(`{"a":1}`), "io.Reader"},
		{io.LimitReader(strings.NewReader("1"), 9), "io.Reader"},
		{[]byte(`{"a":1}`), "base64"},
		{&struct{ name string }{"Ada"}, "exported fields"},
		{"M\xfcller", "UTF-8"},
		{map[string]int{"M\xfcller": 1}, "UTF-8"},
		{[]struct{ Name *string }{{new("M\xfcller")}}, "UTF-8"},
		{json.RawMessage(requestBody), "Key: body.IdempotencyKey"},
		{map[string]any{"data": 1, "fingerprint": "f", "idempotencyKey": "k"}, "Key: body.IdempotencyKey"},
		{map[string]any{"data": 1, "fingerprint": "f", "idempotencyKey": "k", "ttl": "3d"}, "Key: body.IdempotencyKey"},
	} {
		_, err := c.c.CreateResource(c.ctx, tc.data, client.CreateOptions{})
		if e := c.refused(tc.want, err, client.ErrBadRequest); e.Status != 0 || e.Ambiguous || !strings.Contains(e.Detail, tc.want) {
			t.Errorf("%T: %#v", tc.data, e)
		}
	}
}

// selfEncodingReader has no exported fields either.
type selfEncodingReader struct{ json string }

func (selfEncodingReader) Read([]byte) (int, error)       { return 0, io.EOF }
func (r selfEncodingReader) MarshalJSON() ([]byte, error) { return []byte(r.json), nil }

func TestDataThatOnlyResemblesAMistakeIsStored(t *testing.T) {
	type optional struct {
		Name  string `json:",omitempty"`
		cache int
	}
	const more = `{"data":1,"idempotencyKey":"k","x":2}`
	c := newCaller(t)
	for _, tc := range []struct {
		data        any
		key, stored string
	}{
		{json.RawMessage(requestBody), "a-request-with-a-key", requestBody},
		{json.RawMessage(more), "", more},
		{[]byte("1"), "", `"MQ=="`},
		{[]byte{0xfc}, "", `"/A=="`},
		{[]byte{}, "", `""`},
		{struct{}{}, "", `{}`},
		{optional{cache: 1}, "", `{}`},
		{optional{Name: "a\ufffd"}, "", "{\"Name\":\"a\ufffd\"}"},
		{selfEncodingReader{`{}`}, "", `{}`},
	} {
		if got := c.created(tc.data, client.CreateOptions{Key: tc.key}); string(got.Data) != tc.stored {
			t.Errorf("%#v is stored as %s", tc.data, got.Data)
		}
	}
}

func TestAClaimWithTextThatIsNotUTF8IsRefused(t *testing.T) {
	c, key := newCaller(t), rand.Text()
	for _, options := range []client.ClaimOptions{{Fingerprint: "a\xc8"}, {AttemptID: "\xc8"}, {Same: &client.Same{Purchase: "\xc8"}}} {
		_, err := c.c.Claim(c.ctx, key, options)
		c.refused("a claim", err, client.ErrBadRequest)
	}
	c.refused("Do", c.c.Do(c.ctx, key, returning(nil), client.DoOptions{Fingerprint: "M\xfcller"}), client.ErrBadRequest)
	c.granted(key, client.ClaimOptions{Fingerprint: "é\ufffd"})
}

func TestAnAddressWithAWrongPathIsNotAMissingResource(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		ctx := t.Context()
		prefixed := virtual.NewServer(t, http.StripPrefix("/onced", proxyToNode(t))).URL + "/onced"
		right := &caller{t, ctx, dial(t, []string{prefixed})}
		id := right.created(1, client.CreateOptions{}).ID
		for _, missing := range []string{"nobody", "a/b", "..", "/"} {
			_, err := right.c.GetResource(ctx, missing)
			right.refused("get "+missing, err, client.ErrNotFound)
		}
		for _, address := range []string{nodeOf(t) + "/create", nodeOf(t) + "/v1"} {
			c := dial(t, []string{address})
			_, create := c.CreateResource(ctx, 1, client.CreateOptions{})
			_, get := c.GetResource(ctx, id)
			_, find := c.FindResource(ctx, "email", "ann@example.com")
			for _, err := range []error{create, get, find, listWithin(c, patience), c.DeleteResource(ctx, id)} {
				if err == nil || errors.Is(err, client.ErrNotFound) || !strings.Contains(err.Error(), address+": the node has no API") {
					t.Errorf("%s: %v", address, err)
				}
			}
		}
	})
}

func TestAResultThatWouldBeRecordedEmptyIsRefusedBeforeTheWork(t *testing.T) {
	type private struct{ id string }
	type partlyPrivate struct {
		ID   string
		Note private
	}
	type tree map[string]tree
	virtual.Test(t, func(t *testing.T) {
		c := dialOwn(t)
		wantsRefused(t, c, true, private{"ch_1"})
		wantsRefused(t, c, true, &private{"ch_1"})
		wantsRefused(t, c, true, map[string][]private{"ann": {{"ch_1"}}})
		wantsRefused(t, c, false, partlyPrivate{ID: "ch_1"})
		wantsRefused(t, c, false, struct{}{})
		wantsRefused(t, c, false, []time.Time{{}})
		wantsRefused(t, c, false, big.NewInt(7))
		wantsRefused(t, c, false, new(emptypb.Empty))
		wantsRefused(t, c, false, tree{"a": nil})
	})
}

func wantsRefused[T any](t *testing.T, c *client.Client, refused bool, result T) {
	t.Helper()
	ran := false
	_, err := client.Do(patient(t), c, rand.Text(), func(context.Context, client.Claim) (T, error) {
		ran = true
		return result, nil
	})
	if refused && (ran || !errors.Is(err, client.ErrBadRequest)) || !refused && err != nil {
		t.Errorf("%T: the error is %v, and the work ran: %t", result, err, ran)
	}
}
