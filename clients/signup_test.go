package clients

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

// testSignUps kills the leader while users sign up and leave at a service in each language. No request
// may fail or get a stale response, and no user may be left over.
func testSignUps(t *testing.T, languages []language) {
	nodes := process.StartCluster(t, 3, "--unique", "lower(trim(email))")
	onced, err := client.New(client.Config{Nodes: nodes.URLs()})
	if err != nil {
		t.Fatal(err)
	}
	inGo := httptest.NewServer(signUpService(onced))
	defer inGo.Close()
	services := []string{inGo.URL}
	for _, l := range languages {
		services = append(services, startSignUpService(t, l, nodes))
	}

	leader := leaderOf(t, nodes)
	var begun, chains sync.WaitGroup
	var killed atomic.Bool
	for chain := range 3 * len(services) {
		begun.Add(1)
		chains.Go(func() {
			for n, afterKill := 0, 0; afterKill < 3; n++ {
				if killed.Load() {
					afterKill++
				}
				err := signUpAndLeave(services[chain%len(services)], services[(chain+1)%len(services)], fmt.Sprintf("user+%d-%d@example.com", chain, n))
				if n == 0 {
					begun.Done()
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	begun.Wait()
	leader.Kill()
	killed.Store(true)
	chains.Wait()
	for user, err := range onced.Resources(t.Context()) {
		t.Errorf("left over: %s, %v", user.Data, err)
	}
}

// signUpAndLeave writes at one service, and checks each write at another, in another spelling.
func signUpAndLeave(service, other, email string) error {
	var id string
	service, other = service+"/"+email, other+"/"+strings.ToUpper(email)+"%20"
	for i, step := range []struct {
		method, at string
		want       int
	}{{"PUT", service, 200}, {"GET", other, 200}, {"PUT", other, 409}, {"DELETE", service, 200}, {"GET", other, 404}} {
		r, err := http.NewRequest(step.method, step.at, nil)
		if err != nil {
			return err
		}
		resp, err := (&http.Client{Timeout: patience}).Do(r)
		if err != nil {
			return err
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if i == 0 {
			id = string(body)
		}
		if err != nil || resp.StatusCode != step.want || id == "" || step.want != 404 && string(body) != id {
			return fmt.Errorf("%s %s: got %d %q (%v), want %d for the user %q", r.Method, r.URL, resp.StatusCode, body, err, step.want, id)
		}
	}
	return nil
}

// signUpService is testdata/signup.py in Go.
func signUpService(onced *client.Client) http.HandlerFunc {
	serve := func(r *http.Request, email string) (id string, _ error) {
		if r.Method == http.MethodPut {
			user, err := onced.CreateResource(r.Context(), map[string]string{"email": email}, client.CreateOptions{})
			if err != nil {
				return "", err
			}
			return user.ID, nil
		}
		user, err := onced.FindResource(r.Context(), "lower(trim(email))", email)
		if err != nil {
			return "", err
		}
		if r.Method == http.MethodDelete {
			err = onced.DeleteResource(r.Context(), user.ID)
		}
		return user.ID, err
	}
	return func(w http.ResponseWriter, r *http.Request) {
		id, err := serve(r, r.URL.Path[1:])
		switch e, _ := errors.AsType[*client.Error](err); {
		case err == nil:
			fmt.Fprint(w, id)
		case errors.Is(err, client.ErrDuplicateResource):
			w.WriteHeader(http.StatusConflict)
			fmt.Fprint(w, e.ResourceID)
		case errors.Is(err, client.ErrNotFound):
			w.WriteHeader(http.StatusNotFound)
		default:
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}
}

func startSignUpService(t *testing.T, l language, nodes process.Cluster) (url string) {
	program, addr := "signup"+filepath.Ext(l.command[1]), loopback.FreeFor(t, 1)[0]
	_, port, _ := net.SplitHostPort(addr)
	cmd := exec.Command(l.command[0], append([]string{program, port}, nodes.URLs()...)...)
	cmd.Dir, cmd.Env = l.dir, append(os.Environ(), l.env...)
	var service process.Process
	service.EndWith(t, program)
	if err := errors.Join(place(l.dir, program, l.dir), service.Start(cmd), process.AwaitListening(addr)); err != nil {
		t.Fatal(err)
	}
	return "http://" + addr
}
