package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/process"
)

// The programs that the tests share. Each is built by the first test that needs it.
var (
	onced    = built(process.Onced)
	payments = built(process.Program("payments.test", "test", "examples/payments", "-c", "-vet=off")) // it reports its commits
	goShop   = built(process.Program("ledger-shop", "build", "examples/ledger"))
)

func built(program func() (string, error)) func(*testing.T) string {
	return func(t *testing.T) string {
		t.Helper()
		path, err := program()
		if err != nil {
			t.Fatal(err)
		}
		return path
	}
}

func execute(name string, args ...string) error {
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, args, err, out)
	}
	return nil
}

var findPython = sync.OnceValue(func() string {
	for _, name := range []string{"python3", "/usr/bin/python3"} { // Debian's packages are for the second
		if execute(name, "-c", "import psycopg_pool, psycopg2, asyncpg, greenlet, uvicorn, jwt, fastapi, django, sqlalchemy, stripe") == nil {
			return name
		}
	}
	return ""
})

// python returns the command that runs Python with the package onced and the modules in dir.
func python(t *testing.T, dir string) []string {
	t.Helper()
	if findPython() == "" {
		needs.Unmet(t, "this test needs Python with FastAPI, Django, SQLAlchemy and more, which scripts/test ledger installs")
	}
	return []string{"env", "PYTHONPATH=../../clients/python:" + dir, "PGGSSENCMODE=disable", findPython()}
}

// uvicorn returns the command that serves an application of this repository on a port.
func uvicorn(t *testing.T, dir, app, port string) []string {
	t.Helper()
	return append(python(t, dir), "-m", "uvicorn", app, "--port", port, "--no-access-log")
}

const tsc = "../../clients/node/node_modules/typescript/bin/tsc"

// nodePackages has the example that installs each package.
var nodePackages = map[string]string{"express": "express", "jose": "express", "pg": "express", "knex": "knex", "drizzle-orm": "drizzle", "@types": "drizzle"}

func nodePackage(name string) string {
	return filepath.Join("..", nodePackages[name], "node_modules", name)
}

// layOutNode gives scratch the packages of the examples, and onced from today's sources.
var layOutNode = sync.OnceValue(func() error {
	modules := filepath.Join(scratch, "node_modules")
	err := execute("node", tsc, "-p", "../../clients/node", "--noCheck", "--outDir", modules+"/onced/dist")
	err = errors.Join(err, execute("cp", "../../clients/node/package.json", modules+"/onced"))
	for name := range nodePackages {
		installed, failed := filepath.Abs(nodePackage(name))
		err = errors.Join(err, failed, os.Symlink(installed, filepath.Join(modules, name)))
	}
	return err
})

// node returns the command that runs a script of this repository.
func node(t *testing.T, script string) []string {
	t.Helper()
	needs.Node(t)
	for _, path := range []string{tsc, nodePackage("pg"), nodePackage("knex"), nodePackage("drizzle-orm")} {
		if _, err := os.Stat(path); err != nil {
			needs.Unmet(t, "this test needs %s, which scripts/test ledger installs", path)
		}
	}
	dir, err := os.MkdirTemp(scratch, "node") // another test may run the same script
	if err != nil {
		t.Fatal(err)
	}
	copied := filepath.Join(dir, filepath.Base(script))
	if err := errors.Join(layOutNode(), os.WriteFile(copied, []byte(read(t, script)), 0o600)); err != nil {
		t.Fatal(err)
	}
	return []string{"node", copied}
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// shown returns the blocks of code that a page shows in a language.
func shown(t *testing.T, page, language string) (blocks []string) {
	t.Helper()
	for _, m := range regexp.MustCompile("(?s)\n```"+language+"\n(.*?)```").FindAllStringSubmatch(read(t, page), -1) {
		blocks = append(blocks, m[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("%s shows no %s", page, language)
	}
	return blocks
}
