package logging

import (
	"bufio"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// pausedReader blocks each write until the test takes a line.
type pausedReader struct{ take chan error }

func (r pausedReader) Write(p []byte) (int, error) {
	if err := <-r.take; err != nil {
		return 0, err
	}
	return len(p), nil
}

func TestALogThatIsNotReadDropsLinesAndSaysHowMany(t *testing.T) {
	for _, format := range []string{"text", "json"} {
		read, to := io.Pipe()
		q := NewQueue(to)
		log := New(q, format, slog.LevelInfo)
		for range maxQueuedLines + 100 {
			log.Info("event", "padding", strings.Repeat("x", 200))
		}
		dropped := q.missing.Load()
		if kept := maxQueuedLines + 100 - dropped; dropped < 100 || kept*200 > maxQueuedBytes || kept*300 < maxQueuedBytes {
			t.Errorf("of %d lines %d were dropped", maxQueuedLines+100, dropped)
		}
		lines := bufio.NewScanner(read)
		for range maxQueuedLines + 100 - dropped {
			lines.Scan()
		}
		lines.Scan()
		if said := lines.Text(); !strings.Contains(said, "log lines were dropped") || (said[0] == '{') != (format == "json") {
			t.Errorf("after %d dropped lines: %s", dropped, said)
		}
		q.Close()
	}
}

func TestALogThatCannotBeWrittenLosesThatLineAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader := pausedReader{make(chan error)}
		q := NewQueue(reader)
		for range 3 {
			_, _ = q.Write([]byte("line\n"))
		}
		reader.take <- nil
		reader.take <- errors.New("no space left on device")
		reader.take <- nil
		reader.take <- nil // number of missing lines
		if q.Close(); q.missing.Load() != 0 {
			t.Error("nobody was told which lines are missing")
		}
	})
}

func TestAProcessEndsThoughItsLogIsNotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader := pausedReader{make(chan error)}
		defer close(reader.take)
		q := NewQueue(reader)
		_, _ = q.Write([]byte("line\n"))
		began := time.Now()
		if q.Close(); time.Since(began) != flushTimeout {
			t.Errorf("it waited %v", time.Since(began))
		}
	})
}
