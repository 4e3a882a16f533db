//go:build !linux

package main

import (
	"context"
	"errors"
)

// runCommand works on Linux only, where faults can be injected.
type runCommand struct{}

// Run returns an error.
func (*runCommand) Run(context.Context, streams) error {
	return errors.New("faults can be made on Linux only")
}

// failoverCommand works on Linux only, too.
type failoverCommand struct{ runCommand }
