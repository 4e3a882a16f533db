package main

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"testing/fstest"
)

const vulnerability = "GO-2099-0001"

// databaseWith returns the URL of a database in which a package of the standard library is vulnerable before the Go version fixed.
func databaseWith(t *testing.T, pkg, fixed string) string {
	const modified = `"modified":"2026-01-01T00:00:00Z"`
	return fileURL(dirWith(t, fstest.MapFS{
		"index/db.json":      {Data: []byte("{" + modified + "}")},
		"index/modules.json": {Data: fmt.Appendf(nil, `[{"path":"stdlib","vulns":[{"id":%q,%s}]}]`, vulnerability, modified)},
		"ID/" + vulnerability + ".json": {Data: fmt.Appendf(nil, `{"id":%q,%s,"database_specific":{},"affected":[{
			"package":{"name":"stdlib","ecosystem":"Go"},
			"ranges":[{"type":"SEMVER","events":[{"introduced":"0"},{"fixed":%q}]}],
			"ecosystem_specific":{"imports":[{"path":%q}]}}]}`, vulnerability, modified, fixed, pkg)},
	}))
}

func fileURL(path string) string { return (&url.URL{Scheme: "file", Path: path}).String() }

func TestTheScanOfAReleaseOnlyWarns(t *testing.T) {
	sums, err := os.ReadFile(packageOf(t, "SHA256SUMS"))
	if err != nil {
		t.Fatal(err)
	}
	for database, warning := range map[string]string{
		databaseWith(t, "net/http", "1.99.0"): `(?s)` + vulnerability + `.*Warning: .* has known vulnerabilities`,
		noDatabase:                            `Warning: .* was not scanned`,
	} {
		var stderr strings.Builder
		script := releaseScript(t.TempDir(), database)
		script.Stderr = &stderr
		stdout, err := script.Output()
		if err != nil || string(stdout) != string(sums) || !regexp.MustCompile(warning).MatchString(stderr.String()) {
			t.Errorf("want only the checksums on stdout, and %q on stderr: %v\nstdout: %s\nstderr: %s", warning, err, stdout, &stderr)
		}
	}
}

// The scripts check a small module here, and scripts/release pins Go 1.99.5, which is newer than any installed Go.
func TestThePinnedGoIsCheckedWithoutDownloadingIt(t *testing.T) {
	if testing.Short() {
		t.Skip("it installs govulncheck")
	}
	program := func(pkg, call string) *fstest.MapFile {
		return &fstest.MapFile{Data: fmt.Appendf(nil, "package main\nimport %q\nfunc main() { println(%s) }\n", pkg, call)}
	}
	dir := dirWith(t, fstest.MapFS{
		"go.mod":        {Data: []byte("module example.com/product\ngo 1.27.0\n")},
		"main.go":       program("unicode/utf8", "utf8.RuneLen(1)"),
		"tools/go.mod":  {Data: []byte("module example.com/tools\ngo 1.27.0\n")},
		"tools/main.go": program("unicode/utf16", "utf16.RuneLen(1)"),
	})
	run(t, exec.Command("bash", "-ec", `cd "$0"; root=$PWD
		. scripts/env; . scripts/lib/vulnerabilities.sh; find_govulncheck
		ln -s "$root/.tools" "$1"; cp -R scripts "$1"
		sed 's/^pinned_go=.*/pinned_go=go1.99.5/' scripts/release >"$1/scripts/release"`, root, dir))
	for name, c := range map[string]struct{ database, says string }{
		"only the installed Go": {databaseWith(t, "unicode/utf8", "1.99.5"), `1 passed, 0 failed`},
		"the pinned Go":         {databaseWith(t, "unicode/utf8", "1.99.6"), `(?s)` + vulnerability + `.*scripts/release.*0 passed, 1 failed`},
		"only the tools":        {databaseWith(t, "unicode/utf16", "1.99.6"), `(?s)Warning: the tools.*1 passed, 0 failed`},
		"no database":           {noDatabase, `(?s)was not run: .*cannot be reached.*0 passed, 0 failed`},
	} {
		check := exec.Command("bash", dir+"/scripts/test", "vulnerabilities")
		check.Env = append(os.Environ(), "GOVULNDB="+c.database, "GOPROXY=off")
		if said, err := check.CombinedOutput(); !regexp.MustCompile(c.says).Match(said) {
			t.Errorf("%s: want %q: %v\n%s", name, c.says, err, said)
		}
	}
}
