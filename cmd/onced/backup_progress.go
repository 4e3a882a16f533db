package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/wire"
)

// progressEvery is the time between two lines of progress. A backup that takes less prints none.
const progressEvery = 5 * time.Second

// progress prints how far a backup is.
type progress struct {
	to        io.Writer
	printedAt time.Time
}

func newProgress(to io.Writer) *progress { return &progress{to, time.Now()} }

func (p *progress) printf(format string, args ...any) {
	if time.Since(p.printedAt) >= progressEvery {
		p.printedAt = time.Now()
		fmt.Fprintf(p.to, format+"\n", args...)
	}
}

func (p *progress) checked(percent any) { p.printf("Checking the keys: %v %%", percent) }

// ofNode returns a context for the request, which prints the progress that the node reports. alive
// is called with each report.
func (p *progress) ofNode(ctx context.Context, alive func()) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{Got1xxResponse: func(status int, h textproto.MIMEHeader) error {
		if status == http.StatusProcessing {
			alive()
			p.checked(h.Get(wire.ProgressHeader))
		}
		return nil
	}})
}

// ofBackup wraps backup in a reader that prints how much of it was read.
func (p *progress) ofBackup(backup io.Reader) io.Reader {
	return io.TeeReader(backup, &backupProgress{progress: p})
}

// backupProgress counts the bytes of a backup. The backup's header has the total size.
type backupProgress struct {
	*progress
	start      []byte // the first bytes, until the header is complete
	read, size int64
}

func (b *backupProgress) Write(p []byte) (int, error) {
	if b.size == 0 && b.read < cluster.MaxBackupHead {
		b.start = append(b.start, p...)
		b.size = cluster.BackupSize(bytes.NewReader(b.start))
	}
	b.read += int64(len(p))
	b.printf("Reading the backup: %d of %d MiB", b.read>>20, b.size>>20)
	return len(p), nil
}
