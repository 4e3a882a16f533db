package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/protocol"
)

var update = flag.Bool("update", false, "write the tables of docs/reference.md")

// TestTheReferenceIsComplete compares the tables of settings, metrics and errors in docs/reference.md with the binary's.
// "go test ./cmd/onced -run Reference -update" writes them.
func TestTheReferenceIsComplete(t *testing.T) {
	const name = "../../docs/reference.md"
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	page := string(text)
	tables := settingTables(t)
	tables["metrics"], tables["errors"] = metricTable(t), errorTable()
	for place, want := range tables {
		before, rest, _ := strings.Cut(page, "<!-- "+place+" -->\n")
		there, after, found := strings.Cut(rest, "<!-- end of "+place+" -->\n")
		if !found {
			t.Fatalf("docs/reference.md has no place for the table of %s", place)
		}
		if there != want && !*update {
			t.Errorf("the table of %s in docs/reference.md is not that of the program: run this test with -update", place)
		}
		page = before + "<!-- " + place + " -->\n" + want + "<!-- end of " + place + " -->\n" + after
	}
	if *update && page != string(text) {
		if err := os.WriteFile(name, []byte(page), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// settingTables returns a row for each setting, by the name of its table.
func settingTables(t *testing.T) map[string]string {
	var c cli
	if _, err := parse(&c, []string{"gateway"}, io.Discard); err != nil {
		t.Fatal(err)
	}
	node, tables := byDefault(t), map[string]string{}
	for _, f := range flagsOf(&gateway.Route{}) {
		tables["routes"] += settingRow(f)
	}
	for _, f := range c.Gateway.flags {
		same := node.find(f.Name)
		switch {
		case f.Tag.Prefix != "", f.Name == "help": // a prefix marks the settings of routes
		case same != nil && same.Help == f.Help && !isGatewayFlag(same):
			tables["common"] += settingRow(f)
		default:
			tables["gateway"] += settingRow(f)
		}
	}
	for _, f := range node.flags {
		inOtherTable := strings.Contains(tables["common"]+tables["gateway"], settingRow(f)) || f.Tag.Prefix != "" && f.Name != "ttl"
		if !inOtherTable && f.Name != "help" {
			tables["node"] += settingRow(f)
		}
	}
	for name, rows := range tables {
		tables[name] = "\n| Setting | Default | Meaning |\n| --- | --- | --- |\n" + rows + "\n"
	}
	return tables
}

// settingRow takes the default from the flag, or from a last sentence "Default: …" of its help.
func settingRow(f *kong.Flag) string {
	meaning, byDefault, inHelp := strings.Cut(f.Help, " Default: ")
	switch {
	case inHelp:
		byDefault = strings.TrimSuffix(byDefault, ".")
	case f.Default != "":
		byDefault = "`" + f.Default + "`"
	case f.IsBool():
		byDefault = "`false`"
	default:
		byDefault = "not set"
	}
	return fmt.Sprintf("| `%s` | %s | %s |\n", f.Name, byDefault, inMarkdown(meaning))
}

// inMarkdown marks the flags and patterns in a help text as code.
func inMarkdown(help string) string {
	return regexp.MustCompile(`--[a-z][a-z-]+|[\w.-]*\*[\w.*]*|/orders/\{[^ ]*[}e]`).ReplaceAllString(help, "`$0`")
}

// errorTable returns a row for each problem in the catalogue.
func errorTable() string {
	table := "\n| Status | Type | Meaning and remedy |\n| --- | --- | --- |\n"
	for _, p := range protocol.Catalogue {
		table += fmt.Sprintf("| %d | `%s` | %s |\n", p.Status, p.Slug, p.Help)
	}
	return table + "\n"
}
