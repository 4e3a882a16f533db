package ctl

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"strings"
	"time"

	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/settlecheck"
	"github.com/onced/onced/internal/input"
	"github.com/onced/onced/internal/limits"
	"github.com/onced/onced/internal/protocol"
)

// SettleCmd has the commands for developers of a service that responds to outcome checks (setting settle).
type SettleCmd struct {
	Check settleCheckCmd `cmd:"" help:"Test a service's outcome check endpoint against the protocol. Use a test instance: the command sends up to six real requests that the service executes."`
}

type settleCheckCmd struct {
	URL              string        `arg:"" help:"URL of the outcome check endpoint, such as http://127.0.0.1:9900/charges/outcome."`
	Path             string        `required:"" help:"Path of a test request that has a side effect, such as /charges." placeholder:"PATH"`
	Method           string        `default:"POST" help:"HTTP method of the test request."`
	Header           []string      `sep:"none" help:"Header of the test request. Repeat the flag for several headers." placeholder:"NAME:VALUE"`
	Body             string        `help:"Body of the test request. Use @FILE to read it from a file, or @- for standard input."`
	FailingHeader    []string      `sep:"none" help:"Header that makes your test instance do the work and then respond with an error such as 500. Repeat the flag for several headers." placeholder:"NAME:VALUE"`
	FailingBody      string        `help:"Request body that makes your test instance do the work and then respond with an error, such as a body with a special test card. It must fail only once, so that an outcome check can finish the work." placeholder:"BODY"`
	Operation        string        `help:"Operation ID to send in Onced-Operation. The service must not have seen it before. Default: a random ID." placeholder:"NAME"`
	SettleHeader     string        `help:"Name of the header with a shared secret that authenticates outcome checks, as in the route's settle-header." placeholder:"NAME"`
	SettleHeaderFile string        `type:"path" help:"File that contains the value of the header named in --settle-header." placeholder:"FILE"`
	SettleRepeat     []string      `help:"Headers of the test request to include in outcome checks, as in the route's settle-repeat. Include Host if the route's namespace uses the host." placeholder:"NAME"`
	NotRecorded      []int         `help:"Additional response statuses that release the key, as in the route's not-recorded." placeholder:"STATUS"`
	Timeout          time.Duration `default:"10s" help:"Timeout for each request to the service."`
	Wait             time.Duration `default:"30s" help:"How long outcome checks may take to finish a request that failed or was interrupted."`
}

func (c *settleCheckCmd) Run(s *console.Session) error {
	cfg, err := c.config(s)
	if err != nil {
		return err
	}
	return settlecheck.Run(s.Ctx, *cfg, s.Stdout)
}

// config checks the flags, and reads the files that they name.
func (c *settleCheckCmd) config(s *console.Session) (*settlecheck.Config, error) {
	cfg := &settlecheck.Config{Explain: askError, Method: c.Method, NotRecorded: c.NotRecorded, MaxBody: limits.MaxBody, Wait: c.Wait}
	var err error
	if cfg.OutcomeURL, err = url.Parse(c.URL); err != nil || cfg.OutcomeURL.Host == "" || cfg.OutcomeURL.Scheme != "http" && cfg.OutcomeURL.Scheme != "https" {
		return nil, fmt.Errorf("%q is not the URL of a service, such as http://127.0.0.1:9900/charges/outcome", input.WithoutPassword(c.URL))
	}
	if cfg.RequestURL, err = cfg.OutcomeURL.Parse(c.Path); err != nil || !strings.HasPrefix(c.Path, "/") || cfg.RequestURL.Host != cfg.OutcomeURL.Host {
		return nil, fmt.Errorf("--path %q is not a path, such as /charges", input.WithoutPassword(c.Path))
	}
	if c.Timeout <= 0 {
		return nil, fmt.Errorf("--timeout %v: use more than 0s", c.Timeout)
	}
	if (c.SettleHeader == "") != (c.SettleHeaderFile == "") {
		return nil, errors.New("--settle-header and --settle-header-file must be set together")
	}
	if cfg.OutcomeHeader, err = gateway.CheckHeader(gateway.Settings{SettleHeader: c.SettleHeader, SettleHeaderFile: c.SettleHeaderFile}); err != nil {
		return nil, err
	}
	if cfg.Request.Header, err = parseHeaders(c.Header); err != nil {
		return nil, err
	}
	if err := c.repeatHeaders(cfg); err != nil {
		return nil, err
	}
	if cfg.Request.Body, err = readArgument(c.Body, s.Stdin); err != nil {
		return nil, err
	}
	if len(c.FailingHeader) > 0 || c.FailingBody != "" {
		more, err := parseHeaders(c.FailingHeader)
		if err != nil {
			return nil, err
		}
		cfg.Failing = &settlecheck.Request{Header: cfg.Request.Header.Clone(), Body: cfg.Request.Body}
		maps.Copy(cfg.Failing.Header, more)
		if c.FailingBody != "" {
			if cfg.Failing.Body, err = readArgument(c.FailingBody, s.Stdin); err != nil {
				return nil, err
			}
		}
	}
	cfg.Operation = cmp.Or(c.Operation, rand.Text())
	cfg.OutcomeHeader.Set(protocol.MethodHeader, c.Method)
	cfg.OutcomeHeader.Set(protocol.PathHeader, cfg.RequestURL.EscapedPath())
	cfg.Client = directClient(nil, 0)
	cfg.Client.Timeout = c.Timeout
	return cfg, nil
}

// repeatHeaders gives the request Host and X-Forwarded-…, as the gateway does. Then it copies the
// headers of --settle-repeat from the request to the outcome checks.
func (c *settleCheckCmd) repeatHeaders(cfg *settlecheck.Config) error {
	settings := gateway.Defaults.Default // a made-up route, so that the gateway's own code checks the flags
	settings.Settle, settings.SettleRepeat, settings.SettleHeader, settings.SettleHeaderFile = "/", c.SettleRepeat, c.SettleHeader, c.SettleHeaderFile
	if err := settings.Validate().Err(); err != nil {
		return fmt.Errorf("--%w", err)
	}
	h := cfg.Request.Header
	h.Set("Host", cmp.Or(h.Get("Host"), cfg.RequestURL.Host))
	h.Set("X-Forwarded-Host", cmp.Or(h.Get("X-Forwarded-Host"), h.Get("Host")))
	h.Set("X-Forwarded-Proto", cmp.Or(h.Get("X-Forwarded-Proto"), cfg.RequestURL.Scheme))
	for _, name := range settings.RepeatedHeaders() {
		if h[name] == nil {
			return fmt.Errorf("--settle-repeat %s: the request has no such header: pass it with --header", name)
		}
		cfg.OutcomeHeader[name] = h[name]
	}
	return nil
}
