package cluster

import "log/slog"

// roomForLog is how much disk space must be free for the log to grow beyond its usual size.
const roomForLog = 5 << 30

// neededIfRoom returns the first log entry to keep for another node, which needs the entries after the
// snapshot that it is getting. neededFrom names that entry. If free is below roomForLog, nothing is kept
// for that node, because a full disk would stop this one. free is nil if the free space is unknown.
func neededIfRoom(neededFrom func() (uint64, bool), free *int64, log *slog.Logger) (index uint64, needed bool) {
	if index, needed = neededFrom(); needed && free != nil && *free < roomForLog {
		log.Warn("less than 5 GiB of disk is free, so Raft log entries are not retained for the follower that is receiving a snapshot: if that follower does not catch up, give this node more disk space", "free_bytes", *free)
		return 0, false
	}
	return index, needed
}
