//go:build !linux

package main

// linuxCommand stands for a command that needs Linux. It accepts any arguments, so that the error gives that reason.
type linuxCommand struct {
	Arguments []string `arg:"" optional:"" passthrough:"all" help:"This command needs Linux."`
}

// Run returns an error.
func (*linuxCommand) Run() error { return errNeedsLinux }

type (
	measureCommand     = linuxCommand
	shopCommand        = linuxCommand
	shopServiceCommand = linuxCommand
)
