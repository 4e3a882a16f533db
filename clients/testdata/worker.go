// Makes calls through package client, its middleware or a gateway. It reads a step as a line of
// JSON, and reports each event in the same way as the workers for other languages.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/client"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/remote"
)

type step struct {
	ID      int
	Key     *string
	Options struct {
		Fingerprint, OnLapse, Lease, Wait       string
		Same                                    []any
		SameWithin, SameThen, AllowSame, Settle string
		Key, Replaces, ExpiresIn, After         string
	}
	Then *outcome
}

// outcome is the outcome of the work. A service may also respond with a status.
type outcome struct {
	Value       any  `json:"value"`
	Fail        bool `json:"fail"`
	NothingDone bool `json:"nothingDone"`
	Status      int  `json:"status"`
	// Cancel is not the outcome of any work: the call cancels the key.
	Cancel bool `json:"cancel"`
	// Nor is Method, a call on resources such as "getResource".
	Method string `json:"method"`
	Args   []any  `json:"args"`
}

var (
	printing sync.Mutex
	awaited  sync.Map // by the id of a call: a channel with the outcome of its work
	keys     *client.Client
	cluster  *remote.Cluster
)

func say(id int, event string, more map[string]any) {
	printing.Lock()
	defer printing.Unlock()
	said := map[string]any{"id": id, "event": event}
	for name, value := range more {
		said[name] = value
	}
	_ = json.NewEncoder(os.Stdout).Encode(said) // if it fails, the test has ended
}

func main() {
	var config struct {
		Surface string   `json:"surface"`
		Nodes   []string `json:"nodes"`
		Timeout string   `json:"timeout"`
	}
	must(json.Unmarshal([]byte(os.Args[1]), &config))
	timeout, _ := time.ParseDuration(config.Timeout)
	var err error
	keys, err = client.New(client.Config{Nodes: config.Nodes, Timeout: timeout})
	must(err)
	if config.Surface == "gateway" {
		cluster = remote.New(remote.Config{Nodes: config.Nodes, Timeout: timeout})
	}
	call := map[string]func(step) (any, error){"do": do, "middleware": request, "gateway": request}[config.Surface]
	lines := json.NewDecoder(os.Stdin)
	lines.UseNumber()
	for {
		var s step
		if lines.Decode(&s) != nil {
			return
		}
		does, _ := awaited.LoadOrStore(s.ID, make(chan outcome, 1))
		if s.Then != nil && s.Then.Method == "" {
			does.(chan outcome) <- *s.Then
		}
		if s.Key != nil {
			go func() {
				value, err := call(s)
				if err == nil {
					say(s.ID, "returned", map[string]any{"value": value})
					return
				}
				code, name := codeOf(err), "OncedError"
				if errors.Is(err, client.ErrNothingDone) {
					code, name = "", "NothingDone"
				}
				for _, known := range []string{"OutcomeUnknown outcome-unknown", "InProgress in-progress", "KeyReused key-reused", "ResponseNotKept response-not-kept", "Cancelled cancelled", "Completed completed", "SameRequest same-request", "Unavailable unavailable", "DuplicateResource duplicate-resource", "ResourceGone resource-gone", "NotFound not-found"} {
					if its, found := strings.CutSuffix(known, " "+code); found {
						name = its
					}
				}
				said := map[string]any{"name": name, "code": code, "message": err.Error()}
				if e, ok := errors.AsType[*client.Error](err); ok {
					said["key"], said["operation"], said["state"], said["createdAt"] = e.Key, e.Operation, e.State, e.CreatedAt
					said["resourceId"], said["field"] = e.ResourceID, e.Field
				}
				say(s.ID, "threw", said)
			}()
		}
	}
}

func (s step) cancels() bool { return s.Then != nil && s.Then.Cancel }

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func codeOf(err error) string {
	var e *client.Error
	if !errors.As(err, &e) {
		return ""
	}
	return string(e.Code())
}

// settle says what became of an attempt, as the option of the call demands.
func (s *step) settle(_ context.Context, lost client.Claim) (*client.Response, error) {
	switch s.Options.Settle {
	case "done":
		return client.JSON(map[string]int{"settled": lost.Attempt})
	case "nothing done":
		return nil, client.ErrNothingDone
	case "later":
		s.Options.Settle = "done"
		return nil, errors.New("not known yet")
	}
	return nil, nil
}

func (s *step) same() *client.Same {
	if s.Options.Same == nil {
		return nil
	}
	var values []string
	for _, value := range s.Options.Same {
		if value == nil {
			value = ""
		}
		values = append(values, fmt.Sprint(value))
	}
	return &client.Same{Purchase: client.PurchaseOf(values...), Within: duration(s.Options.SameWithin), Refuse: s.Options.SameThen == "refuse", Allow: s.Options.AllowSame}
}

// begun reports that the work of a call has begun, and returns its outcome.
func begun(id int, claim client.Claim) outcome {
	said := map[string]any{"fence": claim.Fence, "attempt": claim.Attempt}
	if claim.SameAs != nil {
		said["sameAs"] = claim.SameAs.Operation
	}
	say(id, "began", said)
	does, _ := awaited.Load(id)
	return <-does.(chan outcome)
}

func duration(s string) time.Duration {
	d, _ := time.ParseDuration(s) // "" is 0
	return d
}

