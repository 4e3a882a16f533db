//go:build !linux

package netns

import (
	"errors"
	"os"
	"time"
)

// New fails on other systems. The package still compiles there, for programs that can also use loopback.

var errNeedsLinux = errors.New("network namespaces need Linux")

func unshare() error       { return errNeedsLinux }
func enter(*os.File) error { return errNeedsLinux }

type queue struct{ number uint16 }

func (*Host) openQueue(func() time.Duration) (*queue, error) { return nil, errNeedsLinux }
func (*queue) close() error                                  { return errNeedsLinux }
