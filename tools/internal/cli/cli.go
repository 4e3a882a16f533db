// Package cli reads the command line of a tool, and runs the command that it names.
package cli

import (
	"context"
	"fmt"

	"github.com/alecthomas/kong"
)

// Run parses args into commands, a struct with kong's tags. It calls the method Run of the chosen command, whose
// parameters may be ctx and binding. After --help it returns nil, where kong would end the process.
func Run(ctx context.Context, commands any, args []string, binding any, options ...kong.Option) error {
	printedHelp := false
	parser, err := kong.New(commands, append(options, kong.Exit(func(int) { printedHelp = true }))...)
	if err != nil {
		return fmt.Errorf("build command line: %w", err)
	}
	command, err := parser.Parse(args)
	switch {
	case printedHelp:
		return nil
	case err != nil:
		return fmt.Errorf("read arguments: %w", err)
	}
	command.BindTo(ctx, (*context.Context)(nil))
	return command.Run(binding)
}
