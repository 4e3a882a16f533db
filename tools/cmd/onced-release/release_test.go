package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"

	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"

	"github.com/onced/onced/internal/tests/needs"
)

const root = "../../.."

// built runs scripts/release for this platform, once for all tests.
var built = sync.OnceValues(func() (dir string, err error) {
	if dir, err = os.MkdirTemp("", "onced-release-"); err != nil {
		return "", err
	}
	made = dir
	return dir, build(dir)
})

var made string // removed at the end

// noDatabase is the URL of a vulnerability database that cannot be reached, as on a machine that is offline.
const noDatabase = "file:///dev/null/vulndb"

func releaseScript(dir, database string) *exec.Cmd {
	cmd := exec.Command(root+"/scripts/release", dir)
	// The installed Go may be another patch release than the pinned one.
	cmd.Env = append(os.Environ(), "PLATFORMS=linux/"+runtime.GOARCH, "RELEASE_GO=local", "GOVULNDB="+database)
	return cmd
}

func build(dir string) error {
	if out, err := releaseScript(dir, noDatabase).CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}

func TestAReleaseNamesThePinnedGoIfAnotherIsInstalled(t *testing.T) {
	needsClone(t)
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/go", []byte("#!/bin/sh\necho go1.99.1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	release := exec.Command(root+"/scripts/release", dir)
	release.Env = append(os.Environ(), "RELEASE_GO=", "PATH="+dir+":"+os.Getenv("PATH"))
	said, err := release.CombinedOutput()
	if err == nil || !regexp.MustCompile(`needs go1\.27\.\d+, and this is go1\.99\.1: .*RELEASE_GO=local`).Match(said) {
		t.Errorf("%v: %s", err, said)
	}
}

// needsClone ends a test that builds the last commit, if there is none or the tests are to be short.
func needsClone(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("takes long")
	}
	needs.Program(t, "git", "git")
	if _, err := os.Stat(root + "/.git"); err != nil {
		needs.Unmet(t, "this test needs a clone of the repository: %v", err)
	}
}

// packageOf returns the one file of the release that matches pattern.
func packageOf(t *testing.T, pattern string) string {
	t.Helper()
	needsClone(t)
	dir, err := built()
	if err != nil {
		t.Fatal(err)
	}
	found, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s: %v, %v", pattern, found, err)
	}
	return found[0]
}

func TestMain(m *testing.M) {
	status := m.Run()
	if made != "" {
		_ = os.RemoveAll(made)
	}
	os.Exit(status)
}

