package disk

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Stall is a disk that hangs, either all the time or at intervals: the kernel freezes its file
// system (FIFREEZE), so that writes wait.
type Stall struct {
	dir  string
	stop chan struct{} // closed by End
	once sync.Once     // closes stop
	done chan struct{} // closed when the disk works again

	thaws atomic.Int64 // how many hangs have ended

	// Written before done is closed.
	frozenFor time.Duration
	err       error
}

// Freeze blocks every write to the disk until End is called or atMost has passed. A
// process that is blocked by it cannot be killed.
func (d *Disk) Freeze(atMost time.Duration) (*Stall, error) {
	return d.Slow(atMost, 0, atMost)
}

// Slow blocks writes for frozenTime, lets them through for openTime, and so on,
// until End is called or atMost has passed.
func (d *Disk) Slow(frozenTime, openTime, atMost time.Duration) (*Stall, error) {
	s := &Stall{dir: d.Dir, stop: make(chan struct{}), done: make(chan struct{})}
	begun := time.Now()
	if err := s.freeze(); err != nil {
		return nil, err
	}
	go s.run(begun, frozenTime, openTime, atMost)
	return s, nil
}

// run starts with a frozen disk and always thaws it before it returns.
func (s *Stall) run(frozenAt time.Time, frozenTime, openTime, atMost time.Duration) {
	defer close(s.done)
	end := time.NewTimer(atMost)
	defer end.Stop()
	for {
		ended := s.wait(frozenTime, end.C)
		if s.err = s.thaw(); s.err != nil {
			return
		}
		s.frozenFor += time.Since(frozenAt)
		s.thaws.Add(1)
		if ended || s.wait(openTime, end.C) {
			return
		}
		frozenAt = time.Now()
		if s.err = s.freeze(); s.err != nil {
			return
		}
	}
}

// wait waits for d. It returns true early if end fires or End is called.
func (s *Stall) wait(d time.Duration, end <-chan time.Time) bool {
	select {
	case <-time.After(d):
		return false
	case <-end:
		return true
	case <-s.stop:
		return true
	}
}

func (s *Stall) freeze() error {
	if err := ioctl(s.dir, freezeIoctl, 0); err != nil {
		return fmt.Errorf("freeze %s: %w", s.dir, err)
	}
	return nil
}

func (s *Stall) thaw() error {
	if err := ioctl(s.dir, thawIoctl, 0); err != nil {
		return fmt.Errorf("thaw %s: %w", s.dir, err)
	}
	return nil
}

// End thaws the disk, if it still hangs, and returns how long it has hung in total. It
// may be called more than once.
func (s *Stall) End() (held time.Duration, err error) {
	s.once.Do(func() { close(s.stop) })
	<-s.done
	return s.frozenFor, s.err
}
