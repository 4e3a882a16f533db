package system

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/markdown"
)

// functions returns the names of all functions and methods of the product; methods as (*Type).name.
func functions(t *testing.T) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	for _, dir := range []string{"api", "cluster", "cluster/*", "fsm"} {
		files, err := filepath.Glob(filepath.Join("../../..", dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range files {
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			for _, d := range file.Decls {
				f, ok := d.(*ast.FuncDecl)
				if !ok {
					continue
				}
				names[f.Name.Name] = true
				if f.Recv != nil {
					if star, ok := f.Recv.List[0].Type.(*ast.StarExpr); ok {
						names["(*"+strings.TrimSuffix(types.ExprString(star.X), "[K]")+")."+f.Name.Name] = true
					}
				}
			}
		}
	}
	return names
}

func TestThePathsOfACreateAndAFailoverNameFunctionsThatExist(t *testing.T) {
	design, err := os.ReadFile("../../../cluster/DESIGN.md")
	if err != nil {
		t.Fatal(err)
	}
	exist := functions(t)
	named := regexp.MustCompile("`(\\(\\*[A-Za-z]+\\)\\.[A-Za-z]+)`").FindAllStringSubmatch(string(design), -1)
	if len(named) < 25 {
		t.Fatalf("only %d functions are named", len(named))
	}
	for _, n := range named {
		if !exist[n[1]] {
			t.Errorf("cluster/DESIGN.md names %s, which does not exist", n[1])
		}
	}
}

func TestTheDocumentsLinkToWhatExists(t *testing.T) {
	if err := markdown.CheckLinks("../../.."); err != nil {
		t.Error(err)
	}
}

// TestTheDocumentsShowTestsThatExist checks commands that take minutes, without running them. The
// programs behind scripts/bench, scripts/chaos and scripts/simulate test their own arguments.
func TestTheDocumentsShowTestsThatExist(t *testing.T) {
	pages := markdown.Pages(t, "../../../docs")
	help, err := exec.Command("../../../scripts/test", "--help").Output()
	if err != nil {
		t.Fatal(err)
	}
	scripts, tests := 0, 0
	for _, page := range append(pages, "../../../README.md", "../../../tools/chaos/DESIGN.md") {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile("(?m)(?:^|`)(scripts/[a-z]+)([^`#\n]*)").FindAllStringSubmatch(string(text), -1) {
			scripts++
			if _, err := exec.LookPath("../../../" + m[1]); err != nil {
				t.Errorf("%s: %v", page, err)
			}
			if m[1] == "scripts/test" && !strings.Contains(string(help), "\n  "+strings.TrimSpace(m[1]+m[2])+" ") {
				t.Errorf("%s shows %s%s, which its help does not know", page, m[1], m[2])
			}
		}
		for _, m := range regexp.MustCompile("(?m)(?:^|`)go test -C ([a-z/]+)(?: -run ([A-Za-z]+) ([a-z./]+))?").FindAllStringSubmatch(string(text), -1) {
			tests++
			declared := "\nfunc Test"
			if m[2] != "" {
				declared = "\nfunc " + m[2] + "("
			}
			files, _ := filepath.Glob(filepath.Join("../../..", m[1], m[3], "*_test.go"))
			if !slices.ContainsFunc(files, func(name string) bool {
				source, err := os.ReadFile(name)
				return err == nil && strings.Contains(string(source), declared)
			}) {
				t.Errorf("%s shows %q, and there is no such test", page, m[0])
			}
		}
	}
	if scripts == 0 || tests == 0 {
		t.Errorf("%d scripts and %d tests are shown", scripts, tests)
	}
}
