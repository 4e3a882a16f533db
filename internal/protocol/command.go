// This file has the headers and formats that nodes share with gateways.

package protocol

const (
	// CommandType is the media type of an encoded message of package fsm, such as a command.
	// Gateways that run beside their service exchange them with nodes.
	CommandType = "application/protobuf"
	// ClusterHeader has the id of a cluster. In a request, it names the cluster that the command is
	// for: nodes of other clusters refuse it. In a response to a gateway, it names the node's own
	// cluster, its feature level (fsm/level.go), and the node's --ttl.
	ClusterHeader = "Onced-Cluster"
	// ServiceHeader has the name of a gateway's service, or "". If the gateway's token is for another service,
	// the node responds with 403, so the gateway does not become ready.
	ServiceHeader = "Onced-Service"
	// AuthoritiesHeader has the fingerprints of the certificate authorities that the sender trusts,
	// so that `onced cert rotate` cuts off no gateway.
	AuthoritiesHeader = "Onced-Authorities"
	// ProgressHeader reports the progress of a backup. Before it sends the first byte, the node checks
	// all keys, which can take minutes. If the request has this header with the value "true", the node
	// meanwhile sends an interim response (102) each second, with the percentage in this header.
	ProgressHeader = "Onced-Progress"
)

// HeldKey is a blocked key in the response to GET /v1/blocked.
type HeldKey struct {
	Namespace string `json:"namespace"`
	Key       string `json:"key"`
	Record    []byte `json:"record"` // an encoded fsm.Record
}

// TokenHeader is where callers of a gateway send their token, since Authorization is for the
// service.
const TokenHeader = "Onced-Token"

// DefaultNamespace is the namespace of callers without a credential, and of shared routes.
const DefaultNamespace = "default"

// ServiceNamespace returns the namespace in which the gateway of a service keeps the keys of a
// caller. For the service orders and a caller with the namespace shop it is "orders/shop". Two
// services never share a namespace, as their names have no slash. If the service has no name, it is
// the caller's namespace.
func ServiceNamespace(service, namespace string) string {
	if service == "" {
		return namespace
	}
	return service + "/" + namespace
}
