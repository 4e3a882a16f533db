package system

import (
	"fmt"
	"net"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

func init() { programs["lingers"] = linger }

// linger listens on os.Args[3] until it gets a signal. Then its first thread ends at once, and the
// process a second later, like a process that waits for its disk.
func linger() {
	l, err := net.Listen("tcp", os.Args[3])
	if err != nil {
		fmt.Println(err)
		return
	}
	defer l.Close()
	told := make(chan os.Signal, 1)
	signal.Notify(told, syscall.SIGTERM)
	fmt.Println("listening")
	<-told
	go endFirstThread()
	time.Sleep(time.Second)
}

// endFirstThread ends the thread whose id is that of the process. It is the thread of this
// goroutine, or of one that it starts.
func endFirstThread() {
	runtime.LockOSThread()
	if unix.Gettid() == unix.Getpid() {
		_, _, _ = unix.Syscall(unix.SYS_EXIT, 0, 0, 0)
	}
	go endFirstThread()
	select {} // no other goroutine may use this thread
}
