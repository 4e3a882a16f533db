package console

import (
	"fmt"
	"net"
)

var usualPort = map[string]string{ // suggested in error messages
	"--nodes": "8001", "--http-addr": "8001", "--raft-addr": "7001", "--gateway-addr": "9001", "--listen": "9001", "--metrics-addr": "9101",
}

// IsBeyondLoopback reports whether addr is anything but a loopback address. flag is for errors.
func IsBeyondLoopback(flag, addr string) (bool, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return false, fmt.Errorf("%s %q is not host:port, such as 127.0.0.1:%s", flag, addr, usualPort[flag])
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return false, fmt.Errorf("%s %q has no valid port", flag, addr)
	}
	return host != "localhost" && !net.ParseIP(host).IsLoopback(), nil
}
