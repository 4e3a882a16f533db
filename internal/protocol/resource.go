package protocol

import (
	"bytes"
	"slices"
)

// The fields of a resource. The response to a create, {"id":"…","data":…}, is also the stored resource.
// Stores keep it for ever, so a reader must accept this form whatever a later release adds.
const (
	ResourceID   = "id"
	ResourceData = "data"
	// ResourceNamespace is not stored. A list of all namespaces adds it.
	ResourceNamespace = "namespace"
	// ResourceExpires is added by lists, to a resource that expires. Other responses have the time in ExpiresHeader.
	ResourceExpires = "expires_at"
)

const ExpiresHeader = "Onced-Expires-At"

// ResourcesPath is followed by the id in the path of a resource, which is the Location of its create.
const ResourcesPath = "/resources/"

const beforeID, beforeData = `{"` + ResourceID + `":"`, `","` + ResourceData + `":`

// CutResource splits the response to a create. It reads no JSON, so data is all that follows the
// id, and the caller must compare or validate it.
func CutResource(body []byte) (id, data []byte, ok bool) {
	rest, opened := bytes.CutPrefix(body, []byte(beforeID))
	id, rest, _ = bytes.Cut(rest, []byte(beforeData))
	data, closed := bytes.CutSuffix(rest, []byte("}"))
	return id, data, opened && closed
}

// JoinResource is the inverse of CutResource.
func JoinResource(id string, data []byte) []byte {
	return slices.Concat([]byte(beforeID+id+beforeData), data, []byte("}"))
}

// AppendField adds a field to the resource with which b ends.
func AppendField(b []byte, name string, quoted []byte) []byte {
	b = append(b[:len(b)-len("}")], `,"`+name+`":`...)
	return append(append(b, quoted...), '}')
}
