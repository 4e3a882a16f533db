package rules

const (
	// FailoverHeader is sent by a caller that knows other nodes. A node that is cut off from its
	// peers then answers 503 after 1 s instead of 10 s (cluster/cutoff.go). The value is the status
	// that the caller wants for that answer: FailoverDefault, or FailoverProxy.
	FailoverHeader = "Onced-Failover"
	// FailoverDefault asks for 503.
	FailoverDefault = "503"
	// FailoverProxy asks for 425. HAProxy decides by the status alone whether to try another node,
	// and 503 will not do, as the service may send it too. A 425 of the service must not be retried
	// either. So the node sends it as 503 with "Onced-Failover: 425", and HAProxy restores the status.
	FailoverProxy = "425"
	// CutOffHeader is in every answer to such a caller while the node is cut off, even in a replay.
	// The caller should ask this node last.
	CutOffHeader = "Onced-Cut-Off"
)
