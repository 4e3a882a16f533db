package client_test

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net/http"
	"strings"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/process"
	"github.com/onced/onced/internal/tests/virtual"
)

func TestAReaderIsNotStoredAsNothing(t *testing.T) {
	c := newCaller(t)
	for _, data := range []any{strings.NewReader(`{"a":1}`), bytes.NewBufferString(`{"a":1}`)} {
		_, err := c.c.CreateResource(c.ctx, data, client.CreateOptions{})
		if e := c.refused("a reader", err, client.ErrBadRequest); e.Ambiguous || !strings.Contains(e.Detail, "json.RawMessage") {
			t.Errorf("%T: %#v", data, e)
		}
	}
}

// It is not parallel, as it reads the process's log.
func TestDoubtfulDataIsStoredWithOneWarning(t *testing.T) {
	defer log.SetOutput(log.Writer())
	type optional struct {
		Name string `json:",omitempty"`
	}
	type upload struct {
		io.Reader `json:"-"`
		Name      string
	}
	const request, more = `{"data":1,"idempotencyKey":"k"}`, `{"data":1,"idempotencyKey":"k","x":2}`
	const withFingerprint = `{"data":1,"fingerprint":"f","idempotencyKey":"k"}`
	for _, tc := range []struct {
		data                 any
		key, stored, warning string
	}{
		{[]byte(`{"a":1}`), "", `"eyJhIjoxfQ=="`, "base64"},
		{&struct{ name string }{"Ada"}, "", `{}`, "exported fields"},
		{io.LimitReader(strings.NewReader("1"), 9), "", `{"R":{},"N":9}`, "io.Reader"},
		{upload{Name: "a"}, "", `{"Name":"a"}`, "io.Reader"},
		{json.RawMessage(request), "", request, "Key: body.IdempotencyKey"},
		{json.RawMessage(request), "a-request-with-a-key", request, ""},
		{json.RawMessage(more), "", more, ""},
		{json.RawMessage(withFingerprint), "", withFingerprint, "Key: body.IdempotencyKey"},
		{[]byte("1"), "", `"MQ=="`, ""},
		{[]byte{}, "", `""`, ""},
		{struct{}{}, "", `{}`, ""},
		{optional{}, "", `{}`, ""},
	} {
		var logged process.Log
		log.SetOutput(&logged)
		c := newCaller(t)
		for range 2 {
			if got := c.created(tc.data, client.CreateOptions{Key: tc.key}); string(got.Data) != tc.stored {
				t.Errorf("%#v is stored as %s", tc.data, got.Data)
			}
		}
		if text := logged.String(); strings.Count(text, "CreateResource got") != min(1, len(tc.warning)) || !strings.Contains(text, tc.warning) {
			t.Errorf("%#v: the log is %q", tc.data, text)
		}
	}
}

// It is not parallel, as it reads the process's log.
func TestAClaimWithRawBytesIsSentWithOneWarning(t *testing.T) {
	defer log.SetOutput(log.Writer())
	for _, tc := range []struct {
		options         client.ClaimOptions
		stored, warning string
	}{
		{client.ClaimOptions{Fingerprint: "a\xc8"}, "a\ufffd", "Fingerprint"},
		{client.ClaimOptions{AttemptID: "\xc8"}, "", "AttemptID"},
		{client.ClaimOptions{Same: &client.Same{Purchase: "\xc8"}}, "", "Same.Purchase"},
		{client.ClaimOptions{Fingerprint: "é\ufffd"}, "é\ufffd", ""},
	} {
		var logged process.Log
		log.SetOutput(&logged)
		c := newCaller(t)
		for range 2 {
			key := rand.Text()
			if _, err := c.c.Claim(c.ctx, key, tc.options); err != nil {
				t.Fatal(err)
			}
			if record, err := c.c.Get(c.ctx, key, ""); err != nil || record.Fingerprint != tc.stored {
				t.Errorf("%+v is stored as %+v, %v", tc.options, record, err)
			}
		}
		if text := logged.String(); strings.Count(text, tc.warning+" is not UTF-8") != min(1, len(tc.warning)) {
			t.Errorf("%+v: the log is %q", tc.options, text)
		}
	}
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
