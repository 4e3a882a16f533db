package layout

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/onced/onced/"

// belowGateway is what every package in gateway/ may import from outside that directory. Of api, that is only api/respond.
const belowGateway = " api/respond cluster cluster/status fsm internal"

// mayImport has a row for each layer, with the other layers that it may import. Imports point one way:
//
//	cmd → gateway → api → cluster → fsm → internal
//
// A package belongs to the nearest directory that has a row: cluster/state belongs to cluster, and cluster/rpc is a
// layer of its own. A row may also name one package of a layer. "internal" stands for all of its packages but
// internal/tests, which every test may import.
var mayImport = map[string]struct{ code, tests string }{
	"cmd/onced":                   {code: "cmd/onced/internal/ctl cmd/onced/internal/console gateway gateway/config gateway/remote api api/respond cluster cluster/status fsm internal", tests: "gateway/identity"},
	"cmd/onced/internal/ctl":      {code: "cmd/onced/internal/importer cmd/onced/internal/console gateway gateway/settlecheck api api/respond cluster cluster/status fsm client internal"},
	"cmd/onced/internal/importer": {code: "client internal", tests: "api api/respond cluster"},
	"cmd/onced/internal/console":  {},

	"gateway":             {code: "gateway/caller gateway/upstream gateway/identity gateway/config" + belowGateway, tests: "api"},
	"gateway/caller":      {code: "gateway/upstream gateway/identity gateway/config" + belowGateway},
	"gateway/upstream":    {code: "gateway/config" + belowGateway},
	"gateway/identity":    {code: "gateway/config fsm internal"},
	"gateway/config":      {code: "fsm internal"},
	"gateway/remote":      {code: belowGateway, tests: "api gateway"},
	"gateway/settlecheck": {code: "fsm internal"},

	"api":            {code: "api/respond cluster cluster/status fsm internal"},
	"api/respond":    {code: "cluster cluster/status fsm internal"},
	"cluster":        {code: "cluster/clock cluster/rpc cluster/status fsm internal"},
	"cluster/clock":  {},
	"cluster/rpc":    {code: "cluster/raftfix fsm internal/frames"},
	"cluster/status": {code: "fsm internal/shell"},
	"fsm":            {code: "internal/limits internal/yield"},

	// Users' programs link all that client imports.
	"client":   {code: "internal/dnscache internal/holder internal/input internal/limits internal/protocol", tests: "api api/respond cluster internal"},
	"clients":  {code: "client internal"},
	"examples": {code: "client", tests: "gateway/settlecheck"},
	"tools":    {code: "gateway gateway/config gateway/remote api api/respond cluster cluster/status fsm client internal internal/tests"},

	"internal/cert":        {code: "internal/durable internal/input internal/loglimit internal/shell"},
	"internal/configcheck": {},
	"internal/dnscache":    {},
	"internal/durable":     {},
	"internal/frames":      {},
	"internal/holder":      {code: "internal/protocol"},
	"internal/httppool":    {code: "internal/dnscache"},
	"internal/httpserver":  {code: "internal/cert internal/loglimit internal/protocol internal/shed internal/yield", tests: "internal/jsonbody"},
	"internal/input":       {},
	"internal/jsonbody":    {code: "internal/yield", tests: "internal/protocol"},
	"internal/limits":      {},
	"internal/link":        {code: "internal/frames internal/protocol"},
	"internal/logging":     {tests: "fsm"},
	"internal/loglimit":    {},
	"internal/protocol":    {code: "internal/limits"},
	"internal/shed":        {code: "internal/protocol"},
	"internal/shell":       {},
	"internal/timers":      {},
	"internal/yield":       {},
	"internal/tests":       {code: "api api/respond cluster cluster/status fsm internal", tests: "client"}, // it starts nodes
}

// layerOf returns the layer of a directory, or "." if it has none.
func layerOf(dir string) string {
	for ; dir != "."; dir = path.Dir(dir) {
		if _, ok := mayImport[dir]; ok {
			break
		}
	}
	return dir
}

func TestImportsGoOneWay(t *testing.T) {
	for name, file := range sources(t, ".", parser.ImportsOnly) {
		from := layerOf(path.Dir(name))
		if from == "." {
			t.Errorf("%s belongs to no layer: add a row to mayImport", name)
			continue
		}
		allowed := from + " " + mayImport[from].code
		if strings.HasSuffix(name, "_test.go") {
			allowed += " internal/tests " + mayImport[from].tests
		}
		for _, spec := range file.Imports {
			if to, ours := strings.CutPrefix(pathOf(spec), module); ours && !allows(allowed, to) {
				t.Errorf("%s imports %s, which the layer %s may not", name, to, from)
			} else if to == "cluster" && strings.HasPrefix(path.Dir(name), "cluster/") {
				t.Errorf("%s imports cluster, which none of its subpackages may", name)
			}
		}
	}
}

// allows reports whether a row of mayImport admits a package.
func allows(row, dir string) bool {
	layer := layerOf(dir)
	return lists(row, dir) || lists(row, layer) || lists(row, "internal") && path.Dir(layer) == "internal" && layer != "internal/tests"
}

// A name that matches nothing allows or forbids nothing, so a move would switch its rule off unnoticed.
func TestImportsAndPurityNamePackagesThatExist(t *testing.T) {
	dirs, imported := map[string]bool{}, map[string]bool{}
	for name, file := range sources(t, ".", parser.ImportsOnly) {
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			dirs[dir] = true
		}
		for _, spec := range file.Imports {
			imported[strings.TrimPrefix(pathOf(spec), module)] = true
		}
	}
	for layer, row := range mayImport {
		for name := range strings.FieldsSeq(layer + " " + row.code + " " + row.tests) {
			if !dirs[name] {
				t.Errorf("the row %s of mayImport names %s, which has no package", layer, name)
			}
		}
	}
	for dir, forbidden := range mustNotUse {
		for name := range strings.FieldsSeq(forbidden) {
			// math/rand is the one package that is forbidden although nothing imports it.
			if isSelector := strings.Contains(path.Base(name), "."); !isSelector && !imported[name] && name != "math/rand" {
				t.Errorf("the row %s of mustNotUse names %s, which is no package", dir, name)
			}
		}
	}
}

func pathOf(spec *ast.ImportSpec) string { return strings.Trim(spec.Path.Value, `"`) }

func lists(words, word string) bool { return slices.Contains(strings.Fields(words), word) }

// sources parses the Go files in and below a directory of the repository, whatever their module and build tags.
func sources(t *testing.T, dir string, mode parser.Mode) map[string]*ast.File {
	t.Helper()
	const root = "../../.."
	files := map[string]*ast.File{}
	err := fs.WalkDir(os.DirFS(root), dir, func(name string, entry fs.DirEntry, err error) error {
		switch base := path.Base(name); {
		case err != nil:
		case entry.IsDir() && name != "." && (base[0] == '.' || lists("testdata node_modules dist doc", base)):
			return fs.SkipDir
		case path.Ext(name) == ".go":
			files[name], err = parser.ParseFile(token.NewFileSet(), path.Join(root, name), nil, mode)
		}
		return err
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("%d Go files in %s: %v", len(files), dir, err)
	}
	return files
}
