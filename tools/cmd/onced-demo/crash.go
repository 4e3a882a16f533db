package main

import (
	"errors"
	"fmt"
	"time"
)

// A charge takes milliseconds, so a kill of the service would seldom hit one. The demo slows them:
//
//	0.0 s  the user presses s. New orders get a card for which the processor takes a second
//	0.6 s  every customer waits for such a charge. The service is killed
//	1.1 s  it starts again. onced asks it about each charge. Customers without onced pay again
const (
	slowCard  = "tok_slow-"
	killDelay = 600 * time.Millisecond
	downTime  = 500 * time.Millisecond
)

// crash is a kill of the payment service. Its fields are guarded by demo.mu.
type crash struct {
	killed, restarted bool
	lost, found       int // orders through onced that the kill cut off, and those of them answered since
	twice             int // orders without onced that were charged twice because of it
}

// crashService kills the service in the middle of its charges, and starts it again.
func (d *demo) crashService() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.mayCrashLocked() {
		return errors.New("the last crash is not over, or there is no leader")
	}
	c := new(crash)
	d.crash = c
	time.AfterFunc(killDelay, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		_ = d.stage.service.Process.Kill() // it may have ended with the demo
		c.killed = true
		d.noteLocked(&event{at: time.Now(), kind: "crash", mark: "service killed", crash: c})
	})
	time.AfterFunc(killDelay+downTime, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		service, err := d.stage.start()
		if err != nil {
			d.noteLocked(&event{at: time.Now(), kind: "failed", text: err.Error()})
			return
		}
		d.stage.service, c.restarted = service, true
	})
	return nil
}

func (d *demo) mayCrashLocked() bool {
	return d.leaderLocked() != nil && (d.crash == nil || d.crash.restarted && d.crash.found == d.crash.lost)
}

// catchLocked reports whether the kill will cut off an order that begins now, and counts it.
func (c *crash) catchLocked(throughOnced bool) bool {
	if c == nil || c.killed {
		return false
	}
	if throughOnced {
		c.lost++
	}
	return true
}

// answeredLocked counts the answer to an order that was cut off.
func (c *crash) answeredLocked(throughOnced, twice bool) {
	if throughOnced {
		c.found++
	} else if twice {
		c.twice++
	}
}

// headline describes the crash in two sentences, and what it has done without onced.
func (c *crash) headline() (headline, detail string) {
	return fmt.Sprintf("The service was killed. onced found %d of %d lost answers.", c.found, c.lost),
		fmt.Sprintf("It asked the service what became of each charge. Without onced, %d of these customers paid twice.", c.twice)
}
