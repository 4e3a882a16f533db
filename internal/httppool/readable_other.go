//go:build !unix

package httppool

import "net"

// isReadable cannot notice here that a server has closed an idle connection. The next request over
// it may fail, without being sent again.
func isReadable(net.Conn) bool { return false }
