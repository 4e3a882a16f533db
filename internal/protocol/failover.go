package protocol

// A caller that can try another node or gateway says so in FailoverHeader. The value says how it wants
// to learn that it should, since a load balancer cannot read the body of a response:
//
//	value   sent by             a node that is partitioned   a gateway that cannot reach its service
//	503     libraries           503 after 1 s, not 10 s      its usual error
//	425     HAProxy and nginx   425 after 1 s                425
//	429     nginx               503 after 10 s               429
//	close   nginx and Caddy     503 after 10 s               closes the connection without a response
//
// After 425 or 429, a load balancer repeats even a POST without a key. So any other response with that
// status, such as the service's own, gets 503. It then has FailoverHeader with its real status, which HAProxy
// restores.
const (
	FailoverHeader  = "Onced-Failover"
	FailoverDefault = "503"
	FailoverProxy   = "425"
	FailoverNginx   = "429"
	FailoverClose   = "close"

	// FailoverNginxNodes is like FailoverDefault, for nginx in front of nodes. nginx repeats every 503 at the other
	// nodes, and avoids the node that sent it. So an overloaded node refuses a new key with StatusOverloaded instead,
	// of which nginx makes a 503 again. It has no body, or nginx would close the connection after each refusal.
	// A call that was held for a unique field gets the same status. Only that one has Retry-After: 1.
	FailoverNginxNodes = "529"
	StatusOverloaded   = 529

	// CutOffHeader tells such a caller to prefer others. It is "true" in every response of a node that is
	// partitioned, even in a replay. In the 425 or 429 of a gateway, it has the real status.
	CutOffHeader = "Onced-Cut-Off"
)
