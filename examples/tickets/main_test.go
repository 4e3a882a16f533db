package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

var program = process.Program("tickets", "build", ".", "./examples/tickets")

// venue is a cluster with a shop, all in processes of their own.
type venue struct {
	*testing.T
	cluster process.Cluster
	onced   *client.Client
	shop    string // its holds outlast the test
	hasty   string // another instance, whose holds last 1 s
	mailbox string
}

func open(t *testing.T, nodes int) *venue {
	v := &venue{T: t, mailbox: filepath.Join(t.TempDir(), "mail.txt")}
	v.cluster = process.StartCluster(t, nodes, "--unique", emailField, "--unique", seatField, "--unique", holdField, "--unique", workerField)
	var err error
	v.onced, err = client.New(client.Config{Nodes: v.cluster.URLs(), Timeout: eventually.Timeout})
	v.must(err)
	t.Cleanup(v.onced.CloseIdleConnections)
	addrs := loopback.FreeFor(t, 2)
	v.shop, v.hasty = addrs[0], addrs[1]
	v.run("--listen", v.shop, "--hold", "1h")
	v.run("--listen", v.hasty, "--hold", "1s")
	v.must(errors.Join(process.AwaitListening(v.shop), process.AwaitListening(v.hasty)))
	return v
}

func (v *venue) must(err error) {
	v.Helper()
	if err != nil {
		v.Fatal(err)
	}
}

func (v *venue) run(flags ...string) *process.Process {
	v.Helper()
	binary, err := program()
	v.must(err)
	p := new(process.Process)
	p.EndWith(v, "tickets "+flags[0])
	v.must(p.Start(exec.Command(binary, append(flags, "--nodes", strings.Join(v.cluster.URLs(), ","), "--mailbox", v.mailbox)...)))
	return p
}

func (v *venue) startWorker(mailDelay string) *process.Process {
	return v.run("--worker", "--lease", "500ms", "--mail-delay", mailDelay)
}

// until waits for a condition. Meanwhile it restarts a worker that has exited, as a supervisor would.
func (v *venue) until(worker *process.Process, what string, ok func() bool) {
	v.Helper()
	eventually.True(v, what, func() bool {
		if !worker.Up() {
			v.must(worker.Restart())
		}
		return ok()
	})
}

// mails returns the order's id of each mail.
func (v *venue) mails() (ids []string) {
	text, _ := os.ReadFile(v.mailbox) // the worker creates it
	for line := range strings.Lines(string(text)) {
		ids = append(ids, strings.Fields(line)[0])
	}
	return ids
}

type response struct {
	client.Resource
	status int
	body   string
}

