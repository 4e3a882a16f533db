// Package upstream reaches the service behind a gateway: it chooses an instance, checks its health, prepares
// the headers that it gets, and streams what is not recorded.
package upstream

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/onced/onced/internal/holder"
	"github.com/onced/onced/internal/httppool"
)

// healthEvery is how often the health path is requested, and how long an upstream may take to respond.
const healthEvery = 2 * time.Second

// Config says how the service is reached.
type Config struct {
	URLs        []*url.URL // of its instances
	IdleTimeout time.Duration
	OwnHost     bool          // send the instance's host name instead of the client's
	ThirdParty  bool          // leave out the headers that describe our network
	HideToken   bool          // Onced-Token is for the gateway, as a route takes its namespace from it
	Pseudonym   func() string // the gateway's name in the header Via
	// Dial opens a connection. Default: TCP.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

func (c Config) NewPool() *httppool.Pool {
	p := httppool.New(c.IdleTimeout)
	if c.Dial != nil {
		p.Dial = c.Dial
	}
	return p
}

type Service struct {
	Config
	Instances []*Instance
	turn      atomic.Uint32 // where pick begins its next search, so that equally busy instances alternate
}

// Instance is one instance of the service: an upstream.
type Instance struct {
	URL       *url.URL
	Pool      *httppool.Pool
	Unhealthy atomic.Bool // by the last health check
	// Outage is a pause after the upstream could not be reached. Meanwhile the others get the requests.
	Outage holder.Outage
}

// An outage lasts 2 s at first. It is doubled, up to 16 s, if the upstream is still unreachable.
const ShortestPause, LongestPause = 2 * time.Second, 16 * time.Second

// New returns the service. Close it after use.
func New(cfg Config) *Service {
	us := &Service{Config: cfg}
	for _, u := range cfg.URLs {
		us.Instances = append(us.Instances, &Instance{URL: u, Pool: cfg.NewPool()})
	}
	return us
}

// Close closes the idle connections.
func (us *Service) Close() {
	for _, u := range us.Instances {
		u.Pool.Close()
	}
}

// pick returns the upstream with the fewest requests in flight, or nil if all were tried. It takes one
// that is down only if no other is left.
func (us *Service) pick(tried []*Instance) (best *Instance) {
	now, start, least := time.Now().UnixNano(), int(us.turn.Add(1)), int64(math.MaxInt64)
	for i := range us.Instances {
		u := us.Instances[(start+i)%len(us.Instances)]
		load := u.Pool.Busy.Load()
		if u.Unhealthy.Load() || u.Outage.Until.Load() > now {
			load += math.MaxInt32
		}
		if load < least && !slices.Contains(tried, u) {
			best, least = u, load
		}
	}
	return best
}

// locate returns the URL on the upstream for a request to target: http://10.0.0.7:9900/api/orders
// for /orders, if the upstream is http://10.0.0.7:9900/api.
func (u *Instance) locate(target *url.URL) *url.URL {
	at := *target
	at.Scheme, at.Host, at.User = u.URL.Scheme, u.URL.Host, nil
	if base := strings.TrimSuffix(u.URL.EscapedPath(), "/"); base != "" {
		at.Path = strings.TrimSuffix(u.URL.Path, "/") + target.Path
		at.RawPath = base + target.EscapedPath()
	}
	return &at
}

// ErrUnreachable: nothing of the request was sent to any upstream.
var ErrUnreachable = errors.New("no upstream could be reached")

// errNoResponse: what the upstream sent is no final response to the request.
var errNoResponse = errors.New("the upstream responded with a status below 200, or switched to a protocol that was not requested")

// Send sends a request to one upstream. It tries the next only if nothing was sent: otherwise the
// request might run twice. After any error but ErrUnreachable, the request may have run.
func (us *Service) Send(r *http.Request) (*http.Response, error) {
	var tried []*Instance
	causes, target := []error{ErrUnreachable}, r.URL
	// After a failed try, r is the same request, to be sent again. It is nil if that is impossible,
	// because its body was read.
	for r != nil && r.Context().Err() == nil {
		u := us.pick(tried)
		if u == nil {
			break
		}
		out := r.WithContext(r.Context())
		out.URL = u.locate(target)
		if us.OwnHost || us.ThirdParty {
			out.Host = "" // net/http then sends the host of the URL
		}
		if us.ThirdParty {
			out.Header = withoutInternals(out.Header)
		}
		res, err := u.Pool.Send(out)
		if err == nil {
			u.Outage.End()
			if res.StatusCode < http.StatusOK && !switches(r, res) {
				res.Body.Close()
				return nil, errNoResponse
			}
			return res, nil
		}
		unsent, ok := errors.AsType[*httppool.Unsent](err)
		if !ok {
			return nil, err
		}
		if r.Context().Err() == nil { // otherwise it may not be the upstream's fault
			u.Outage.Fail(time.Now(), ShortestPause, LongestPause)
		}
		tried, causes, r = append(tried, u), append(causes, err), unsent.Again
	}
	return nil, errors.Join(causes...)
}

// withoutInternals returns a copy of h without the headers that name our hosts, addresses and
// claims, whether this gateway or a proxy before it has added them.
func withoutInternals(h http.Header) http.Header {
	h = maps.Clone(h)
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return name == "Forwarded" || name == "Via" || name == "X-Real-Ip" || strings.HasPrefix(name, "X-Forwarded-") || strings.HasPrefix(name, "Onced-")
	})
	return h
}

// switches reports whether the upstream switched to the protocol that the request asked for.
func switches(r *http.Request, res *http.Response) bool {
	protocol := UpgradeType(res.Header)
	return res.StatusCode == http.StatusSwitchingProtocols && protocol != "" && strings.EqualFold(UpgradeType(r.Header), protocol)
}

// IsUp reports whether an upstream accepts connections, and has not failed its last health check.
func (us *Service) IsUp(ctx context.Context) bool {
	return slices.ContainsFunc(us.Instances, func(u *Instance) bool { return !u.Unhealthy.Load() && u.Pool.Reachable(ctx, u.URL) })
}

// CheckHealth requests path from each upstream every 2 s, in the background.
func (us *Service) CheckHealth(tasks *holder.Tasks, path string, log *slog.Logger) {
	for _, u := range us.Instances {
		tasks.Go(func() {
			tick := time.Tick(healthEvery)
			for tasks.Context.Err() == nil {
				healthy := u.isHealthy(tasks.Context, path)
				if healthy {
					u.Outage.End()
				}
				if u.Unhealthy.Swap(!healthy) == healthy { // it has changed
					log.Info("health of upstream changed", "upstream", u.URL.Redacted(), "healthy", healthy)
				}
				select {
				case <-tick:
				case <-tasks.Context.Done():
				}
			}
		})
	}
}

// isHealthy requests the health path from u. Even a 404 is a healthy response, but not a 500 or more.
func (u *Instance) isHealthy(ctx context.Context, path string) bool {
	ctx, cancel := context.WithTimeout(ctx, healthEvery)
	defer cancel()
	r := &http.Request{Method: http.MethodGet, URL: u.locate(&url.URL{Path: path}), Header: http.Header{}}
	res, err := u.Pool.Send(r.WithContext(ctx))
	if err != nil {
		return false
	}
	defer res.Body.Close()
	_, err = io.CopyN(io.Discard, res.Body, 4<<10)
	return res.StatusCode < http.StatusInternalServerError && (err == nil || errors.Is(err, io.EOF))
}
