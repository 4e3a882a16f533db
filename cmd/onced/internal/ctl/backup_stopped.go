package ctl

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/onced/onced/cluster/backup"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/shell"
)

// fromDataDir backs up a stopped node. If its files are damaged, it writes what is readable, and still
// fails, so that no script takes the file for a whole backup. A partial backup never replaces a file.
func (c *BackupCmd) fromDataDir(s *console.Session, progress *progress) error {
	if info, err := os.Stat(c.File); c.File != "-" && err == nil && info.Mode().IsRegular() {
		if err = c.writeFrom(s, progress, backup.WriteStopped); errors.Is(err, backup.ErrPartial) {
			return fmt.Errorf("%w. To save the readable keys, name a file that does not exist yet", err)
		}
		return err
	}
	var damage backup.Damage
	err := c.writeFrom(s, progress, func(ctx context.Context, dataDir string, w io.Writer, checked fsm.Progress) (err error) {
		damage, err = backup.SalvageStopped(ctx, dataDir, w, c.AllowRevived, checked)
		return err
	})
	if errors.Is(err, backup.ErrRevives) {
		return fmt.Errorf("%w. If you have no better copy, and will delete those resources again, pass --allow-revived", err)
	}
	if err != nil || damage.Lost() == nil {
		return err
	}
	printDamage(s.Stderr, damage)
	return fmt.Errorf("the backup was written, but it is partial. %s Keep the data directories of all nodes. Before you restore it, see \"No store is intact\" in docs/runbook.md",
		describeLoss(damage.Lost(), damage.Index, damage.Time))
}

// writeFrom writes the backup that take makes of the data directory.
func (c *BackupCmd) writeFrom(s *console.Session, progress *progress, take func(context.Context, string, io.Writer, fsm.Progress) error) error {
	r, w := io.Pipe()
	ctx, cancel := context.WithCancel(s.Ctx)
	var copying sync.WaitGroup
	copying.Go(func() {
		w.CloseWithError(take(ctx, c.DataDir, w, func(percent int) error {
			progress.checked(percent)
			return nil
		}))
	})
	defer copying.Wait() // until it has removed its temporary files
	defer r.Close()
	defer cancel()
	content := bufio.NewReader(io.TeeReader(r, progress))
	if _, err := content.Peek(1); err != nil {
		return err
	}
	return c.write(s, content)
}

func printDamage(w io.Writer, d backup.Damage) {
	if d.Store != nil {
		fmt.Fprintf(w, "Warning: the store is damaged, so the backup gets only its readable part: %s.\n", console.Cell(d.Store.Error()))
		fmt.Fprintln(w, "Warning: access tokens may be lost. `onced backup --check` lists those that were saved.")
	}
	if d.Log != nil {
		fmt.Fprintf(w, "Warning: %s.\n", console.Cell(d.Log.Error()))
	}
	name := func(k fsm.Key, ifZero string) string {
		if k == (fsm.Key{}) {
			return ifZero
		}
		return shell.Quoted(k.Key) + " --namespace=" + shell.Quoted(k.Namespace)
	}
	for _, k := range d.Loss.Keys {
		fmt.Fprintf(w, "Lost: %s\n", name(k, ""))
	}
	for _, id := range d.Loss.ResourceIDs {
		fmt.Fprintf(w, "Lost resource: %s\n", name(id, ""))
	}
	for _, r := range d.Loss.ResourceRanges {
		fmt.Fprintf(w, "Resources may be lost from %s to %s\n", name(r.First, "the first"), name(r.Last, "the last"))
	}
	if d.Loss.Revives {
		fmt.Fprintln(w, "Warning: deleted, erased, replaced and expired resources may be back, and more resources may be lost than are counted. After a restore, delete such resources again.")
	}
}

// describeLoss says what a backup lacks. index and at are those of its last log entry.
func describeLoss(l *backup.Lost, index uint64, at time.Time) string {
	var parts []string
	if *l != (backup.Lost{LaterWrites: true}) {
		parts = append(parts, fmt.Sprintf("Lost with a damaged store: %d keys that are blocked after a restore, %d keys whose names are lost too, so that a retry runs again, and %d resources.", l.Blocked, l.Unnamed, l.Resources))
	}
	if l.LaterWrites {
		parts = append(parts, fmt.Sprintf("Any writes after log entry %d, at %s, are lost: retries of later keys run again, later resources are gone, and later deletions are undone.", index, at.Format(time.RFC3339Nano)))
	}
	return strings.Join(parts, " ")
}
