//go:build linux

package kubernetes

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	core "k8s.io/api/core/v1"
)

// kubelet runs the first container of each pod as a process of onced, and reports its status.
//
// Processes share their network and files, so names and paths are rewritten. With the network
// 127.8.9, the pod onced-1 has the address 127.8.9.11. Its ":8001" and everybody's
// "onced-1.onced-peers:8001" become "127.8.9.11:8001". Its /data becomes the directory of its claim.
type kubelet struct {
	*controlPlane
	onced   string // the program
	network string
	down    sync.Map // the names of pods whose process is killed, and not restarted
}

func startKubelet(t *testing.T, c *controlPlane, onced string) *kubelet {
	k := &kubelet{controlPlane: c, onced: onced, network: fmt.Sprintf("127.%d.%d", 2+rand.IntN(250), rand.IntN(256))}
	res, err := k.send(t.Context(), "GET", inNamespace+"/pods?watch=true&resourceVersion=0", nil) // 0: the cache need not ask etcd
	check(t, err)
	var running sync.WaitGroup
	running.Go(func() {
		defer res.Body.Close()
		stops := map[string]context.CancelFunc{} // by the id of a pod
		for events := json.NewDecoder(res.Body); ; {
			var event struct{ Object core.Pod }
			if err := events.Decode(&event); err != nil {
				if t.Context().Err() == nil {
					t.Errorf("watch the pods: %v", err)
				}
				return
			}
			pod, id := event.Object, string(event.Object.UID)
			if pod.Spec.NodeName != "" && stops[id] == nil {
				ctx, stop := context.WithCancel(t.Context())
				stops[id] = stop
				ip := k.rewrite(pod.Name + ".onced-peers")
				if !strings.HasPrefix(ip, k.network) {
					ip = fmt.Sprint(k.network, ".", 100+len(stops))
				}
				running.Go(func() {
					if err := k.runPod(ctx, pod, ip); err != nil {
						t.Errorf("%s: %v", pod.Name, err)
					}
				})
			}
			if pod.DeletionTimestamp != nil && stops[id] != nil {
				stops[id]()
			}
		}
	})
	t.Cleanup(func() {
		running.Wait()
		if logs, _ := filepath.Glob(k.dir + "/*.log"); t.Failed() {
			for _, log := range logs {
				text := read(t, log)
				t.Logf("%s ends with:\n%s", filepath.Base(log), text[max(0, len(text)-1500):])
			}
			k.logUnscheduled(t)
		}
	})
	return k
}

// rewrite replaces the names of nodes by their addresses.
func (k *kubelet) rewrite(text string) string {
	return regexp.MustCompile(`onced-(\d)\.onced-peers`).ReplaceAllString(text, k.network+".1$1")
}

// prelude begins a script. It makes `kubectl exec` and `kubectl attach` reach a pod's process, and
// shortens pauses. Both commands fail for a pod that does not run.
func (k *kubelet) prelude() string {
	return `kubectl() {
		case $1 in
		exec) bash "` + k.dir + `/$2.exec" "${@:5}" ;;
		attach) test -p "` + k.dir + `/$3.stdin" && cat >"` + k.dir + `/$3.stdin" ;;
		*) command kubectl "$@" ;;
		esac
	}
	sleep() { command sleep 0.1; }
	`
}

// runPod runs a pod until ctx ends, and then completes its deletion.
func (k *kubelet) runPod(ctx context.Context, pod core.Pod, ip string) error {
	container, files, path := pod.Spec.Containers[0], filepath.Join(k.dir, pod.Name), inNamespace+"/pods/"+pod.Name
	args, env, err := k.command(pod, ip)
	if err != nil {
		return err
	}
	log, err := os.OpenFile(files+".log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	report := func(phase core.PodPhase, ready bool) {
		condition := object{"type": "Ready", "status": map[bool]string{true: "True", false: "False"}[ready], "lastTransitionTime": time.Now().UTC().Format(time.RFC3339)}
		_ = k.call("PATCH", path+"/status", object{"status": object{"phase": phase, "podIP": ip, "conditions": []object{condition}}}, nil) // the pod may be gone
	}
	for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		if _, down := k.down.Load(pod.Name); down {
			continue
		}
		cmd := exec.CommandContext(ctx, k.onced, args...)
		cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = k.dir, env, log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
		cmd.WaitDelay = time.Duration(*pod.Spec.TerminationGracePeriodSeconds) * time.Second
		if container.Stdin {
			if cmd.Stdin, err = attachable(files + ".stdin"); err != nil {
				return err
			}
			cmd.WaitDelay = time.Second // nobody may ever attach
		}
		script := fmt.Sprintf(`exec env -i ONCED_ADDR=%s:8001 '%s' '%s' "$@"`, ip, strings.Join(env, "' '"), k.onced)
		if err := errors.Join(cmd.Start(), os.WriteFile(files+".exec", []byte(script), 0o600)); err != nil && ctx.Err() == nil {
			return err
		}
		failure := k.watch(cmd, pod, ip, report)
		_ = os.Remove(files + ".exec")
		if pod.Spec.RestartPolicy == core.RestartPolicyAlways {
			report(core.PodRunning, false)
			continue
		}
		report(map[bool]core.PodPhase{true: core.PodSucceeded, false: core.PodFailed}[failure == nil], false)
		<-ctx.Done()
	}
	_ = k.call("DELETE", path, object{"gracePeriodSeconds": 0, "preconditions": object{"uid": pod.UID}}, nil) // it may be gone
	return nil
}