// ask makes a call on resources.
func ask(s step) (any, error) {
	ctx, o := context.Background(), s.Options
	var args []string
	for _, arg := range s.Then.Args {
		args = append(args, fmt.Sprint(arg))
	}
	switch s.Then.Method {
	case "createResource":
		created, err := keys.CreateResource(ctx, s.Then.Args[0], client.CreateOptions{Key: o.Key, Replaces: o.Replaces, ExpiresIn: duration(o.ExpiresIn)})
		if err != nil {
			return nil, err
		}
		return plain(&created.Resource, nil)
	case "getResource":
		return plain(keys.GetResource(ctx, args[0]))
	case "findResource":
		return plain(keys.FindResourceByParts(ctx, args[0], args[1:]...))
	case "resources":
		var all []any
		for resource, err := range keys.ResourcesAfter(ctx, o.After) {
			one, err := plain(&resource, err)
			if err != nil {
				return nil, err
			}
			all = append(all, one)
		}
		return map[string]any{"resources": all}, nil
	}
	return nil, follow(s, args)
}

// plain returns a resource with the names of the other workers.
func plain(r *client.Resource, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	return map[string]any{"id": r.ID, "data": r.Data, "expiresAt": r.ExpiresAt}, nil
}

// follow reports each resource, until one with an id in last, or until the test stops the call.
func follow(s step, last []string) error {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		stopped, _ := awaited.Load(s.ID)
		<-stopped.(chan outcome)
		stop()
	}()
	for resource, err := range keys.FollowResources(ctx, s.Options.After) {
		value, err := plain(&resource, err)
		if errors.Is(err, context.Canceled) {
			break
		} else if err != nil {
			return err
		}
		if say(s.ID, "got", map[string]any{"value": value}); slices.Contains(last, resource.ID) {
			break
		}
	}
	return nil
}

func do(s step) (any, error) {
	if s.Then != nil && s.Then.Method != "" {
		return ask(s)
	}
	if s.cancels() {
		_, err := keys.Cancel(context.Background(), *s.Key, client.CancelOptions{})
		return nil, err
	}
	options := client.DoOptions{Fingerprint: s.Options.Fingerprint, OnLapse: client.OnLapse(s.Options.OnLapse), Lease: duration(s.Options.Lease), Wait: duration(s.Options.Wait), Same: s.same()}
	if s.Options.Settle != "" {
		options.Settle = s.settle
	}
	return client.Do(context.Background(), keys, *s.Key, func(_ context.Context, claim client.Claim) (any, error) {
		switch does := begun(s.ID, claim); {
		case does.NothingDone:
			return nil, client.ErrNothingDone
		case does.Fail:
			return nil, errors.New("it broke")
		default:
			return does.Value, nil
		}
	}, options)
}

// request starts a service behind the middleware or a gateway, and sends it a request with the key.
func request(s step) (any, error) {
	service := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		claim, _ := client.ClaimFromContext(r.Context())
		if cluster != nil {
			claim.Fence, _ = strconv.ParseUint(r.Header.Get("Onced-Fence"), 10, 64)
			claim.Attempt, _ = strconv.Atoi(r.Header.Get("Onced-Attempt"))
		}
		does := begun(s.ID, claim)
		switch {
		case does.Fail:
			panic(http.ErrAbortHandler)
		case does.NothingDone:
			w.Header().Set("Retry-After", "1")
			does.Status = http.StatusServiceUnavailable
		case does.Status != 0:
			does.Value = does.Status
		}
		w.WriteHeader(cmp.Or(does.Status, http.StatusOK))
		_ = json.NewEncoder(w).Encode(does.Value)
	})
	quiet := slog.New(slog.DiscardHandler)
	var front *httptest.Server
	if cluster == nil {
		cfg := client.MiddlewareConfig{Namespace: client.AuthorizationNamespace, OnLapse: client.OnLapse(s.Options.OnLapse), Lease: duration(s.Options.Lease), Log: quiet}
		handler := client.Middleware(keys, cfg)(service)
		if s.cancels() {
			handler = client.CancelHandler(keys, cfg)
		}
		front = httptest.NewServer(handler)
	} else {
		behind := httptest.NewServer(service)
		defer behind.Close()
		upstream, _ := url.Parse(behind.URL)
		g, err := gateway.New(gateway.Config{Cluster: cluster, Upstreams: []*url.URL{upstream}, Default: gateway.Settings{Namespace: "authorization", OnLapse: s.Options.OnLapse, Lease: duration(s.Options.Lease), Cancel: new(s.cancels())}, Log: quiet})
		must(err)
		defer g.Close()
		front = httptest.NewServer(g)
	}
	defer front.Close()
	path, sent := "/", s.Options.Fingerprint
	if s.cancels() {
		path, sent = "/.well-known/onced/cancel", `{"method":"POST","path":"/"}`
	}
	r, err := http.NewRequest(http.MethodPost, front.URL+path, strings.NewReader(sent))
	must(err)
	r.Header.Set("Authorization", "Bearer a")
	r.Header.Set("Idempotency-Key", `"`+*s.Key+`"`) // quoted, as the key may contain a comma
	r.Header.Set("Prefer", "wait="+strconv.Itoa(int(duration(cmp.Or(s.Options.Wait, "30s")).Seconds())))
	resp, err := new(http.Transport).RoundTrip(r)
	must(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	must(err)
	var said struct{ Type, Detail string }
	if json.Unmarshal(body, &said) == nil && strings.HasPrefix(said.Type, "urn:onced:") {
		return nil, &client.Error{Type: said.Type, Detail: said.Detail}
	}
	if resp.StatusCode == http.StatusServiceUnavailable && resp.Header.Get("Retry-After") != "" {
		return nil, client.ErrNothingDone
	}
	var value any
	if !s.cancels() {
		err = json.Unmarshal(body, &value)
	}
	return value, err
}
