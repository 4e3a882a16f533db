package peers

import (
	"context"
	"os"
	"path/filepath"
	"testing"
)

// counted counts how often a connection was closed.
type counted struct {
	Conn
	closed int
}

func (c *counted) Close() { c.closed++ }

func TestSharedConnectionsTakeTurnsAndStayOpen(t *testing.T) {
	opened := map[int][]*counted{}
	s := &System{nodes: make([]*server, 2)}
	s.connect = func(_ context.Context, node int) (Conn, error) {
		c := new(counted)
		opened[node] = append(opened[node], c)
		return c, nil
	}
	s.Share(2)
	var given []Conn
	for range 5 {
		c, err := s.Connect(t.Context(), 1)
		if err != nil {
			t.Fatal(err)
		}
		given = append(given, c)
		c.Close()
	}
	if len(opened[0]) != 0 || len(opened[1]) != 2 {
		t.Fatalf("%d and %d connections were opened; want 0 and 2", len(opened[0]), len(opened[1]))
	}
	if given[0] != given[2] || given[0] == given[1] || opened[1][0].closed+opened[1][1].closed != 0 {
		t.Error("they do not take turns, or were closed by a user")
	}
	s.nodes = nil // there are no servers to stop
	if err := s.Stop(); err != nil {
		t.Fatal(err)
	}
	if opened[1][0].closed != 1 || opened[1][1].closed != 1 {
		t.Error("the end of the system did not close each once")
	}
}

func TestVersionIsTheFirstLineThatAProgramSays(t *testing.T) {
	for name, test := range map[string]struct {
		script, want string
		fails        bool
	}{
		"two lines":          {"#!/bin/sh\necho server $1 1.2\necho built today\n", "server --version 1.2", false},
		"nothing":            {"#!/bin/sh\n", "", false},
		"it does not say so": {"#!/bin/sh\necho usage\nexit 2\n", "", true},
	} {
		t.Run(name, func(t *testing.T) {
			program := filepath.Join(t.TempDir(), "server")
			if err := os.WriteFile(program, []byte(test.script), 0o700); err != nil {
				t.Fatal(err)
			}
			if got, err := Version(t.Context(), program); got != test.want || (err != nil) != test.fails {
				t.Errorf("%q, error %v", got, err)
			}
		})
	}
}

func TestAnotherVersionOfAServerIsUsedOnlyIfNamedOrAsTheLastResort(t *testing.T) {
	server := func(path, version string) string {
		if err := os.WriteFile(path, []byte("#!/bin/sh\necho nats-server: "+version+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		return path
	}
	nats, err := Find("nats")
	if err != nil {
		t.Fatal(err)
	}
	path, warned := t.TempDir(), false
	t.Setenv("PATH", path)
	tools := Tools{Dir: t.TempDir(), Warn: func(string) { warned = true }}
	wants := func(want string, warning bool) {
		t.Helper()
		warned = false
		if got, err := nats.Install(t.Context(), tools); got != want || err != nil || warned != warning {
			t.Errorf("it takes %s, %v, warning: %t; want %s", got, err, warned, want)
		}
	}
	wants(server(filepath.Join(path, "nats-server"), natsVersion), false)
	older := server(filepath.Join(path, "nats-server"), "v2.14.0")
	wants(older, true)

	tools.Install = true // this go command builds an empty file
	if err := os.WriteFile(filepath.Join(path, "go"), []byte("#!/bin/sh\n[ $1 != build ] || : >\"$3\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	wants(filepath.Join(tools.Dir, "nats-server-"+natsVersion), false)
	tools.Programs = map[string]string{"nats": older}
	wants(older, false)
}
