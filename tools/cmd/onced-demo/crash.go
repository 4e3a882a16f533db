package main

import (
	"errors"
	"fmt"
	"time"
)

// The demo can kill the payment service in the middle of its charges. A charge takes milliseconds,
// so a kill would seldom hit one. The demo therefore slows them first:
//
//	0.0 s  the user presses s. New orders get a card for which the provider takes a second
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
	cutOff            int // orders through onced whose response the kill destroys
	completed         int // those of them that have a response by now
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

// mayCrashLocked reports whether there is a leader, and the last crash is over: the service runs
// again, and all orders that were cut off have their responses.
func (d *demo) mayCrashLocked() bool {
	over := d.crash == nil || d.crash.restarted && d.crash.completed == d.crash.cutOff
	return d.leaderLocked() != nil && over
}

// cutsOffLocked reports whether the kill will cut off an order that begins now, and counts it.
// That holds between the press of s and the kill. c is nil before the first crash.
func (c *crash) cutsOffLocked(throughOnced bool) bool {
	if c == nil || c.killed {
		return false
	}
	if throughOnced {
		c.cutOff++
	}
	return true
}

// countResponseLocked counts the response to an order that was cut off.
func (c *crash) countResponseLocked(throughOnced, twice bool) {
	if throughOnced {
		c.completed++
	} else if twice {
		c.twice++
	}
}

// headline describes the crash in two sentences, and what it has done without onced.
func (c *crash) headline() (headline, detail string) {
	return fmt.Sprintf("The service was killed. onced found %d of %d lost responses.", c.completed, c.cutOff),
		fmt.Sprintf("It asked the service what became of each charge. Without onced, %d of these customers paid twice.", c.twice)
}
