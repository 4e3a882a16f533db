package ctl

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
)

func TestTheTableOfBlockedKeysFitsATerminal(t *testing.T) {
	now := time.Now().Truncate(time.Millisecond)
	keys := []api.Record{
		{
			Key: "0190d2c4-7b1e-7c3a-9d55-0242ac120002", Namespace: "authorization:2c26b46b68ffc68ff99b453c1d304134", Hash: "5d0f2c1a", Attempt: 1,
			CreatedAt: status.Stamp(now.Add(-119 * time.Second).UnixMilli()), Route: "/v1/accounts/{account}/charges/{id}/refund", Method: "POST",
			Path: "/v1/accounts/acct_1032D82eZvKYlo2C/charges/ch_1/refund", Node: "payments-onced-2",
		},
		{Key: `$(rm -rf ~)'`, Namespace: "default", Hash: "00000000", Attempt: 12, CreatedAt: status.Stamp(now.Add(-50 * time.Hour).UnixMilli())},
		{Key: "-x7", Namespace: "-x", Hash: "00000001", Attempt: 1, CreatedAt: status.Stamp(now.UnixMilli())},
	}
	var out strings.Builder
	if err := printBlocked(&out, keys, now); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSuffix(out.String(), "\n"), "\n")
	for _, line := range lines {
		if n := utf8.RuneCountInString(line); n > 100 {
			t.Errorf("a line has %d columns: %s", n, line)
		}
	}
	if len(lines) != 7 || !strings.HasPrefix(lines[1], "5d0f2c1a  119s  1 ") || !strings.HasSuffix(lines[1], "charges/ch_1/refund") ||
		lines[2] != "  0190d2c4-7b1e-7c3a-9d55-0242ac120002 --namespace=authorization:2c26b46b68ffc68ff99b453c1d304134" ||
		!strings.HasPrefix(lines[3], "00000000  2d ") || lines[4] != `  '$(rm -rf ~)'\''' --namespace=default` ||
		lines[6] != "  --key=-x7 --namespace=-x" {
		t.Errorf("the table is\n%s", out.String())
	}
}

func TestALineNamesKeysAndNothingElse(t *testing.T) {
	keys := []api.Record{{Key: "1", Hash: "aa"}, {Key: "2", Hash: "bb"}, {Key: "#3", Hash: "cc"}, {Key: "1,2", Hash: "dd"}}
	for file, want := range map[string]string{
		"":                            "",
		" 1\t\n\n2\n1":                "1 2",
		"\ufeff1\r\nbb\r\n":           "1 2",
		"1\r2\r":                      "1 2",
		"1 bb\n":                      "1 2",
		"\xff\xfe1\x00\n\x002\x00":    "1 2",
		"1\n# 2 was charged\n#\n#2\n": "1",
		"#3\n1,2\n":                   "#3 1,2",
		"1\r\n2 was charged":          `line 2: "2 was charged" is not a single key`,
		"Refunds of 1 March\n2":       "line 1:",
		"1\tcharged":                  "line 1:",
		"order,state\n2,charged":      "line 2:",
		`"1"`:                         "line 1:",
		"1\u200b":                     `line 1: "1\u200b"`,
	} {
		named, err := namedIn(&console.Session{Stdin: strings.NewReader(file), Stderr: io.Discard}, "-", keys)
		var got []string
		for _, k := range named {
			got = append(got, k.Key)
		}
		if refused := strings.HasPrefix(want, "line"); refused && (got != nil || !strings.HasPrefix(fmt.Sprint(err), want)) || !refused && (err != nil || strings.Join(got, " ") != want) {
			t.Errorf("%+q names %q (%v), want %s", file, got, err, want)
		}
	}
}
