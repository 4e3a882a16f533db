package layout

import (
	"go/ast"
	"go/parser"
	"os"
	"regexp"
	"strings"
	"testing"
)

func TestEachInvariantNamesCodeAndMutantsThatExist(t *testing.T) {
	design, err := os.ReadFile("../../../cluster/DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	inCode := map[string]bool{}
	for _, dir := range []string{"api", "cluster", "fsm"} {
		for name, file := range sources(t, dir, parser.SkipObjectResolution) {
			for node := range ast.Preorder(file) {
				if ident, ok := node.(*ast.Ident); ok && !strings.HasSuffix(name, "_test.go") {
					inCode[ident.Name] = true
				}
			}
		}
	}
	quoted := regexp.MustCompile("`([^`]+)`")
	rows := regexp.MustCompile(`(?m)^\| \*\*(.+?)\.\*\* .+ \| .+ \| (.+) \| (.+) \|$`).FindAllStringSubmatch(string(design), -1)
	if len(rows) < 10 {
		t.Fatalf("cluster/DESIGN.md has %d invariants", len(rows))
	}
	for _, row := range rows {
		invariant, code, mutants := row[1], quoted.FindAllStringSubmatch(row[2], -1), quoted.FindAllStringSubmatch(row[3], -1)
		if len(code) == 0 || len(mutants) == 0 {
			t.Errorf("%s names no code, or no mutant", invariant)
		}
		for _, name := range code {
			for _, part := range regexp.MustCompile(`\w+`).FindAllString(name[1], -1) {
				if !inCode[part] {
					t.Errorf("%s names %s, which does not exist", invariant, name[1])
				}
			}
		}
		for _, name := range mutants {
			if _, err := os.Stat("../../../tools/mutants/" + name[1] + ".patch"); err != nil {
				t.Errorf("%s: %v", invariant, err)
			}
		}
	}
}
