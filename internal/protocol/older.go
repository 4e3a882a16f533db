package protocol

import "strings"

// IsFromOlderNode reports whether detail is how a node of 0.18.0 refuses the ttl of a create, or ?erase=true.
// Such a node has done nothing, and another may accept the request. Its advice must not reach the user:
// a ttl "under data" would be stored, and without "erase" a copy of the data stays readable.
func IsFromOlderNode(detail string) bool {
	return strings.HasPrefix(detail, `the body has no field "ttl"`) || strings.HasPrefix(detail, `the query parameter "erase" is not known`)
}

// OlderNode is what to say instead of such a detail.
const OlderNode = "a node runs an older release, which can neither set the TTL of a create nor erase a resource: upgrade all nodes first"
