package rules

const (
	// FailoverHeader is sent by a caller that knows other nodes. A node that is cut off from its
	// peers then answers 503 after 1 s instead of 10 s (cluster/cutoff.go). The value is the status
	// that the caller wants for that answer: FailoverDefault, or FailoverProxy.
	FailoverHeader = "Onced-Failover"
	// FailoverDefault asks for 503.
	FailoverDefault = "503"
	// FailoverProxy asks for 425. HAProxy decides by the status alone whether to try another node,
	// and must not repeat a request that the service has answered, with 503 or with 425:
	//
	//	the node is cut off       it sends 425                             HAProxy tries another node
	//	the service answers 425   it sends 503 and "Onced-Failover: 425"   HAProxy passes on 425
	FailoverProxy = "425"
	// CutOffHeader is in every answer to such a caller while the node is cut off, even in a replay.
	// The caller should ask this node last.
	CutOffHeader = "Onced-Cut-Off"
)
