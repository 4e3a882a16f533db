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

// belowGateway is what every package in gateway/ may import from outside that directory.
const belowGateway = " internal/loglimit api/respond internal/httpserver internal/jsonbody cluster cluster/status fsm internal/cert internal/protocol internal/holder internal/httppool internal/configcheck internal/dnscache internal/input internal/link"

// mayImport has a row for each layer, with the other layers that it may import. A package belongs to the
// nearest directory that has a row: cluster/state belongs to cluster, and internal/durable is a layer of its own.
// A row may also name one package of a layer. Every test may also import internal/tests.
var mayImport = map[string]struct{ code, tests string }{
	"cmd/onced": {code: "internal/loglimit cmd/onced/internal/ctl cmd/onced/internal/console api gateway gateway/config gateway/remote api/respond internal/httpserver internal/jsonbody cluster cluster/status fsm internal/cert " +
		"internal/configcheck internal/holder internal/input internal/link internal/logging internal/protocol internal/timers", tests: "gateway/identity internal/shed"},
	"cmd/onced/internal/ctl": {code: "cmd/onced/internal/importer cmd/onced/internal/console api gateway api/respond internal/httpserver internal/jsonbody cluster cluster/status internal/durable fsm internal/cert client " +
		"internal/holder internal/input internal/protocol gateway/settlecheck"},
	"cmd/onced/internal/importer": {code: "client api/respond internal/httpserver internal/jsonbody internal/jsonbody internal/link internal/protocol", tests: "api cluster"},
	"cmd/onced/internal/console":  {},

	"api":                 {code: "internal/loglimit api/respond internal/httpserver internal/jsonbody cluster cluster/status fsm internal/cert internal/jsonbody internal/protocol internal/link internal/shed"},
	"api/respond":         {code: "cluster fsm internal/jsonbody internal/protocol internal/shed"},
	"internal/httpserver": {code: "internal/cert internal/loglimit internal/protocol internal/shed internal/yield", tests: "internal/jsonbody"},
	"cluster":             {code: "internal/loglimit fsm internal/cert cluster/clock internal/durable cluster/rpc cluster/status internal/configcheck internal/dnscache internal/frames internal/jsonbody internal/shed"},
	"cluster/clock":       {},
	"internal/durable":    {},
	"cluster/rpc":         {code: "cluster/raftfix fsm internal/frames"},
	"cluster/status":      {code: "fsm"},
	"internal/cert":       {code: "internal/durable internal/input"},
	"fsm":                 {code: "internal/yield"},

	"gateway":          {code: "gateway/caller gateway/upstream gateway/identity gateway/config" + belowGateway, tests: "api internal/shed"},
	"gateway/caller":   {code: "gateway/upstream gateway/identity gateway/config" + belowGateway},
	"gateway/upstream": {code: "gateway/config" + belowGateway},
	"gateway/identity": {code: "gateway/config internal/jsonbody" + belowGateway},
	"gateway/config":   {code: belowGateway},
	"gateway/remote":   {code: belowGateway, tests: "api gateway"},

	"client":   {code: "internal/protocol internal/holder internal/dnscache internal/input internal/link", tests: "api api/respond internal/httpserver internal/jsonbody cluster"},
	"clients":  {code: "client api/respond internal/httpserver internal/jsonbody internal/protocol"},
	"examples": {code: "client", tests: "gateway/settlecheck"},
	"tools":    {code: "api gateway gateway/config gateway/remote api/respond internal/httpserver internal/jsonbody cluster cluster/status fsm internal/cert client internal/jsonbody internal/protocol internal/timers internal/tests"},

	"internal/configcheck": {},
	"internal/holder":      {code: "internal/protocol"},
	"internal/frames":      {},
	"internal/dnscache":    {},
	"internal/input":       {},
	"internal/jsonbody":    {code: "internal/yield", tests: "internal/protocol"},
	"internal/link":        {code: "internal/frames internal/protocol"},
	"internal/loglimit":    {},
	"internal/logging":     {tests: "fsm"},
	"internal/httppool":    {code: "internal/dnscache"},
	"internal/protocol":    {},
	"gateway/settlecheck":  {code: "api/respond internal/httpserver internal/jsonbody fsm internal/holder internal/protocol"},
	"internal/shed":        {},
	"internal/timers":      {},
	"internal/yield":       {},
	"internal/tests":       {code: "api api/respond internal/httpserver internal/jsonbody cluster cluster/status fsm internal/link", tests: "internal/cert client internal/protocol internal/shed internal/timers"}, // it starts nodes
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
			if to, ours := strings.CutPrefix(pathOf(spec), module); ours && !lists(allowed, layerOf(to)) && !lists(allowed, to) {
				t.Errorf("%s imports %s, which the layer %s may not", name, to, from)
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
