//go:build linux

// Package packaging tests the Dockerfile and compose.yaml without a container engine: their
// commands run as local processes.
package packaging

import (
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/needs"
	"github.com/onced/onced/internal/tests/process"
)

const root = "../.."

// service is a service of compose.yaml, as `docker-compose config` prints it.
type service struct {
	Command     []string
	Environment map[string]string
	Healthcheck struct{ Test []string }
	Volumes     []struct{ Source, Target string }
	Ports       []struct {
		HostIP    string `json:"host_ip"`
		Published string
		Target    int
	}
}

func TestTheComposeFileReplaysAResponseAfterANodeDies(t *testing.T) {
	if testing.Short() {
		t.Skip("needs docker-compose")
	}
	if _, err := exec.LookPath("docker-compose"); err != nil {
		needs.Unmet(t, "this test needs docker-compose, which scripts/test packaging installs")
	}
	var runs atomic.Int32
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "run ", runs.Add(1)) }))
	defer upstream.Close()
	c := containers{buildImage(t), readCompose(t, upstream.URL), t.TempDir(), fmt.Sprintf("127.%d.%d", 2+rand.IntN(250), rand.IntN(256))}

	running := map[string]*process.Process{}
	start := func(name string) {
		running[name] = &process.Process{}
		check(t, running[name].Start(c.command(name, c.services[name].Command)))
		running[name].EndWith(t, name)
	}
	nodes := []string{"n1", "n2", "n3"}
	for _, name := range nodes {
		start(name)
	}
	check(t, eventually.NoError(func() error { return run(c.command("bootstrap", c.services["bootstrap"].Command)) }))
	health := func(name string) error { return run(c.command(name, c.services[name].Healthcheck.Test[2:])) } // after "CMD onced"
	for _, name := range nodes {
		check(t, eventually.NoError(func() error { return health(name) }))
	}
	start("gateway")

	charge := func() error {
		url := fmt.Sprintf("http://%s:%d/charges", c.address("gateway"), c.services["gateway"].Ports[0].Target)
		req, err := http.NewRequestWithContext(t.Context(), "POST", url, nil)
		check(t, err)
		req.Header.Set("Idempotency-Key", "8e03978e-40d5-43e8-bc93-6894a57f9324")
		req.Header.Set("Authorization", "Bearer ann")
		res, err := (&http.Client{Timeout: time.Minute}).Do(req)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if body, err := io.ReadAll(res.Body); err != nil || string(body) != "run 1" {
			return fmt.Errorf("the response is %s %s (%v)", res.Status, body, err)
		}
		return nil
	}
	check(t, eventually.NoError(charge))
	created, _ := c.create(t, "127.0.0.1:8001")
	running["n1"].Kill()
	for _, published := range []string{"127.0.0.1:8002", "127.0.0.1:8003"} {
		if body, replayed := c.create(t, published); body != created || !replayed {
			t.Errorf("%s responds with %s, which is no replay of %s", published, body, created)
		}
	}
	check(t, eventually.NoError(charge))
	check(t, eventually.NoError(func() error { return health("n2") }))
	if health("n1") == nil {
		t.Error("the health check of the dead node succeeds")
	}
	for _, name := range nodes {
		if files, err := os.ReadDir(filepath.Join(c.volumes, name)); len(files) == 0 {
			t.Errorf("the volume of %s is empty: %v", name, err)
		}
	}
}

// image is what the Dockerfile builds.
type image struct {
	binary   string
	cmd, env []string
}

// buildImage runs the Dockerfile's RUN in a directory with only the files that .dockerignore admits.
func buildImage(t *testing.T) image {
	t.Helper()
	dir := t.TempDir()
	for _, admitted := range regexp.MustCompile(`(?m)^!(.*)$`).FindAllStringSubmatch(read(t, ".dockerignore"), -1) {
		cp := exec.Command("cp", "-r", "--parents", admitted[1], dir)
		cp.Dir = root
		check(t, run(cp))
	}
	dockerfile := strings.ReplaceAll(read(t, "Dockerfile"), "\\\n", "")
	find := func(pattern string) string {
		found := regexp.MustCompile(`(?m)^` + pattern + `$`).FindStringSubmatch(dockerfile)
		if found == nil {
			t.Fatalf("the Dockerfile has no line %s", pattern)
		}
		return found[1]
	}
	if version := find(`FROM .*golang:(\S+) AS build`); !strings.Contains(read(t, "go.mod"), "\ngo "+version+".") {
		t.Errorf("the Dockerfile uses Go %s, and go.mod another version", version)
	}
	build := exec.Command("sh", "-c", find(`RUN (?:--mount=\S+ +)*(.*)`))
	build.Dir = dir
	check(t, run(build))
	built := image{binary: filepath.Join(dir, find(`COPY --from=build /src/(\S+) /usr/bin/onced`)), env: strings.Fields(find(`ENV (.*)`))}
	check(t, json.Unmarshal([]byte(find(`CMD (.*)`)), &built.cmd))
	checkLicenses(t, built.binary, filepath.Join(dir, find(`COPY --from=build /src/(\S+) /`)))
	return built
}

