package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

var program = process.Program("signup", "build", ".", "./examples/signup")

var uniqueFields = []string{"--unique", emailField, "--unique", "worker"}

func run(t *testing.T, cluster process.Cluster, flags ...string) *process.Process {
	t.Helper()
	binary, err := program()
	must(t, err)
	instance := new(process.Process)
	instance.EndWith(t, "signup "+flags[0])
	must(t, instance.Start(exec.Command(binary, append(flags, "--nodes", strings.Join(cluster.URLs(), ","))...)))
	return instance
}

// serve starts an instance, and returns its address once it listens.
func serve(t *testing.T, cluster process.Cluster) string {
	t.Helper()
	addr := loopback.FreeFor(t, 1)[0]
	run(t, cluster, "--listen", addr)
	must(t, process.AwaitListening(addr))
	return addr
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// post returns the status and the body of the response, such as "201 0198c5f2-…", or else the error.
// The password goes into the JSON without escaping.
func post(addr, path, key, email, password string) string {
	r, err := http.NewRequest(http.MethodPost, "http://"+addr+path, strings.NewReader(fmt.Sprintf(`{"email":%q,"password":"%s"}`, email, password)))
	if err != nil {
		return err.Error()
	}
	r.Header.Set("Idempotency-Key", key)
	resp, err := (&http.Client{Timeout: eventually.Timeout}).Do(r)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(resp.StatusCode, " ", strings.TrimSpace(string(body)))
}

func TestEachSignUpHappensOnceThoughTheLeaderDies(t *testing.T) {
	cluster := process.StartCluster(t, 3, uniqueFields...)
	first, second := serve(t, cluster), serve(t, cluster)

	// Each user signs up at both instances at once. The leader dies while the third does.
	const users = 5
	email := func(i int) string { return fmt.Sprintf("user%d@example.com", i) }
	var responses, ids []string
	for i := range users {
		var atFirst, atSecond string
		var both sync.WaitGroup
		both.Go(func() { atFirst = post(first, "/signup", fmt.Sprint(i), email(i), "secret") })
		both.Go(func() { atSecond = post(second, "/signup", fmt.Sprint(i), email(i), "secret") })
		if i == 2 {
			cluster.KillLeader(t)
		}
		if both.Wait(); atFirst != atSecond || !strings.HasPrefix(atFirst, "201 ") {
			t.Fatalf("%s gets %q and %q", email(i), atFirst, atSecond)
		}
		responses, ids = append(responses, atFirst), append(ids, strings.TrimPrefix(atFirst, "201 "))
	}

	for _, c := range []struct{ path, key, email, password, want string }{
		{"/signup", "0", email(0), "secret", responses[0]}, // the dead leader committed its original
		{"/signup", "0", email(0), "another", "422 "},
		{"/signup", "0", "other@example.com", "secret", "422 "},
		{"/signup", "new", strings.ToUpper(email(0)) + " ", "secret", "409 "},
		{"/signup", "", "other@example.com", "secret", "400 "},
		{"/signup", "two words", "other@example.com", "secret", "400 "},
		{"/signup", "newer", "Ann <other@example.com>", "secret", "400 "},
		{"/signup", "newer", "other@example.com", "\xe4\xf6\xfc", "400 "},
		{"/signup", "newer", "other@example.com", `\udce4`, "400 "},
		{"/login", "", " " + strings.ToUpper(email(0)), "secret", "200 " + ids[0]},
		{"/login", "", email(0), "another", "401 "},
		{"/login", "", "other@example.com", "secret", "401 "},
	} {
		if got := post(second, c.path, c.key, c.email, c.password); !strings.HasPrefix(got, c.want) {
			t.Errorf("%+v: got %q", c, got)
		}
	}

	serve(t, cluster) // an instance also starts while a node is down

	var stored []string
	for resource, err := range clientOf(t, cluster).Resources(t.Context()) {
		must(t, err)
		stored = append(stored, "201 "+resource.ID)
	}
	if !slices.Equal(stored, responses) {
		t.Errorf("the resources are %q, want %q", stored, responses)
	}

	worker := startWorker(t, cluster)
	awaitCursor(t, clientOf(t, cluster), ids[users-1])
	worker.hasSent(t, ids...)
}

func clientOf(t *testing.T, cluster process.Cluster) *client.Client {
	onced, err := client.New(client.Config{Nodes: cluster.URLs(), Timeout: eventually.Timeout})
	must(t, err)
	t.Cleanup(onced.CloseIdleConnections)
	return onced
}

func TestOnlyTheSlowHashDependsOnThePassword(t *testing.T) {
	onced := clientOf(t, process.StartCluster(t, 1))
	var fingerprints []string
	for i, password := range []string{"secret", "another"} {
		_, err := createUser(t.Context(), onced, fmt.Sprint(i), credentials{"ann@example.com", password})
		must(t, err)
		record, err := onced.Get(t.Context(), fmt.Sprint(i), client.Linearizable)
		must(t, err)
		if body := string(record.Response.Body); !strings.Contains(body, `"rounds":600000`) || strings.Contains(body, password) {
			t.Errorf("the user is %s", body)
		}
		fingerprints = append(fingerprints, record.Fingerprint)
	}
	if fingerprints[0] != fingerprints[1] {
		t.Errorf("the fingerprints differ with the password: %q", fingerprints)
	}
}

func TestEarlierUsersCanRetryAndLogIn(t *testing.T) {
	cluster := process.StartCluster(t, 1, uniqueFields...)
	addr := serve(t, cluster)
	for email, fields := range map[string]string{ // the hashes of "secret" are from Python's hashlib
		"of-0.11.0@example.com":    `"hash":"m/4sYhklk+L+0qx3RlbYjEorbC+HcaIdf/uqrJZxiRQ="`,
		"fewer-rounds@example.com": `"hash":"+5EucsYy3A/gKGtdcsiRzirfY23omTck3JXfsWbn+xs=","rounds":1000`,
	} {
		data := json.RawMessage(fmt.Sprintf(`{"email":%q,"salt":"ABCDEFGHIJKLMNOPQRSTUVWXYZ",%s}`, email, fields))
		stored, err := clientOf(t, cluster).CreateResource(t.Context(), data, client.CreateOptions{Key: "signup:" + email, Fingerprint: "an HMAC"})
		must(t, err)
		for _, c := range []struct{ path, password, want string }{
			{"/login", "secret", "200 " + stored.ID},
			{"/signup", "secret", "201 " + stored.ID},
			{"/signup", "another", "422 "},
		} {
			if got := post(addr, c.path, email, email, c.password); !strings.HasPrefix(got, c.want) {
				t.Errorf("%s, %+v: got %q", email, c, got)
			}
		}
	}
}

func TestItDoesNotStartWithoutTheUniqueField(t *testing.T) {
	instance := run(t, process.StartCluster(t, 1, "--unique", "email"), "--listen", "127.0.0.1:0")
	if status, err := instance.Wait(); status != 1 || !strings.Contains(instance.Log.String(), "up --unique '"+emailField) {
		t.Errorf("the exit status is %d, %v", status, err)
	}
}

func TestAnAddressStaysUniqueAtANodeWithoutTheFlag(t *testing.T) {
	cluster := process.StartCluster(t, 1, uniqueFields...)
	_, err := clientOf(t, cluster).CreateResource(t.Context(), user{Email: "ann@example.com"}, client.CreateOptions{})
	must(t, err)
	cluster[0].Kill()
	binary, err := process.Onced()
	must(t, err)
	must(t, errors.Join(cluster[0].Serve(binary, "--peers", cluster.Peers()), cluster[0].AwaitReady()))
	addr := serve(t, cluster)
	if got := post(addr, "/signup", "k", "ann@example.com", "secret"); !strings.HasPrefix(got, "409 ") {
		t.Errorf("got %q", got)
	}
}
