// Package proof tests that a shop behind onced charges and books each order once, whichever process
// dies. It runs three nodes, two gateways, the shop and the payment provider of examples/payments.
// All messages between them pass through the test, which holds them while it kills a process.
// A charge is the provider's record that it took the money. A booking is the shop's record of that.
//
// Start at Proof.Run. relay.go passes the messages on, orders.go has the clients and the checks, and
// meeting.go has one race. "The service" is the shop.
//
// A shop serves POST /charges with {"order", "amount", "card"}, and returns 201 with the provider's
// "id". It serves POST /charges/outcome, and lists "charge" and "amount" at GET /bookings. Order 7
// has the amount 7, so every list shows to which order an entry belongs.
package proof

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/loopback"
	"github.com/onced/onced/internal/tests/process"
)

// ReportsTo names an environment variable with a URL. The test program of examples/payments calls that
// URL before each database commit, so that the test can kill a process at this point.
const ReportsTo = "PAYMENTS_TEST_REPORTS_TO"

// steps are the steps of a charge. The last three are those of the gateway's outcome check: it asks the
// shop what became of a charge whose response was lost. The test kills a process before each step.
//
// The relays see the steps that are messages. A commit in a database is no message, so the shop and
// the provider announce it to the test (ReportsTo, Proof.Before), and wait for the reply.
var steps = []string{
	"command",  // a node gets a command of the gateway: to claim the key, or to record the response
	"commit",   // the gateway learns that it is committed
	"arrive",   // the service gets the request
	"begun",    // and commits that it has begun
	"call",     // the provider gets the charge
	"charge",   // and commits it
	"charged",  // the service gets its response
	"done",     // and commits it, with the booking
	"response", // the gateway gets the response
	"received", // the client has the response, and sends the request again
	"ask",      // the service gets the outcome check
	"refused",  // and, if the attempt has not arrived, commits that it will refuse it
	"tell",     // the gateway gets the response to the outcome check
}

// Killable is something that can be killed and started again.
type Killable interface {
	Kill()
	Start() error
}

// Shop is the service to test.
type Shop struct {
	Service  *Program
	Settings string        // its gateway.yaml
	Token    func() string // returns the customer's token for a request
	Database Killable      // its connections to a database; nil if it has none
	Rounds   int           // how often everything is killed before each step
}

// victim is a group of programs, such as the nodes, which are killed in turn. After a kill, the group
// is spared until that program runs again, and clients have then got 4 more responses. Otherwise a few
// orders would never be finished.
type victim struct {
	name         string
	programs     []Killable
	steps        []string // the steps before which it is killed
	down         bool     // one of its programs is restarting
	minResponses int      // the next kill waits until Proof.responses has reached this
}

// Proof is one run of the test.
type Proof struct {
	ShopAddr      string // where the shop must listen
	ProcessorAddr string // where it must charge
	Reports       string // the value for ReportsTo

	t                  *testing.T
	onced, dir         string
	shop               Shop
	provider           *Program
	nodes              []node
	gateways           []*Program
	restarts           sync.WaitGroup
	orders             atomic.Int64            // the number of the last order
	sent               atomic.Int64            // counts messages while losing is set, to choose which are lost
	losing             atomic.Bool             // some requests and responses are lost
	meeting            atomic.Pointer[meeting] // the race that meet is staging
	gatewayByOperation sync.Map                // by Onced-Operation: the index of the gateway that sent it last
	outcomes           sync.Map                // by operation: closed when onced has learned the outcome

	mu        sync.Mutex
	victims   []*victim
	responses int            // how many final responses clients have got
	response  map[int]string // the final response of each order

	serviceRestarted chan struct{} // closed when the service runs again after its last kill
}

// New prepares a run. payments is the test program of examples/payments.
func New(t *testing.T, payments string) *Proof {
	onced, err := process.Onced()
	if err != nil {
		t.Fatal(err)
	}
	addrs := loopback.FreeFor(t, 2)
	p := &Proof{ShopAddr: addrs[0], t: t, onced: onced, dir: t.TempDir(), response: map[int]string{}}
	reports := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		p.Before(r.FormValue("step"), r.FormValue("operation"))
	}))
	t.Cleanup(reports.Close)
	p.Reports = reports.URL
	p.provider = NewProgram(t, "provider", addrs[1], payments, "processor")
	p.provider.Env = []string{ReportsTo + "=" + p.Reports, "PROCESSOR_ADDR=" + addrs[1], "PROCESSOR_DB=" + filepath.Join(p.dir, "processor.db")}
	p.ProcessorAddr = p.toProvider()
	return p
}

// Before tells the test that a step of this operation is about to be committed, such as the shop's
// begun, done or refused. If a kill is due before that step, Before returns after it.
func (p *Proof) Before(step, operation string) { p.killBefore(step, p.gatewayOf(operation)) }

// Run tests the shop.
func (p *Proof) Run(shop Shop) {
	p.shop = shop
	p.layOut()
	p.start(append(p.cluster(), shop.Service, p.provider))
	backup := filepath.Join(p.dir, "backup")
	p.command("backup", backup, "--addr", p.nodes[0].HTTP)
	// The shop can book an order while it serves the request, or while it responds to the gateway's outcome check
	// about that request. Let the two race (meeting.go): each finishes first once, and then both together.
	for _, first := range []finisher{theAttempt, theOutcomeCheck, both} {
		p.meet(first)
	}
	startedAt := time.Now()
	p.killBeforeEachStep()
	p.wantsAllSettled(time.Since(startedAt))
	p.wantsOneChargeAndBookingEach()

	// The backup knows none of the keys. So each retry reaches the shop, which must know its response.
	p.restore(backup)
	for n := int(p.orders.Load()); n > 0; n -= 10 { // every tenth order
		p.sendUntilFinal(n)
	}
	p.wantsOneChargeAndBookingEach()
}

