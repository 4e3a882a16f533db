package main

import (
	"cmp"
	"fmt"
	"io"
	"runtime/debug"
	"slices"
	"strings"
	"unicode"

	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/gateway"
	"github.com/onced/onced/internal/configcheck"
)

// configCmd has the commands that check and show settings. settings.go reads them.
type configCmd struct {
	Check   configCheckCmd   `cmd:"" help:"Validate a configuration file, and report its errors with their line numbers."`
	Print   configPrintCmd   `cmd:"" help:"Print the effective configuration of onced serve for the given flags, environment and file, with the source of each value."`
	Gateway configGatewayCmd `cmd:"" help:"Print the effective configuration of onced gateway, with the source of each value."`
}

type configCheckCmd struct {
	File  string   `arg:"" help:"Configuration file of onced serve or onced gateway. The command is detected from the settings."`
	Flags []string `arg:"" optional:"" passthrough:"all" help:"The other flags with which the process starts, such as --nodes n1:8001. Environment variables are ignored."`
}

// Run prints a line for each error, warning and hint, and fails if there are errors. It ignores the
// environment, because that of the operator's shell is not that of the process.
func (c *configCheckCmd) Run(s *console.Session) error {
	return console.Interruptible(s.Ctx, func() error { return c.check(s) })
}

func (c *configCheckCmd) check(s *console.Session) error {
	defer debug.SetGCPercent(debug.SetGCPercent(40)) // most of what a large file takes is garbage at once
	meant, err := detectCommand(c.File, c.Flags...)
	if err != nil {
		return err
	}
	settings, errs := meant.settings, meant.errs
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
	found := "no mistakes, " + status.Counted(int64(len(settings.routes)), "route") + ", for onced " + meant.name
	if settings.empty && len(c.Flags) == 0 {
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

// checkedCommand is onced serve or onced gateway, with the errors that its start would report.
type checkedCommand struct {
	name     string
	settings *sharedFlags
	errs     configcheck.Errors
}

func (c checkedCommand) passes() bool {
	return !slices.ContainsFunc(c.errs, (*configcheck.Error).Fails)
}

// detectCommand returns the command that a file and flags are meant for: onced gateway if they have nodes and only
// its settings, and otherwise onced serve if that accepts them. If it does not, the errors are those of the command
// that knows more of the settings. If both know them all, an upstream without gateway-addr means onced gateway.
func detectCommand(path string, flags ...string) (checkedCommand, error) {
	var gateway, node checkedCommand
	asGateway, gatewayErr := parseFileOnly("gateway", path, flags...)
	if gatewayErr == nil {
		gateway = checkedCommand{"gateway", &asGateway.Gateway.sharedFlags, asGateway.Gateway.configErrors()}
		if len(asGateway.Gateway.Nodes) > 0 && len(gateway.settings.wrong) == 0 {
			return gateway, nil
		}
	}
	asNode, err := parseFileOnly("serve", path, flags...)
	if err != nil {
		return gateway, gatewayErr
	}
	node = checkedCommand{"serve", &asNode.Serve.sharedFlags, asNode.Serve.configErrors()}
	if gatewayErr != nil || node.passes() {
		return node, nil
	}
	gatewayKnowsMore := len(gateway.settings.origins) - len(node.settings.origins)
	hasProxyOnly := asNode.Serve.has("upstream") && !asNode.Serve.namesGatewayAddr()
	if len(asGateway.Gateway.Nodes) > 0 || gatewayKnowsMore > 0 || gatewayKnowsMore == 0 && hasProxyOnly {
		return gateway, nil
	}
	return node, nil
}

// parseFileOnly parses a file and flags, without the environment. A setting whose value cannot be read has its default.
func parseFileOnly(command, path string, flags ...string) (*cli, error) {
	c, none := &cli{}, func() []string { return nil }
	c.Serve.environ, c.Gateway.environ = none, none
	_, err := parse(c, append([]string{command, "--config=" + path}, flags...), io.Discard)
	return c, err
}

// printablePath returns a path for a message, quoted if it has a control character.
func printablePath(path string) string {
	if strings.ContainsFunc(path, unicode.IsControl) {
		return fmt.Sprintf("%q", path)
	}
	return path
}
