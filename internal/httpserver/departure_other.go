//go:build !linux

package httpserver

import "net"

func stateOf(*net.TCPConn) tcpState { return tcpState{} }

func firstByte(*net.TCPConn) byte { return 0 }