// send repeats a request until it gets another response than 503. Its status is 0 if it never does.
func (v *venue) send(addr, call, key string, in item) (r response) {
	method, path, _ := strings.Cut(call, " ")
	body, _ := json.Marshal(in)
	err := eventually.NoError(func() error {
		req, _ := http.NewRequestWithContext(v.Context(), method, "http://"+addr+path, strings.NewReader(string(body)))
		req.Header.Set("Idempotency-Key", key)
		resp, err := http.DefaultClient.Do(req)
		if errors.Is(err, context.Canceled) {
			return nil
		} else if err != nil {
			return err
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode == http.StatusServiceUnavailable {
			return fmt.Errorf("%s: %s, %v", resp.Status, text, err)
		}
		if r.status, r.body = resp.StatusCode, string(text); r.status == http.StatusCreated {
			return json.Unmarshal(text, &r.Resource)
		}
		return nil
	})
	if err != nil {
		return response{body: err.Error()}
	}
	return r
}

// gets sends a request to the shop, and checks the status.
func (v *venue) gets(status int, call, key string, in item) response {
	v.Helper()
	r := v.send(v.shop, call, key, in)
	if r.status != status {
		v.Fatalf("%s %+v: %d %s, want %d", call, in, r.status, r.body, status)
	}
	return r
}

func (v *venue) signUp(name string) string {
	v.Helper()
	return v.gets(201, "POST /users", name, item{Email: name + "@example.com"}).ID
}

// buy holds a free seat, and returns the id of its order.
func (v *venue) buy(user, seat string) string {
	v.Helper()
	hold := v.gets(201, "POST /holds", rand.Text(), item{User: user, Event: "gala", Seat: seat})
	return v.gets(201, "POST /orders", "", item{Hold: hold.ID}).ID
}

// race tries to buy a seat until it is sold, and returns the id of its own order, or "". A dawdler first takes a
// hold of 1 s, and orders at about its end.
func (v *venue) race(user, seat string, dawdles bool) (order string, _ error) {
	var wrong error
	err := eventually.NoError(func() error {
		addr := v.shop
		if dawdles {
			addr = v.hasty
		}
		r := v.send(addr, "POST /holds", rand.Text(), item{User: user, Event: "gala", Seat: seat})
		if r.status == http.StatusCreated {
			if dawdles {
				time.Sleep(time.Until(r.ExpiresAt) - 20*time.Millisecond + time.Duration(seat[len(seat)-1]-'1')*20*time.Millisecond)
			}
			r, dawdles = v.send(addr, "POST /orders", "", item{Hold: r.ID}), false
		}
		switch r.status {
		case http.StatusCreated:
			order = r.ID
		case http.StatusConflict, http.StatusGone:
			var holder item
			if found, err := v.onced.FindResourceByParts(v.Context(), seatField, "gala", seat); err != nil || json.Unmarshal(found.Data, &holder) != nil || holder.Type != "order" {
				return errors.Join(errors.New(seat+" is not sold"), err)
			}
		default:
			wrong = fmt.Errorf("%s: %d %s", seat, r.status, r.body)
		}
		return nil
	})
	return order, errors.Join(err, wrong)
}

func TestNoSeatIsSoldTwiceAndEachOrderGetsOneMail(t *testing.T) {
	v := open(t, 3)
	var buyers []string
	for i := range 6 {
		buyers = append(buyers, v.signUp(fmt.Sprint("buyer", i)))
	}
	worker := v.startWorker("20ms")

	var mu sync.Mutex
	var racers sync.WaitGroup
	t.Cleanup(racers.Wait)
	confirmed := map[string][]string{} // the orders that buyers got, by seat
	const rows, seatsInRow = "ABCD", 3
	for _, row := range rows {
		mailsBefore := len(v.mails())
		for n := range seatsInRow {
			seat := fmt.Sprintf("%c%d", row, n+1)
			for i, buyer := range buyers {
				racers.Go(func() {
					order, err := v.race(buyer, seat, i%2 == 0)
					if err != nil {
						t.Error(err)
					} else if order != "" {
						mu.Lock()
						defer mu.Unlock()
						confirmed[seat] = append(confirmed[seat], order)
					}
				})
			}
		}
		restartLeader := v.cluster.KillLeader(t)
		v.until(worker, "a mail", func() bool { return len(v.mails()) > mailsBefore })
		worker.Kill() // most likely before the provider's confirmation
		v.must(worker.Restart())
		restartLeader()
		racers.Wait()
	}

	var orders []string
	for resource, err := range v.onced.Resources(t.Context()) {
		var stored item
		if v.must(errors.Join(err, json.Unmarshal(resource.Data, &stored))); stored.Type == "order" {
			orders = append(orders, resource.ID)
			if !slices.Equal(confirmed[stored.Seat], []string{resource.ID}) {
				t.Errorf("%s has the order %s, and buyers got %q", stored.Seat, resource.ID, confirmed[stored.Seat])
			}
		}
	}
	if len(orders) != len(rows)*seatsInRow {
		t.Fatalf("there are %d orders", len(orders))
	}
	v.mailsAre(worker, append(orders, v.buy(buyers[0], "Z1"))...)
}

// mailsAre waits for the last of these mails, and checks that no others came before it.
func (v *venue) mailsAre(worker *process.Process, want ...string) {
	v.Helper()
	v.until(worker, "the last mail", func() bool { return slices.Contains(v.mails(), want[len(want)-1]) })
	if got := v.mails(); !slices.Equal(got, want) {
		v.Errorf("the mails are for %q, want %q", got, want)
	}
}

func TestAKillInTheMiddleOfAMailNeitherRepeatsNorLosesIt(t *testing.T) {
	v := open(t, 1)
	ann := v.signUp("ann")
	sent, unsent := v.buy(ann, "A1"), v.buy(ann, "A2")
	_, err := v.onced.Claim(t.Context(), "mail:"+unsent, client.ClaimOptions{Lease: 100 * time.Millisecond}) // as a worker that dies before it sends
	v.must(err)

	first := v.startWorker("1h")
	v.mailsAre(first, sent)
	second := v.startWorker("0")
	if status, err := second.Wait(); status != 1 || !strings.Contains(second.Log.String(), "stop the other worker") {
		t.Errorf("beside another worker, the exit status is %d, %v", status, err)
	}
	first.Kill()
	v.mailsAre(second, sent, unsent)
}

func TestAnExpiredHoldFreesItsSeat(t *testing.T) {
	v := open(t, 1)
	ann, bob := v.signUp("ann"), v.signUp("bob")
	expired := v.send(v.hasty, "POST /holds", "k", item{User: ann, Event: "gala", Seat: "A7"})
	if expired.ExpiresAt.IsZero() {
		t.Fatalf("the hold is %s", expired.body)
	}
	order, err := v.race(bob, "A7", false)
	if v.must(err); order == "" {
		t.Error("the rival has no order")
	}
	v.gets(410, "POST /orders", "", item{Hold: expired.ID})
}

func TestRetriesAndRefusals(t *testing.T) {
	v := open(t, 1)
	ann := v.signUp("ann")
	seat := item{User: ann, Event: "gala", Seat: "A7"}
	hold := v.gets(201, "POST /holds", "k", seat)
	order := v.gets(201, "POST /orders", "", item{Hold: hold.ID})
	if v.signUp("ann") != ann || v.gets(201, "POST /holds", "k", seat).body != hold.body || v.gets(201, "POST /orders", "", item{Hold: hold.ID}).body != order.body {
		t.Error("a retry gets another response")
	}
	v.gets(201, "POST /holds", "other", item{User: ann, Event: "matinee", Seat: "A7"})

	v.gets(409, "POST /users", "new", item{Email: "Ann@example.com "})
	v.gets(422, "POST /users", "ann", item{Email: "bob@example.com"})
	v.gets(400, "POST /users", "", item{Email: "bob@example.com"})
	v.gets(400, "POST /users", "newer", item{Email: "bob"})
	v.gets(409, "POST /holds", "new", seat)
	v.gets(400, "POST /holds", "newer", item{User: ann, Event: "gala", Seat: "A07"})
	v.gets(404, "POST /holds", "newer", item{User: "nobody", Event: "gala", Seat: "A8"})
	v.gets(400, "POST /orders", "", item{})
	v.gets(400, "POST /orders", "", item{Hold: order.ID})
	v.gets(400, "DELETE /users/"+order.ID, "", item{})
}

func TestAnErasedUserLeavesNoAddressAndGetsNoMail(t *testing.T) {
	v := open(t, 1)
	ann, bob := v.signUp("ann"), v.signUp("bob")
	v.buy(ann, "A1")
	for range 2 {
		v.gets(204, "DELETE /users/"+ann, "", item{})
	}
	v.gets(410, "POST /users", "ann", item{Email: "ann@example.com"})
	v.gets(409, "POST /holds", "k", item{User: bob, Event: "gala", Seat: "A1"})
	v.mailsAre(v.startWorker("0"), v.buy(bob, "A2"))
	for resource, err := range v.onced.Resources(t.Context()) {
		if v.must(err); strings.Contains(string(resource.Data), "ann@") {
			t.Errorf("a resource has the address: %s", resource.Data)
		}
	}
}

func TestItDoesNotStartWithoutAUniqueField(t *testing.T) {
	v := &venue{T: t, cluster: process.StartCluster(t, 1, "--unique", emailField)}
	shop := v.run("--listen", "127.0.0.1:0")
	if status, err := shop.Wait(); status != 1 || !strings.Contains(shop.Log.String(), "--unique '"+seatField) {
		t.Errorf("the exit status is %d, %v", status, err)
	}
}
