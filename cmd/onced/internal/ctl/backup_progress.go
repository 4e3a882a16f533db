package ctl

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"time"

	"github.com/onced/onced/cluster/backup"
	"github.com/onced/onced/internal/protocol"
)

// progressEvery is the time between two lines of progress. A backup that takes less prints none.
const progressEvery = 5 * time.Second

// progress prints how far a backup is: first the check of its keys (checked), then its bytes (Write).
type progress struct {
	to         io.Writer
	printedAt  time.Time
	start      []byte // the first bytes of the backup, until its header is complete
	read, size int64  // bytes so far, and in all; size is 0 until the header is complete
}

func newProgress(to io.Writer) *progress { return &progress{to: to, printedAt: time.Now()} }

func (p *progress) printf(format string, args ...any) {
	if time.Since(p.printedAt) >= progressEvery {
		p.printedAt = time.Now()
		fmt.Fprintf(p.to, format+"\n", args...)
	}
}

func (p *progress) checked(percent any) { p.printf("Checking the keys: %v %%", percent) }

// ofNode returns a context for the request for a backup. While the node checks its keys, it sends interim
// responses (102) with a percentage. For each, the context prints that, and calls alive to extend the timeout.
func (p *progress) ofNode(ctx context.Context, alive func()) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{Got1xxResponse: func(status int, h textproto.MIMEHeader) error {
		if status == http.StatusProcessing {
			alive()
			p.checked(h.Get(protocol.ProgressHeader))
		}
		return nil
	}})
}

// Write gets a copy of the backup's bytes, and prints how many were read. The total is in the backup's header.
func (p *progress) Write(b []byte) (int, error) {
	if p.size == 0 && p.read < backup.MaxHead {
		p.start = append(p.start, b...)
		info, _ := backup.ReadHead(bytes.NewReader(p.start)) // it fails until the whole head is there
		p.size = info.Size
	}
	p.read += int64(len(b))
	p.printf("Reading the backup: %d of %d MiB", p.read>>20, p.size>>20)
	return len(b), nil
}
