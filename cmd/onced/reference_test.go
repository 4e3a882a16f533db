package main

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/onced/onced/gateway"
)

var update = flag.Bool("update", false, "write the tables of docs/reference.md")

// TestTheReferenceIsComplete compares the tables of settings in docs/reference.md with the binary's.
// "go test ./cmd/onced -run Reference -update" writes them. The rows of error types are written by hand.
func TestTheReferenceIsComplete(t *testing.T) {
	const name = "../../docs/reference.md"
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	page := string(text)
	for _, row := range errorRows(t) {
		if !strings.Contains(page, "\n"+row) {
			t.Errorf("docs/reference.md has no row %s", row)
		}
	}
	for place, want := range settingTables(t) {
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
	meaning = regexp.MustCompile(`--[a-z][a-z-]+|[\w.-]*\*[\w.*]*|/orders/\{[^ ]*[}e]`).ReplaceAllString(meaning, "`$0`")
	return fmt.Sprintf("| `%s` | %s | %s |\n", f.Name, byDefault, meaning)
}

// errorRows returns the beginning of a row for each problem in package protocol.
func errorRows(t *testing.T) (rows []string) {
	visit := func(node ast.Node) bool {
		literal, ok := node.(*ast.CompositeLit)
		if !ok || len(literal.Elts) < 3 {
			return true
		}
		slug, status := "", ""
		for _, e := range literal.Elts {
			if pair, ok := e.(*ast.KeyValueExpr); ok {
				switch value := pair.Value.(type) {
				case *ast.BasicLit:
					if pair.Key.(*ast.Ident).Name == "Slug" {
						slug, _ = strconv.Unquote(value.Value)
					}
				case *ast.SelectorExpr:
					status = statusOf(value.Sel.Name)
				}
			}
		}
		if slug != "" {
			rows = append(rows, fmt.Sprintf("| %s | `%s` | ", status, slug))
		}
		return false
	}
	file, err := parser.ParseFile(token.NewFileSet(), "../../internal/protocol/problem.go", nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(file, visit)
	if len(rows) < 20 {
		t.Fatalf("only %d problems", len(rows))
	}
	return rows
}

// statusOf returns the value of a constant of net/http, such as StatusConflict.
func statusOf(constant string) string {
	for status := range 600 {
		if "Status"+strings.ReplaceAll(http.StatusText(status), " ", "") == constant {
			return strconv.Itoa(status)
		}
	}
	return ""
}
