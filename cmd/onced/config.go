package main

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"unicode"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/configcheck"
)

// configCmd has the commands that check and show settings. settings.go reads them.
type configCmd struct {
	Check   configCheckCmd   `cmd:"" help:"Validate a configuration file, and report its errors with their line numbers."`
	Print   configPrintCmd   `cmd:"" help:"Print the effective configuration of onced serve for the given flags, environment and file, with the source of each value."`
	Gateway configGatewayCmd `cmd:"" help:"Print the effective configuration of onced gateway, with the source of each value."`
}

type configCheckCmd struct {
	File string `arg:"" help:"Configuration file of onced serve or onced gateway. The command is detected from the settings in the file."`
}

// Run prints a line for each error, warning and hint, and fails if there are errors. It ignores
// the environment and other flags.
func (c *configCheckCmd) Run(s *console.Session) error {
	return console.Interruptible(s.Ctx, func() error { return c.check(s) })
}

func (c *configCheckCmd) check(s *console.Session) error {
	defer debug.SetGCPercent(debug.SetGCPercent(40)) // most of what a large file takes is garbage at once
	settings, errs, err := checkFile(c.File)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(errs, (*configcheck.Error).Fails) {
		errs = append(errs, settings.presetHints()...)
	}
	if _, fatal := settings.splitErrors(errs); fatal == nil { // or nothing is in force. splitErrors also adds the lines
		errs = slices.Concat(errs, settings.notInForce(), settings.gatewayWarnings())
	}
	slices.SortStableFunc(errs, func(a, b *configcheck.Error) int { return cmp.Compare(a.At.Line, b.At.Line) })
	wrong := 0
	for _, m := range errs {
		m.At.Source = cmp.Or(m.At.Source, printablePath(c.File)) // a missing setting has no line
		switch {
		case m.Advice:
			m.At.Source += ": warning"
		case m.Hint:
			m.At.Source += ": hint"
		default:
			wrong++
		}
		if _, err := fmt.Fprintln(s.Stdout, console.OneLine(m)); err != nil {
			return err
		}
	}
	if wrong > 0 {
		return fmt.Errorf("%s: %s", c.File, status.Counted(int64(wrong), "error"))
	}
	found := "no mistakes, " + status.Counted(int64(len(settings.routes)), "route")
	if settings.empty {
		found = "it sets nothing, so a node would start with the defaults"
	}
	return s.Printf("%s: %s\n", c.File, found)
}

// gatewayWarnings returns what a running gateway would log about its routes.
func (c *sharedFlags) gatewayWarnings() (all configcheck.Errors) {
	for r := range c.appliedRoutes {
		warning := gateway.LedgerWarning(r.inForce.Settings, r.DeclaresLedger())
		all.Advise(warning != "", "", "route %s: %s", r.Path, warning).At = r.place()
	}
	return all
}

var namesPayment = regexp.MustCompile(`(?i)charge|\bpay|checkout|refund`)

// presetHints advises the preset for each route that looks like a payment, and that a renewed token defeats.
func (c *sharedFlags) presetHints() (all configcheck.Errors) {
	for _, written := range c.routes {
		r := written.Effective(c.Default)
		mayPay := r.Key != config.KeyOff && (r.Cancels() || namesPayment.MatchString(r.Path))
		m := all.Add(mayPay && !r.HasPreset() && !r.Sources().Stable() && r.RenewedToken != "run", "", "route %s: keys are scoped by a token or a session. "+
			"After it is renewed, a retry may charge again, and a cancellation may succeed although its request has run. Set preset: payment and caller-url", r.Path)
		m.At, m.Hint = c.at(written.line), true
	}
	return all
}

// checkFile returns the settings and errors of a file, for the command that it is meant for: onced gateway
// if it has the setting nodes, unless only onced serve accepts the file, and otherwise the command that knows
// more of its settings. If both know them all, an upstream without gateway-addr means onced gateway.
func checkFile(path string) (*sharedFlags, configcheck.Errors, error) {
	parsed, err := parseFileOnly("gateway", path)
	if err != nil {
		return nil, nil, err
	}
	gateway := &parsed.Gateway
	if len(gateway.Nodes) > 0 && len(gateway.wrong) == 0 {
		return &gateway.sharedFlags, gateway.fileErrors(), nil
	}
	if parsed, err = parseFileOnly("serve", path); err != nil {
		return nil, nil, err
	}
	node := &parsed.Serve
	if len(gateway.Nodes) > 0 && slices.ContainsFunc(node.configErrors(), func(m *configcheck.Error) bool { return !m.Advice }) {
		return &gateway.sharedFlags, gateway.fileErrors(), nil
	}
	gatewayKnowsMore := len(gateway.origins) - len(node.origins)
	if gatewayKnowsMore < 0 || gatewayKnowsMore == 0 && (!node.has("upstream") || node.namesGatewayAddr()) {
		return &node.sharedFlags, node.configErrors(), nil
	}
	return &gateway.sharedFlags, gateway.fileErrors(), nil
}

// fileErrors returns the errors of a gateway's file. Missing nodes and a missing service name are
// only hints, as they are often left to a flag or a variable.
func (c *gatewayCmd) fileErrors() configcheck.Errors {
	errs := c.configErrors()
	for _, m := range errs {
		if len(c.Nodes) == 0 && slices.Equal(m.Names, []string{"nodes"}) || c.Service == "" && slices.Equal(m.Names, []string{"service"}) {
			m.Hint = true
		}
	}
	return errs
}

// parseFileOnly parses the file as if the command had no other settings. A setting whose value
// cannot be read has its default.
func parseFileOnly(command, path string) (*cli, error) {
	c, none := &cli{}, func() []string { return nil }
	c.Serve.environ, c.Gateway.environ = none, none
	_, err := parse(c, []string{command, "--config=" + path}, io.Discard)
	return c, err
}

// printablePath returns a path for a message, quoted if it has a control character.
func printablePath(path string) string {
	if strings.ContainsFunc(path, unicode.IsControl) {
		return fmt.Sprintf("%q", path)
	}
	return path
}