// checkLicenses wants a license for each module that the binary names, among the other files of the image.
func checkLicenses(t *testing.T, binary, files string) {
	t.Helper()
	info, err := buildinfo.ReadFile(binary)
	check(t, err)
	text, err := os.ReadFile(filepath.Join(files, "usr/share/doc/onced/THIRD_PARTY_LICENSES"))
	check(t, err)
	for _, m := range info.Deps {
		if !strings.Contains(string(text), "= "+m.Path+"@"+m.Version+": ") {
			t.Errorf("the image has no license of %s", m.Path)
		}
	}
	for _, name := range []string{"usr/share/doc/onced/LICENSE", "etc/ssl/certs/ca-certificates.crt"} {
		if content, err := os.ReadFile(filepath.Join(files, name)); len(content) == 0 {
			t.Errorf("the image has no %s: %v", name, err)
		}
	}
}

func readCompose(t *testing.T, upstream string) map[string]service {
	t.Helper()
	home := t.TempDir()
	cmd := exec.Command("docker-compose", "--file", root+"/compose.yaml", "config", "--format", "json")
	cmd.Env, cmd.Stderr = []string{"HOME=" + home, "DOCKER_HOST=unix://" + home + "/none", "ONCED_UPSTREAM=" + upstream}, os.Stderr
	out, err := cmd.Output()
	check(t, err)
	var project struct{ Services map[string]service }
	check(t, json.Unmarshal(out, &project))
	return project.Services
}

// containers gives each service a loopback address, and each volume a directory. With the network
// 127.8.9, both ":8001" in n2 and everybody's "n2:8001" become "127.8.9.2:8001".
type containers struct {
	image
	services         map[string]service
	volumes, network string
}

func (c containers) address(name string) string {
	return c.network + "." + map[string]string{"n1": "1", "n2": "2", "n3": "3", "gateway": "4", "bootstrap": "5"}[name]
}

// behind returns the address to which an engine would forward a published one.
func (c containers) behind(t *testing.T, published string) string {
	t.Helper()
	for name, s := range c.services {
		for _, port := range s.Ports {
			if port.HostIP+":"+port.Published == published {
				return fmt.Sprintf("%s:%d", c.address(name), port.Target)
			}
		}
	}
	t.Fatalf("no service is published at %s", published)
	return ""
}

// create sends one order to a published address, until it gets 201.
func (c containers) create(t *testing.T, published string) (body string, replayed bool) {
	t.Helper()
	check(t, eventually.NoError(func() error {
		order := strings.NewReader(`{"idempotencyKey":"order-1","data":{"item":"book"}}`)
		req, err := http.NewRequestWithContext(t.Context(), "POST", "http://"+c.behind(t, published)+"/create", order)
		check(t, err)
		req.Host = published
		res, err := (&http.Client{Timeout: time.Minute}).Do(req)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		content, err := io.ReadAll(res.Body)
		body, replayed = string(content), res.Header.Get("Idempotent-Replayed") == "true"
		if res.StatusCode != http.StatusCreated {
			return fmt.Errorf("the response is %s %s", res.Status, body)
		}
		return err
	}))
	return body, replayed
}

// command returns a command of onced in a service's container. Without args it is the image's.
func (c containers) command(name string, args []string) *exec.Cmd {
	if args == nil {
		args = c.cmd
	}
	cmd := exec.Command(c.binary, args...)
	cmd.Env = append(cmd.Env, c.env...)
	for variable, value := range c.services[name].Environment {
		cmd.Env = append(cmd.Env, variable+"="+value)
	}
	local := []string{"=:", "=" + c.address(name) + ":"}
	for other := range c.services {
		local = append(local, other+":", c.address(other)+":")
	}
	data := filepath.Join(c.volumes, "container-"+name) // without a volume
	for _, volume := range c.services[name].Volumes {
		local = append(local, "="+volume.Target, "="+filepath.Join(c.volumes, volume.Source))
	}
	replacer := strings.NewReplacer(append(local, "=/data", "="+data)...)
	for i := range cmd.Env {
		cmd.Env[i] = replacer.Replace(cmd.Env[i])
	}
	return cmd
}

func run(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return nil
}

func read(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(root, name))
	check(t, err)
	return string(content)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
