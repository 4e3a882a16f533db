package input

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheLimitItselfIsAllowed(t *testing.T) {
	full := strings.Repeat("x", 1<<20)
	if got, err := Read(strings.NewReader(full), "f", 1); err != nil || string(got) != full {
		t.Errorf("%d bytes were read: %v", len(got), err)
	}
	if got, err := Read(strings.NewReader(full+"x"), "f", 1); got != nil || err == nil || !strings.HasPrefix(err.Error(), "read f: it is larger than the limit of 1 MiB") {
		t.Errorf("with a byte more, %d bytes were read: %v", len(got), err)
	}
}

func TestASecretIsReadHoweverItWasSaved(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	for saved, want := range map[string]string{
		"a\nb":                       "a\nb",
		"\ufeffa\n\ufeffb":           "a\nb",
		"\xff\xfea\x00\n\x00b\x00":   "a\nb",
		"\xfe\xff\x00a\x00\n\x00b":   "a\nb",
		"\xff\xfea\x00\n\x00b\x00\n": "a\nb\ufffd", // half a character must not vanish
	} {
		if err := os.WriteFile(path, []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := ReadSecret(path); string(got) != want || err != nil {
			t.Errorf("%q is read as %q (%v), want %q", saved, got, err, want)
		}
	}
}
