// Package fsm is the replicated state machine of onced: it applies the commands of the log to the
// stored keys.
//
// A Machine is deterministic. It reads no clock, no random numbers, no network and no settings: all
// that it needs is in the log entry, also the time. So the same entries, in batches of any size,
// leave the same state and give the same outcomes on every node.
//
// For example, this is the life of a key:
//
//	CLAIM     is granted with fence 7 and a lease of 30 s. The client may do the work
//	RENEW     the lease ends 30 s from now
//	COMPLETE  names fence 7, and records the response. For 24 h, the ttl, every CLAIM gets it
//
// If the lease expires first, the outcome of the work is unknown, and the policy on_lapse of the
// claim decides. With RETRY the next CLAIM is granted with fence 8, and a late COMPLETE with fence
// 7 is refused. With BLOCK nobody gets the key until an outcome check or an operator finds out what
// became of the work.
//
// Start reading at Machine.Apply. The central rule, who may run under a key, is in claim.go.
// DESIGN.md gives the reasons.
package fsm
