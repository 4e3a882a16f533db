package fault

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/onced/onced/tools/internal/wait"
)

// Each function below is one fault of processes, and lasts about as long as f.hold. Inject
// (inject.go) runs it, and undoes it when it returns: dead nodes are started, and paused ones resume.
// f.affects and f.addEvidence record for the report which nodes were hit, and what shows it.

func killNode(ctx context.Context, f *injection) error {
	n := f.randomNode()
	f.affects(n)
	if err := f.kill(ctx, n); err != nil {
		return err
	}
	return wait.For(ctx, f.hold)
}

// killLeader kills the leader, waits for a new one, and restarts the old one, three
// times.
func killLeader(ctx context.Context, f *injection) error {
	for range 3 {
		leader, err := f.awaitLeader(ctx)
		if err != nil {
			return err
		}
		f.affects(leader)
		if err := f.kill(ctx, leader); err != nil {
			return err
		}
		if err := f.awaitNewLeader(ctx, leader); err != nil {
			return err
		}
		if err := wait.For(ctx, f.hold/4); err != nil {
			return err
		}
		if err := leader.Start(); err != nil {
			return err
		}
		if err := f.awaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

func killAll(ctx context.Context, f *injection) error {
	f.affects(f.Nodes...)
	if err := f.kill(ctx, f.Nodes...); err != nil {
		return err
	}
	return wait.For(ctx, f.hold/2)
}

// pauseLeader pauses the leader until another node leads, and then for f.hold. When it resumes, it
// still believes that it leads.
func pauseLeader(ctx context.Context, f *injection) error {
	leader, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	f.affects(leader)
	if err := f.pause(leader); err != nil {
		return err
	}
	if err := f.awaitNewLeader(ctx, leader); err != nil {
		return err
	}
	return wait.For(ctx, f.hold)
}

func pauseFollower(ctx context.Context, f *injection) error {
	follower, _, err := f.randomFollower(ctx)
	if err != nil {
		return err
	}
	f.affects(follower)
	if err := f.pause(follower); err != nil {
		return err
	}
	return wait.For(ctx, f.hold)
}

// rollingRestart restarts one node after the other with SIGTERM, as an operator does.
func rollingRestart(ctx context.Context, f *injection) error {
	for _, n := range f.Nodes {
		f.affects(n)
		status, err := n.Terminate(ctx)
		if err != nil {
			return err
		}
		if status != 0 {
			return fmt.Errorf("%s stopped with status %d", n.Name(), status)
		}
		f.addEvidence("%s stopped with status 0", n.Name())
		if err := n.Start(); err != nil {
			return err
		}
		if err := f.awaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

// transferLeader transfers leadership to a random follower.
func transferLeader(ctx context.Context, f *injection) error {
	follower, leader, err := f.randomFollower(ctx)
	if err != nil {
		return err
	}
	f.affects(leader, follower)
	if err := f.callAny(ctx, http.MethodPost, "/v1/cluster/transfer", fmt.Sprintf(`{"to":%q}`, follower.Name()), leader); err != nil {
		return err
	}
	return f.awaitNewLeader(ctx, leader)
}

// parkedRequest looks for stale reads. It pauses the leader and sends it a read, which waits in the
// kernel. Another node grants a claim on that key. Then the old leader resumes, and its response must
// include the claim.
func parkedRequest(ctx context.Context, f *injection) error {
	leader, err := f.awaitLeader(ctx)
	if err != nil {
		return err
	}
	f.affects(leader)
	rest := f.others(leader)
	if err := f.pause(leader); err != nil {
		return err
	}
	path := fmt.Sprintf("/v1/keys/parked-%x", f.chance.Uint64())
	parked := make(chan error, 1) // receives the result of the read
	go func() {
		_, err := leader.Call(ctx, http.MethodGet, path, "")
		parked <- err
	}()
	// After an error, too, the leader must resume and the read must end.
	err = f.awaitNewLeader(ctx, leader)
	if err == nil {
		err = f.callAny(ctx, http.MethodPost, path+"/claim", `{"lease":"1s","ttl":"10s","on_lapse":"retry"}`, rest...)
	}
	began := time.Now()
	if err == nil {
		err = wait.For(ctx, f.hold/2)
	}
	// On a busy machine, a process runs on for some milliseconds after SIGSTOP. A read that it served
	// meanwhile came before the claim, and proves nothing.
	wasParked := len(parked) == 0
	if resumeErr := leader.Resume(); err == nil {
		err = resumeErr
	}
	readErr := <-parked // the node bounds the time that a request takes
	if err != nil {
		return err
	}
	if !wasParked {
		return fmt.Errorf("the read was not parked: it ended before %s resumed, with status %d", leader.Name(), statusOf(readErr))
	}
	f.addEvidence("a read was parked in %s for %v after another node took a claim", leader.Name(), time.Since(began).Round(10*time.Millisecond))
	if statusOf(readErr) == http.StatusNotFound {
		return fmt.Errorf("%s did not see a claim that was granted before it went on", leader.Name())
	}
	return nil
}

// pauseKill pauses a follower until it lags behind, crashes the leader, and resumes the follower.
// The remaining nodes must elect a leader that has every committed entry.
//
// The crash is a power cut, which loses unsynced writes. With --loopback, nodes have no disks of their
// own, so the leader is only killed.
func pauseKill(ctx context.Context, f *injection) error {
	behind, leader, err := f.randomFollower(ctx)
	if err != nil {
		return err
	}
	f.affects(behind, leader)
	if err := f.pause(behind); err != nil {
		return err
	}
	if err := wait.For(ctx, f.hold/2); err != nil {
		return err
	}
	if err := f.crash(ctx, leader); err != nil {
		return err
	}
	f.addEvidence("%s had stood still for %v", behind.Name(), f.hold/2)
	if err := behind.Resume(); err != nil {
		return err
	}
	return f.awaitNewLeader(ctx, leader)
}
