package main

import (
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/gateway/identity"
)

// exampleConfigurations returns each configuration of a gateway that we ship, by the file that has it:
// YAML files, YAML blocks and here-documents of pages, and gateway.config in Helm values, also in a comment.
func exampleConfigurations(t *testing.T) map[string][]string {
	all := map[string][]string{}
	block, comment := regexp.MustCompile("(?ms)^ *```yaml\n(.*?)^ *```$"), regexp.MustCompile(`(?m)# config: (.*)$`)
	hereDocument := regexp.MustCompile(`(?ms)\.yaml <<'END'\n(.*?)^END$`)
	visit := func(path string, entry fs.DirEntry, err error) error {
		if err == nil && (entry.Name() == "node_modules" || entry.Name() == "templates") {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".md") && !strings.HasSuffix(path, ".yaml") {
			return err
		}
		text, err := os.ReadFile(path)
		found := slices.Concat(block.FindAllSubmatch(text, -1), comment.FindAllSubmatch(text, -1), hereDocument.FindAllSubmatch(text, -1))
		if strings.HasSuffix(path, ".yaml") {
			found = append(found, [][]byte{nil, text})
		}
		for _, match := range found {
			var values struct {
				Routes   []any
				Upstream any
				Gateway  struct{ Config map[string]any }
			}
			err := yaml.Unmarshal(match[1], &values)
			if values.Gateway.Config["routes"] != nil {
				match[1], err = yaml.Marshal(values.Gateway.Config)
			} else if values.Routes == nil && values.Upstream == nil && (err == nil || !strings.Contains(string(match[1]), "routes:")) {
				continue
			}
			if err != nil {
				return err
			}
			all[path] = append(all[path], string(match[1]))
		}
		return err
	}
	for _, root := range []string{"README.md", "docs", "deploy", "examples"} {
		if err := filepath.WalkDir("../../"+root, visit); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

// TestEveryExampleConfigurationIsSafe: it has no error or warning, and on each route that takes keys,
// the retry of a client whose token was renewed finds its request.
func TestEveryExampleConfigurationIsSafe(t *testing.T) {
	all := exampleConfigurations(t)
	for _, file := range []string{"docs/kubernetes.md", "docs/gateway/README.md", "examples/ledger/README.md", "docs/gateway/routes.md", "deploy/helm/onced/values.yaml", "examples/payments/gateway.yaml"} {
		if all["../../"+file] == nil {
			t.Errorf("no configuration was found in %s", file)
		}
	}
	for file, examples := range all {
		for _, example := range examples {
			settings := map[string]any{"nodes": "127.0.0.1:8001", "service": "shop", "upstream": "http://127.0.0.1:9900"} // an excerpt may leave these out
			if err := yaml.Unmarshal([]byte(example), &settings); err != nil {
				t.Fatal(err)
			}
			text, _ := yaml.Marshal(settings)
			path := writeFile(t, string(text))
			var out strings.Builder
			if err := run(t.Context(), []string{"config", "check", path}, nil, &out, io.Discard); err != nil || strings.Contains(out.String(), ": warning: ") {
				t.Errorf("%s: %v in\n%s\n%s", file, err, example, &out)
				continue
			}
			parsed, _ := parseFileOnly("gateway", path)
			router := identity.NewRouter("shop", parsed.Gateway.gatewayRoutes(), parsed.Gateway.Default)
			for _, rt := range router.Routes[:len(router.Routes)-1] {
				isForAgents := rt.Errors == config.ACP || rt.Errors == config.UCP // their protocols define the scope
				if rt.Key != config.KeyOff && !isForAgents && !survivesRenewal(t, router, rt) {
					t.Errorf("%s: on the route %s, a retry with a renewed token runs again", file, rt.Path)
				}
			}
		}
	}
}

func survivesRenewal(t *testing.T, router *identity.Router, rt *identity.Route) bool {
	const key = "6f1c2a9e-77b0-4c3d-9a55-0d2b1e7c8f34"
	with := func(token string) identity.Identity {
		r := httptest.NewRequest(http.MethodPost, "/", nil)
		r.Header.Set("Authorization", "Bearer "+token)
		id, err := router.Identify(identity.Request{
			Route: rt, Exact: rt, Sent: r, Meant: r, Key: identity.Key{Stored: key, Sent: key}, CallerID: identity.CallerID("ann"),
		})
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	first, retry := with("first"), with("renewed")
	return first.Namespace == retry.Namespace || first.Subject != nil && string(first.Subject.Id) == string(retry.Subject.GetId())
}
