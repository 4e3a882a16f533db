//go:build linux

// Package kubernetes tests the Helm chart, and the recipes of docs/kubernetes.md. Kubernetes' control
// plane is real, and listens on loopback. The kubelet is replaced, as it would need a container engine.
package kubernetes

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/needs"
	core "k8s.io/api/core/v1"
)

// controlPlane is etcd, the API server, the controllers and the scheduler.
type controlPlane struct {
	dir, url, token string
	client          *http.Client
}

// zones has the zone of each host. Spreading by host alone would mostly choose zone a.
var zones = []string{"a", "a", "a", "a", "a", "a", "b", "c"}

// needPrograms ends the test unless it may take its time, and the programs are installed.
func needPrograms(t *testing.T, names ...string) {
	t.Helper()
	if testing.Short() {
		t.Skip("needs Helm or Kubernetes")
	}
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			needs.Unmet(t, "this test needs %s, which scripts/test kubernetes installs", name)
		}
	}
}

func startControlPlane(t *testing.T) *controlPlane {
	t.Helper()
	addrs := loopback.FreeFor(t, 3)
	c := &controlPlane{dir: t.TempDir(), url: "https://" + addrs[0], token: rand.Text()}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	check(t, err)
	write(t, c.dir+"/accounts.key", string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})))
	write(t, c.dir+"/tokens", c.token+",admin,admin,system:masters\n")
	write(t, c.kubeconfig(), fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: test,
		clusters: [{name: test, cluster: {server: %q, certificate-authority: apiserver.crt}}],
		users: [{name: test, user: {token: %q}}], contexts: [{name: test, context: {cluster: test, user: test}}]}`, c.url, c.token))

	_, port, _ := net.SplitHostPort(addrs[0])
	c.start(t, "etcd", "--data-dir=etcd", "--listen-client-urls=http://"+addrs[1], "--advertise-client-urls=http://"+addrs[1],
		"--listen-peer-urls=http://"+addrs[2], "--heartbeat-interval=10", "--election-timeout=100")
	c.start(t, "kube-apiserver", "--etcd-servers=http://"+addrs[1], "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--secure-port="+port,
		"--endpoint-reconciler-type=none", "--cert-dir=.", "--token-auth-file=tokens", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.0.0.0/24",
		"--service-account-issuer=test", "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
		"--disable-admission-plugins=TaintNodesByCondition")
	eventually.True(t, "the API server", func() bool {
		certificate, _ := os.ReadFile(c.dir + "/apiserver.crt") // the API server writes it
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(certificate)
		c.client = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
		return c.call("GET", "/readyz", nil, nil) == nil && c.call("GET", "/api/v1/namespaces/default", nil, nil) == nil
	})
	// By default the scheduler spreads all pods a little, which could hide a fault of the chart.
	write(t, c.dir+"/scheduler.yaml", `--- {apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration,
		clientConnection: {kubeconfig: kubeconfig}, leaderElection: {leaderElect: false},
		profiles: [{pluginConfig: [{name: PodTopologySpread, args: {defaultingType: List}}]}]}`)
	// The scheduler may retry a pod just before its cache learns that the pod's claim is bound
	// (kubernetes/kubernetes#73216). In a quiet cluster the next try then comes after 5 minutes, when
	// helm has given up. With this flag it comes at the next flush of the queue, within about 30 s.
	c.start(t, "kube-scheduler", "--config=scheduler.yaml", "--secure-port=0", "--pod-max-in-unschedulable-pods-duration=1s")
	c.start(t, "kube-controller-manager", "--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false", "--kube-api-qps=500", "--kube-api-burst=500",
		"--controllers=statefulset,deployment,replicaset,job,disruption,serviceaccount,garbagecollector,persistentvolume-binder,pvc-protection")

	check(t, c.call("PATCH", "/api/v1/namespaces/default", object{"metadata": object{"labels": object{"pod-security.kubernetes.io/enforce": "restricted"}}}, nil))
	for i, zone := range zones {
		name, room := fmt.Sprint("host-", i), object{"cpu": "16", "memory": "64Gi", "pods": "100"}
		check(t, c.call("POST", "/api/v1/nodes", object{
			"metadata": object{"name": name, "labels": object{"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}},
			"status":   object{"capacity": room, "allocatable": room},
		}, nil))
	}
	check(t, c.call("POST", "/apis/storage.k8s.io/v1/storageclasses", object{
		"metadata":    object{"name": "standard", "annotations": object{"storageclass.kubernetes.io/is-default-class": "true"}},
		"provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": true,
	}, nil))
	for i := range 12 { // each is used once
		check(t, c.call("POST", "/api/v1/persistentvolumes", object{
			"metadata": object{"name": fmt.Sprint("volume-", i)},
			"spec":     object{"storageClassName": "standard", "capacity": object{"storage": "50Gi"}, "accessModes": []string{"ReadWriteOnce"}, "hostPath": object{"path": "/unused"}},
		}, nil))
	}
	eventually.True(t, "the controllers", func() bool { return c.call("GET", inNamespace+"/serviceaccounts/default", nil, nil) == nil })
	return c
}

func (c *controlPlane) kubeconfig() string { return c.dir + "/kubeconfig" }

// start runs a server until the test ends.
func (c *controlPlane) start(t *testing.T, program string, args ...string) {
	t.Helper()
	var log bytes.Buffer
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = c.dir, []string{"GOGC=400"}, &log, &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended
		if err := cmd.Wait(); cmd.ProcessState.Exited() {
			t.Errorf("%s has ended: %v\n%s", program, err, &log)
		}
	})
}

// logUnscheduled logs why pods have no host. Such a pod has no log of its own.
func (c *controlPlane) logUnscheduled(t *testing.T) {
	var pods core.PodList
	if err := c.call("GET", inNamespace+"/pods?fieldSelector=spec.nodeName%3D", nil, &pods); err != nil {
		t.Logf("list the pods: %v", err)
	}
	for _, pod := range pods.Items {
		t.Logf("%s is not scheduled: %+v", pod.Name, pod.Status.Conditions)
	}
}

type object = map[string]any

const inNamespace = "/api/v1/namespaces/default"

// send sends a request to the API server. A status other than 2xx is an error.
func (c *controlPlane) send(ctx context.Context, method, path string, body any) (*http.Response, error) {
	encoded, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, method, c.url+path, bytes.NewReader(encoded))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+c.token)
	if method == "PATCH" {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	res, err := c.client.Do(req)
	if err != nil || res.StatusCode < 300 {
		return res, err
	}
	defer res.Body.Close()
	response, _ := io.ReadAll(res.Body) // a part of it is enough
	return nil, fmt.Errorf("%s %s: %s %s", method, path, res.Status, response)
}

// call sends a request, and decodes the response into out, unless that is nil.
func (c *controlPlane) call(method, path string, body, out any) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	res, err := c.send(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	response, err := io.ReadAll(res.Body)
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(response, out)
}

// shell runs a script in dir. It inherits no variable but PATH, so helm and kubectl know no cluster
// except that of kubeconfig.
func shell(t *testing.T, dir, kubeconfig, script string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-eo", "pipefail", "-c", script)
	cmd.Dir, cmd.Env = dir, []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "HOME=" + dir, "KUBECONFIG=" + kubeconfig}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// workDir returns an empty directory in which deploy/ is that of the repository.
func workDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	deploy, err := filepath.Abs("../../deploy")
	check(t, err)
	check(t, os.Symlink(deploy, dir+"/deploy"))
	return dir
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	check(t, os.WriteFile(path, []byte(content), 0o600))
}

func read(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	check(t, err)
	return string(content)
}
