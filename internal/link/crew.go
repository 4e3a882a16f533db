package link

import "sync"

// crew lets the workers of a link take turns at reading it. A worker reads one command, gives up
// its turn, and runs the command. Meanwhile a second worker has been woken, in case that takes long.
//
// Suppose 20 replays arrive in one write. The first worker is usually back before the second gets a
// processor, so it runs all 20, on a stack that is in the processor's cache. If the fifth waits for
// the disk, the second worker continues with the sixth, and wakes a third. A channel cannot do this:
// it would wake 20 workers.
//
// Up to maxIdle idle workers are kept, as a new goroutine would have to grow its stack. After a burst
// of 1,000 commands the others end, and free their stacks.
type crew struct {
	work    func() // the loop of a worker: awaitTurn, read, endTurn, run
	workers sync.WaitGroup

	mu            sync.Mutex
	wake          sync.Cond
	started, idle int
	reading       bool // a worker has the turn
	woken         bool // a worker was woken or started, and has not run yet
	dismissed     bool
}

const maxIdle = 64

// run starts the first worker, and returns when all have ended.
func (c *crew) run(work func()) {
	c.work, c.wake.L = work, &c.mu
	c.endTurn()
	c.workers.Wait()
}

// awaitTurn waits until no other worker reads. It returns false if the worker should end: after
// dismiss, or if enough others are idle.
func (c *crew) awaitTurn() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.reading && !c.dismissed {
		if c.idle >= maxIdle {
			c.started--
			return false
		}
		c.idle++
		c.wake.Wait()
		c.idle, c.woken = c.idle-1, false
	}
	c.reading = true
	return !c.dismissed
}

// endTurn makes sure that some worker reads next. There are at most maxInFlight+1 workers, so one
// can read pings and cancellations while the others run commands.
func (c *crew) endTurn() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reading = false
	switch {
	case c.woken:
	case c.idle > 0:
		c.woken = true
		c.wake.Signal()
	case c.started <= maxInFlight:
		c.woken, c.started = true, c.started+1
		c.workers.Go(func() {
			c.mu.Lock()
			c.woken = false
			c.mu.Unlock()
			c.work()
		})
	}
}

// dismiss makes each worker end after its command.
func (c *crew) dismiss() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dismissed = true
	c.wake.Broadcast()
}