// attachable makes a named pipe, and returns a reader for what its first writer writes.
func attachable(path string) (io.Reader, error) {
	r, w := io.Pipe()
	err := syscall.Mkfifo(path, 0o600)
	go func() {
		content, err := os.ReadFile(path)
		_, _ = w.Write(content) // it fails if the process has ended
		w.CloseWithError(err)
	}()
	return r, err
}

// watch reports the readiness of a process until it ends, and returns the result of Wait.
func (k *kubelet) watch(cmd *exec.Cmd, pod core.Pod, ip string, report func(core.PodPhase, bool)) error {
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	report(core.PodRunning, false)
	for startedAt, wasReady := time.Now(), false; ; {
		select {
		case err := <-ended:
			return err
		case <-time.After(100 * time.Millisecond):
		}
		if _, down := k.down.Load(pod.Name); down {
			_ = cmd.Process.Kill() // it may have ended
		}
		if ready := isReady(pod.Spec.Containers[0], ip, time.Since(startedAt)); ready != wasReady {
			report(core.PodRunning, ready)
			wasReady = ready
		}
	}
}

// prober does not verify certificates, like the probes of a kubelet.
var prober = &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}

func isReady(container core.Container, ip string, age time.Duration) bool {
	probe := container.ReadinessProbe
	if probe == nil {
		return true
	}
	for _, port := range container.Ports {
		if port.Name == probe.HTTPGet.Port.StrVal && age >= time.Duration(probe.InitialDelaySeconds)*time.Second {
			res, err := prober.Get(fmt.Sprintf("%s://%s:%d%s", probe.HTTPGet.Scheme, ip, port.ContainerPort, probe.HTTPGet.Path))
			return err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusOK
		}
	}
	return false
}

// command returns the arguments and variables of a pod's process.
func (k *kubelet) command(pod core.Pod, ip string) (args, env []string, err error) {
	container, mounts := pod.Spec.Containers[0], map[string]string{}
	for _, volume := range pod.Spec.Volumes {
		for _, mount := range container.VolumeMounts {
			if mount.Name == volume.Name && volume.Projected == nil { // onced needs no token of Kubernetes
				if mounts[mount.MountPath], err = k.mount(pod, volume); err != nil {
					return nil, nil, err
				}
			}
		}
	}
	local := func(value string) string {
		for path, dir := range mounts {
			if rest, ok := strings.CutPrefix(value, path); ok && (rest == "" || rest[0] == '/') {
				return dir + rest
			}
		}
		if strings.HasPrefix(value, ":") {
			return ip + value
		}
		return k.rewrite(strings.NewReplacer("$(ONCED_NODE_ID)", pod.Name, "//127.0.0.1:", "//"+k.network+".1:").Replace(value))
	}
	for _, v := range container.Env {
		if v.ValueFrom != nil && v.ValueFrom.FieldRef.FieldPath == "metadata.name" {
			v.Value = pod.Name
		}
		env = append(env, v.Name+"="+local(v.Value))
	}
	for _, arg := range container.Args {
		args = append(args, local(arg))
	}
	if args == nil {
		args = []string{"serve"} // the image's command
	}
	return args, env, nil
}

// mount returns a directory with the content of a volume.
func (k *kubelet) mount(pod core.Pod, volume core.Volume) (dir string, err error) {
	dir, files := filepath.Join(k.dir, string(pod.UID)+volume.Name), map[string][]byte{}
	switch {
	case volume.PersistentVolumeClaim != nil:
		dir, err = k.claimed(volume.PersistentVolumeClaim.ClaimName)
	case volume.Secret != nil:
		var secret core.Secret
		err = k.call("GET", inNamespace+"/secrets/"+volume.Secret.SecretName, nil, &secret)
		files = secret.Data
	case volume.DownwardAPI != nil:
		item := volume.DownwardAPI.Items[0]
		files[item.Path] = []byte(pod.Annotations[strings.Split(item.FieldRef.FieldPath, "'")[1]])
	}
	err = errors.Join(err, os.MkdirAll(dir, 0o700))
	for name, content := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o440))
	}
	return dir, err
}

// claimed returns the directory of a claim. A new claim with the same name has another.
func (k *kubelet) claimed(name string) (string, error) {
	var claim core.PersistentVolumeClaim
	err := k.call("GET", inNamespace+"/persistentvolumeclaims/"+name, nil, &claim)
	return filepath.Join(k.dir, string(claim.UID)), err
}
