package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"
	"go.yaml.in/yaml/v3"

	"github.com/onced/onced/internal/tests/markdown"
)

func TestTheDocumentsNameFlagsThatExist(t *testing.T) {
	parser, err := kong.New(&cli{}, append(valueMappers(), kong.PostBuild(completeFlags))...)
	if err != nil {
		t.Fatal(err)
	}
	exist := map[string]bool{"wipe": true, "secure": true, "balancer": true, "thorough": true, "orders": true, "for": true, "clients": true, "duration": true, "cacert": true, "data-binary": true, "data-urlencode": true, "retry": true, "retry-connrefused": true, "retry-all-errors": true, "retry-delay": true, "max-time": true, "fail": true, "build": true, "volumes": true, "rm": true, "all": true, "plot": true, "than": true, "no-build-isolation": true, "flags": true, "icsv": true, "ifs": true, "ojsonl": true, "no-auto-unflatten": true, "seq": true, "cascade": true, "ignore-not-found": true} // flags of our scripts, curl, docker, kubectl, pip, skopeo, Miller and jq
	var collect func(*kong.Node)
	collect = func(n *kong.Node) {
		for _, f := range n.Flags {
			exist[f.Name] = true
			if f.Tag.Negatable != "" {
				exist["no-"+f.Name] = true
			}
			for _, alias := range f.Aliases {
				exist[alias] = true
			}
		}
		for _, child := range n.Children {
			collect(child)
		}
	}
	collect(parser.Model.Node)
	pages := markdown.Pages(t, "../../docs")
	tools := []string{"../../docs/performance.md", "../../docs/retries.md", "../../docs/testing.md", "../../docs/kubernetes.md"} // show commands of other programs
	pages = slices.DeleteFunc(pages, func(page string) bool { return slices.Contains(tools, page) })
	for _, name := range append(pages, "../../README.md", "../../CHANGELOG.md") {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`[ \x60(]--([a-z][a-z-]+)`).FindAllSubmatch(text, -1) {
			if flag := string(m[1]); !exist[flag] && flag != "some-name" {
				t.Errorf("%s names --%s, which does not exist", name, flag)
			}
		}
	}
}

func TestTheSettingsForSystemdAreValid(t *testing.T) {
	for name, start := range map[string]string{"onced": "serve", "onced-gateway": "gateway"} {
		unit, err := os.ReadFile("../../deploy/systemd/" + name + ".service")
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{
			"ExecStart=/usr/local/bin/onced " + start + " --config /etc/" + name + ".yaml",
			fmt.Sprintf("RestartPreventExitStatus=%d", exitSettings),
		} {
			if !strings.Contains(string(unit), "\n"+want+"\n") {
				t.Errorf("%s.service does not have %q", name, want)
			}
		}
		var out strings.Builder
		if err := run(t.Context(), []string{"config", "check", "../../deploy/systemd/" + name + ".yaml"}, nil, &out, io.Discard); err != nil {
			t.Errorf("%v: %s", err, &out)
		}
		_, wait, _ := strings.Cut(string(unit), "\nTimeoutStopSec=")
		wait, _, _ = strings.Cut(wait, "\n")
		longest := byDefault(t).longestRequest() + maxDrainDelay + closeTimeout
		if d, err := time.ParseDuration(wait); err != nil || d < longest {
			t.Errorf("%s.service waits %s for a stop (%v), which may take %v", name, wait, err, longest)
		}
	}
}

// yamlOf returns the YAML blocks of a page.
func yamlOf(t *testing.T, page string) (blocks []string) {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?s)\n```yaml\n(.*?)```\n").FindAllStringSubmatch(string(text), -1) {
		blocks = append(blocks, block[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no YAML", page)
	}
	return blocks
}

