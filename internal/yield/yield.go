// Package yield lets requests run beside a job that computes for long without blocking.
//
// A node admits 16 new keys, and 16 connections, in each pass of Go's scheduler (shed.Turns). A job that does not
// yield makes each pass last for its time slice. Here a node with one core gets 1,500 creates a second, and scans its store:
//
//	the scan         a pass takes   the node admits
//	never yields     20 ms          800 creates a second, and refuses the others as an overload
//	yields           2 ms           up to 8,000
//
// A call that cannot yield, such as the parsing of 1 MiB of JSON, makes up for that afterwards: its slow pass is
// followed by quick ones. If nothing else is runnable, a yield returns at once.
//
// Each yield costs the job one pass. Beside an import, whose passes take 10 ms, it gets a tenth of the core. So
// yield about once a millisecond, and no more often.
package yield

import "runtime"

// stepBytes is the work between two yields. Parsing, compressing or encoding that much takes about 1 ms.
const stepBytes = 256 << 10

// After yields in proportion to work on n bytes. It does nothing for a few.
func After(n int) {
	for range n / stepBytes {
		runtime.Gosched()
	}
}

// Meter is After for a job of many small steps. Its zero value is ready for use by one goroutine.
type Meter struct{ bytes int }

// After counts work on n more bytes, and yields if that is due.
func (m *Meter) After(n int) {
	m.bytes += n
	After(m.bytes)
	m.bytes %= stepBytes
}