// layOut prepares the nodes and gateways, and starts the relays in front of nodes and shop.
func (p *Proof) layOut() {
	cluster, addrs := process.NewCluster(p.t, 3), loopback.FreeFor(p.t, 2)
	for _, n := range cluster {
		p.nodes = append(p.nodes, node{n, p.onced, cluster.Peers()})
	}
	for i := range 2 {
		var nodes []string
		for _, n := range p.nodes {
			nodes = append(nodes, p.toNode(i, n.HTTP))
		}
		p.gateways = append(p.gateways, NewProgram(p.t, fmt.Sprint("gateway", i), addrs[i], p.onced, "gateway", "--nodes", strings.Join(nodes, ","), "--listen", addrs[i],
			"--upstream", "http://"+p.toService(i), "--gateway-lease", "1s", "--config", p.shop.Settings))
	}
}

// cluster returns the gateways and the nodes.
func (p *Proof) cluster() []Killable {
	return []Killable{p.gateways[0], p.gateways[1], p.nodes[0], p.nodes[1], p.nodes[2]}
}

// start starts programs at the same time, since a node is ready only once it has peers.
func (p *Proof) start(programs []Killable) {
	var starts sync.WaitGroup
	for _, program := range programs {
		starts.Go(func() {
			if err := program.Start(); err != nil {
				p.t.Errorf("start a program: %v", err)
			}
		})
	}
	starts.Wait()
	if p.t.Failed() {
		p.t.FailNow()
	}
}

// command runs a command of onced.
func (p *Proof) command(args ...string) {
	if out, err := exec.Command(p.onced, args...).CombinedOutput(); err != nil {
		p.t.Fatalf("onced %s: %v\n%s", args, err, out)
	}
}

// restore replaces the cluster by one from a backup.
func (p *Proof) restore(backup string) {
	all := p.cluster()
	for _, program := range all {
		program.Kill()
	}
	for _, n := range p.nodes {
		if err := os.RemoveAll(n.Dir); err != nil {
			p.t.Fatal(err)
		}
		p.command("restore", backup, "--node-id", n.ID, "--data-dir", n.Dir)
	}
	p.start(all)
}

// killBeforeEachStep has clients send orders until all kills are done.
func (p *Proof) killBeforeEachStep() {
	victims := []*victim{
		{name: "gateway", programs: []Killable{p.gateways[0], p.gateways[1]}},
		{name: "node", programs: []Killable{p.nodes[0], p.nodes[1], p.nodes[2]}},
		{name: "service", programs: []Killable{p.shop.Service}},
		{name: "provider", programs: []Killable{p.provider}},
	}
	if p.shop.Database != nil {
		victims = append(victims, &victim{name: "database", programs: []Killable{p.shop.Database}})
	}
	kills := map[string]int{}
	for _, v := range victims {
		order := slices.Clone(steps)
		rand.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
		switch {
		case testing.Short() && v.name == "node":
			v.steps = order[:1]
		case testing.Short():
			v.steps = order[:4]
		case v.name == "node": // elections take time
			v.steps = order
		default:
			v.steps = slices.Repeat(order, p.shop.Rounds)
		}
		kills[v.name] = len(v.steps)
	}
	p.mu.Lock()
	p.victims = victims
	p.mu.Unlock()

	p.losing.Store(true)
	defer p.losing.Store(false)
	var clients sync.WaitGroup
	for range 16 {
		clients.Go(func() {
			for p.hasKillsLeft() {
				p.order(int(p.orders.Add(1)))
			}
		})
	}
	clients.Wait()
	p.restarts.Wait()
	p.t.Logf("%d orders; killed: %v", p.orders.Load(), kills)
}

// killBefore kills a victim that is due before this step, and returns its name, or "". The process
// restarts in the background. gateway is the index of the gateway that handles the order.
func (p *Proof) killBefore(step string, gateway int) (killed string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, v := range p.victims {
		if v.down || p.responses < v.minResponses || len(v.steps) == 0 || v.steps[0] != step {
			continue
		}
		i := len(v.steps) // it shrinks with each kill, so the programs take turns
		if v.name == "gateway" {
			i = gateway
		}
		program := v.programs[i%len(v.programs)]
		program.Kill()
		v.steps, v.down = v.steps[1:], true
		restarted := make(chan struct{})
		if v.name == "service" {
			p.serviceRestarted = restarted
		}
		p.restarts.Go(func() {
			defer close(restarted)
			if err := program.Start(); err != nil {
				p.t.Errorf("start the %s again: %v", v.name, err)
			}
			p.mu.Lock()
			defer p.mu.Unlock()
			v.down, v.minResponses = false, p.responses+4
		})
		return v.name
	}
	return ""
}

// hasKillsLeft reports whether clients should go on. The test fails if a step never comes.
func (p *Proof) hasKillsLeft() bool {
	const mostOrders = 100_000
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.victims, func(v *victim) bool { return len(v.steps) > 0 })
	if i >= 0 && p.orders.Load() > mostOrders {
		p.t.Errorf("the step %s was not seen", p.victims[i].steps[0])
	}
	return i >= 0 && !p.t.Failed()
}

// gatewayOf returns the index of the gateway that last sent an operation to the shop, or 0.
func (p *Proof) gatewayOf(operation string) int {
	i, _ := p.gatewayByOperation.Load(operation)
	gateway, _ := i.(int)
	return gateway
}