func TestThePageOfRoutesShowsWhatIsInForce(t *testing.T) {
	const page = "../../docs/gateway/routes.md"
	file := writeFile(t, yamlOf(t, page)[0])
	var out strings.Builder
	if err := run(t.Context(), []string{"config", "gateway", "--config", file}, nil, &out, io.Discard); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(page)
	shown := regexp.MustCompile("(?s)```text\n(.*?)```").FindSubmatch(text)
	if shown == nil {
		t.Fatalf("%s shows no output (%v)", page, err)
	}
	words := func(s string) string { return strings.Join(strings.Fields(s), " ") }
	for line := range strings.Lines(strings.ReplaceAll(string(shown[1]), "gateway.yaml", file)) {
		if !strings.Contains(words(out.String()), words(line)) {
			t.Errorf("the output lacks %q:\n%s", line, &out)
		}
	}
}

// TestTheCommandsInSentencesExist parses commands within sentences, which may lack arguments.
func TestTheCommandsInSentencesExist(t *testing.T) {
	pages := markdown.Pages(t, "../../docs")
	fenced := regexp.MustCompile("(?ms)^ *```.*?^ *```\n")
	seen := map[string]bool{} // building a parser takes time
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile("`onced ([^`]+)`").FindAllSubmatch(fenced.ReplaceAll(text, nil), -1) {
			line := strings.Replace(string(m[1]), "COMMAND", "status", 1)
			if seen[line] {
				continue
			}
			seen[line] = true
			if _, err := parse(&cli{}, strings.Fields(line), io.Discard); err != nil && !strings.Contains(err.Error(), "expected ") && !strings.Contains(err.Error(), "missing flags: ") && !strings.Contains(err.Error(), "no such file") {
				t.Errorf("%s: onced %s: %v", page, line, err)
			}
		}
	}
	if len(seen) < 20 {
		t.Errorf("only %d commands were seen", len(seen))
	}
}

// setPod sets the variables of the first container in a manifest, as Kubernetes does for a pod.
func setPod(t *testing.T, manifest, kind, pod string) {
	t.Helper()
	text, err := os.ReadFile("../../deploy/kubernetes/" + manifest)
	if err != nil {
		t.Fatal(err)
	}
	var object struct {
		Kind string
		Spec struct {
			Template struct {
				Metadata struct{ Annotations map[string]string }
				Spec     struct {
					Containers []struct {
						Env []struct{ Name, Value string }
					}
				}
			}
		}
	}
	for in := yaml.NewDecoder(bytes.NewReader(text)); object.Kind != kind; {
		if err := in.Decode(&object); err != nil {
			t.Fatal(err)
		}
	}
	for _, v := range object.Spec.Template.Spec.Containers[0].Env {
		if v.Name == "ONCED_NODE_ID" {
			v.Value = pod
		}
		if v.Name == "ONCED_CONFIG" {
			v.Value = writeFile(t, object.Spec.Template.Metadata.Annotations["onced/config"])
		}
		t.Setenv(v.Name, strings.ReplaceAll(v.Value, "$(ONCED_NODE_ID)", pod))
	}
	t.Setenv("ONCED_DATA_DIR", "/data") // set by the image
}

func TestTheSettingsForKubernetesAreValid(t *testing.T) {
	for _, pod := range []string{"onced-0", "onced-2", "onced-4"} { // the last node is added later
		t.Run(pod, func(t *testing.T) {
			setPod(t, "onced.yaml", "StatefulSet", pod)
			c, err := parseServe(t, "")
			warnings, wrong := c.splitErrors(c.configErrors())
			if err != nil || wrong != nil || len(warnings) > 0 || c.RaftAdvertise != pod+".onced-peers:7001" {
				t.Errorf("%v, %v, %v; its address is %s", err, wrong, warnings, c.RaftAdvertise)
			}
		})
	}
	t.Run("beside a service", func(t *testing.T) {
		setPod(t, "sidecar.yaml", "Deployment", "")
		var line cli
		if _, err := parse(&line, []string{"gateway"}, io.Discard); err != nil {
			t.Fatal(err)
		}
		c := &line.Gateway
		if warnings, err := c.splitErrors(c.configErrors()); err != nil || len(warnings) > 0 || len(c.Nodes) != 3 {
			t.Errorf("%v, %v; its nodes are %v", err, warnings, c.Nodes)
		}
	})
}
