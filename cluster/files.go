package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"
)

// watchFiles stops the node if one of its files is removed, as by a cleaner of temporary files or by a
// deployment. Writes to an open file succeed after its removal, so the node would otherwise go on
// acknowledging entries that a restart loses.
func (p *process) watchFiles() {
	var seen []string // the files that were there at the last check
	check := func() {
		var present []string
		for _, path := range p.cfg.Platform.Files() {
			if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
				present = append(present, path)
			} else if slices.Contains(seen, path) && slices.Contains(p.cfg.Platform.Files(), path) { // the log may just have dropped it
				p.fail(fmt.Errorf("%s was removed while the node ran, so its writes are no longer durable: keep cleaners and deployments away from the data directory, and replace this node, or if it was the only one, see \"No store is intact\" in docs/runbook.md", path))
			}
		}
		seen = present
	}
	check() // before the first request
	p.repeat(time.Second, check)
}
