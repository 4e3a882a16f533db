package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"
)

// provider stands for a mail provider with a log of sent mails. Like most, it sends a mail twice if it is asked twice.
type provider struct{ file *os.File }

// openProvider locks the file until this process ends. So a mail that hasSent does not find will never be
// sent: the worker that began it is dead, and not just slow.
func openProvider(path string) (provider, error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return provider{}, err
	}
	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return provider{}, errors.Join(fmt.Errorf("lock %s: %w: stop the other worker first", path, err), file.Close())
	}
	return provider{file}, nil
}

func (p provider) send(id, to, text string) error {
	if _, err := fmt.Fprintf(p.file, "%s to %q: %s\n", id, to, text); err != nil {
		return err
	}
	time.Sleep(*mailDelay)
	return p.file.Sync()
}

func (p provider) hasSent(id string) (bool, error) {
	sent, err := os.ReadFile(p.file.Name())
	return strings.Contains("\n"+string(sent), "\n"+id+" "), err
}