func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// isolated runs a script of testdata with mounts, processes and a network of its own, so
// that it cannot change the machine.
func isolated(t *testing.T, script string, args ...string) {
	t.Helper()
	t.Log(run(t, exec.Command("unshare", append([]string{"--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "testdata/" + script}, args...)...)))
}

func TestACommitAlwaysGivesTheSameBytes(t *testing.T) {
	needs.Program(t, "sha256sum", "coreutils")
	first, again := packageOf(t, "SHA256SUMS"), t.TempDir()
	if err := build(again); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{first, filepath.Join(again, "SHA256SUMS")} {
		check := exec.Command("sha256sum", "--check", "--strict", filepath.Base(path))
		check.Dir = filepath.Dir(path)
		run(t, check)
	}
	a, errA := os.ReadFile(first)
	b, errB := os.ReadFile(filepath.Join(again, "SHA256SUMS"))
	if errA != nil || errB != nil || !bytes.Equal(a, b) || bytes.Count(a, []byte("\n")) != 3 {
		t.Errorf("first\n%s\nand then\n%s\n%v, %v", a, b, errA, errB)
	}
}

func TestTheDebianPackageInstallsAndRuns(t *testing.T) {
	needs.Root(t, "make namespaces")
	needs.Program(t, "dpkg", "dpkg")
	path := packageOf(t, "*.deb")
	isolated(t, "install.sh", t.TempDir(), path)
}

func TestThePackagesHaveTheDocsAndTheirChecksums(t *testing.T) {
	for _, program := range [][2]string{{"dpkg-deb", "dpkg"}, {"md5sum", "coreutils"}, {"tar", "tar"}} {
		needs.Program(t, program[0], program[1])
	}
	r := &release{Version: "1.2.3", Source: root, Programs: t.TempDir(), Out: t.TempDir()}
	check := exec.Command("sh", "-exc", `
		tar -xzf onced_1.2.3_linux_amd64.tar.gz ./README.md ./CHANGELOG.md ./THIRD_PARTY_LICENSES ./docs/reference.md
		dpkg-deb --raw-extract onced_1.2.3_amd64.deb unpacked
		cd unpacked
		md5sum --check --strict --quiet DEBIAN/md5sums
		for file in usr/bin/onced usr/share/doc/onced/copyright usr/share/doc/onced/THIRD_PARTY_LICENSES usr/share/doc/onced/docs/reference.md; do
			grep -q "  $file$" DEBIAN/md5sums
		done`)
	check.Dir = r.Out
	run(t, exec.Command("sh", "-c", `mkdir -p "$0" && echo program >"$0/onced"`, r.Programs+"/linux/amd64"))
	if err := r.pack(); err != nil {
		t.Fatal(err)
	}
	run(t, check)
}

func TestTheImageRunsAsItsUserWithNothingToWriteButAVolume(t *testing.T) {
	needs.Root(t, "make namespaces")
	blobs := map[string][]byte{}
	open := func(r io.Reader) map[string][]byte {
		for in := tar.NewReader(r); ; {
			h, err := in.Next()
			if err == io.EOF {
				return blobs
			}
			data, readErr := io.ReadAll(in)
			if err != nil || readErr != nil {
				t.Fatal(err, readErr)
			}
			blobs[strings.TrimPrefix(h.Name, "./")] = data
		}
	}
	archive, err := os.Open(packageOf(t, "*_image.tar"))
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	open(archive)
	type document struct {
		Manifests []descriptor
		Config    json.RawMessage
		Layers    []descriptor
	}
	parse := func(data []byte, to any) {
		t.Helper()
		if err := json.Unmarshal(data, to); err != nil {
			t.Fatalf("%v in %s", err, data)
		}
	}
	blob := func(d descriptor) []byte { return blobs["blobs/"+strings.Replace(d.Digest, ":", "/", 1)] }
	var layout, index, manifest document
	parse(blobs["index.json"], &layout)
	parse(blob(layout.Manifests[0]), &index)
	parse(blob(index.Manifests[0]), &manifest)
	var at descriptor
	var config struct {
		Config struct {
			User                 string
			Env, Entrypoint, Cmd []string
		}
	}
	parse(manifest.Config, &at)
	parse(blob(at), &config)

	files := t.TempDir()
	unpack := exec.Command("tar", "-xz", "--same-owner", "-C", files)
	unpack.Stdin = bytes.NewReader(blob(manifest.Layers[0]))
	run(t, unpack)
	c := config.Config
	isolated(t, "contain.sh", append([]string{files, c.User, strings.Join(c.Env, " ")}, append(c.Entrypoint, c.Cmd...)...)...)
}

// TestGoInstall installs this commit from a module proxy that consists of files.
func TestGoInstall(t *testing.T) {
	needsClone(t)
	proxy, source := t.TempDir(), t.TempDir()
	run(t, exec.Command("sh", "-c", `git -C "$0" -c safe.directory='*' archive HEAD | tar -x -C "$1"`, root, source))
	version := module.Version{Path: "github.com/onced/onced", Version: "v0.0.0-20261222083300-aca1756c0ffe"}
	dir := filepath.Join(proxy, version.Path, "@v")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	packed, err := os.Create(filepath.Join(dir, version.Version+".zip"))
	if err == nil {
		err = zip.CreateFromDir(packed, version, source)
	}
	if err != nil {
		t.Fatal(err)
	}
	packed.Close()
	mod, err := os.ReadFile(filepath.Join(source, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	for name, data := range map[string][]byte{
		version.Version + ".mod": mod, version.Version + ".info": []byte(`{"Version":"` + version.Version + `"}`), "list": []byte(version.Version + "\n"),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	bin, cache := t.TempDir(), strings.TrimSpace(run(t, exec.Command("go", "env", "GOMODCACHE")))
	// With the flags of scripts/env, most packages are in the build cache.
	install := exec.Command("go", "install", "-trimpath", "-gcflags=all=-dwarf=false", version.Path+"/cmd/onced@"+version.Version)
	install.Dir = bin // outside every module
	install.Env = append(os.Environ(), "GOBIN="+bin, "GOMODCACHE="+t.TempDir(), "GOFLAGS=-modcacherw", "GOSUMDB=off",
		"GOPROXY=file://"+proxy+",file://"+filepath.Join(cache, "cache", "download"))
	run(t, install)
	if said := run(t, exec.Command(filepath.Join(bin, "onced"), "version")); !strings.Contains(said, "commit aca1756c0ffe") {
		t.Errorf("its version is %s", said)
	}
}
