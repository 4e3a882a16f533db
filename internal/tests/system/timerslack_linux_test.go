package system

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/onced/onced/internal/timers"
)

func init() { programs["timerslack"] = printTimerSlack }

// printTimerSlack coarsens the timers like serve, and prints the result.
func printTimerSlack() {
	err := timers.Coarsen(context.Background())
	slack, errRead := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	fmt.Println(slack, os.Args[1:], err, errRead)
}
