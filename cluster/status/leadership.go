package status

// Leadership says who leads, as far as one node knows without asking another. It is the response of
// GET /v1/cluster/leader.
type Leadership struct {
	Node   string `json:"node"`   // the one that was asked
	Leader string `json:"leader"` // "" while no living leader is known
	Term   uint64 `json:"term"`
	// Changes has the latest change of leader first. While there is no leader, that one is under way.
	Changes []LeaderChange `json:"changes"`
}

// LeaderChange says which node became the leader, when, and what became of the one before.
type LeaderChange struct {
	Leader string `json:"leader"` // "" while the change is under way
	Term   uint64 `json:"term"`
	At     Stamp  `json:"at,omitempty"` // when the leader began to accept commands
	// Previous is the leader before, if any. Lost is when it was found dead, was last heard, or
	// lost its majority. It is 0 if that node transferred leadership.
	Previous string `json:"previous,omitempty"`
	Lost     Stamp  `json:"lost,omitempty"`
}
