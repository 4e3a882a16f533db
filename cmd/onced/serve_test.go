package main

import (
	"syscall"
	"testing"
)

func TestClientsLeaveHalfOfTheFilesToTheStore(t *testing.T) {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
	// With a gateway there are connections to the API, to the gateway and to upstreams.
	for addr, kinds := range map[string]uint64{"": 1, "127.0.0.1:9001": 3} {
		c := serveCmd{GatewayAddr: addr}
		if n := c.maxConnections(); n < 1 || kinds*uint64(n) > max(files.Cur/2, kinds) || n > 16384 {
			t.Errorf("%d connections of %d kinds with %d files", n, kinds, files.Cur)
		}
	}
}
