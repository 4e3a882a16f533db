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
)

// ResourcesPath is followed by the id in the path of a resource, which is the Location of its create.
const ResourcesPath = "/resources/"

const beforeID, beforeData = `{"` + ResourceID + `":"`, `","` + ResourceData + `":`

// EncodeResource returns a resource with data, which is JSON, exactly as it was sent. id must need no escapes.
func EncodeResource(id string, data []byte) []byte {
	return slices.Concat([]byte(beforeID+id+beforeData), data, []byte("}"))
}

// CutResource is the inverse of EncodeResource. It reads no JSON, so data is all that follows the
// id, and the caller must compare or validate it.
func CutResource(body []byte) (id, data []byte, ok bool) {
	rest, opened := bytes.CutPrefix(body, []byte(beforeID))
	id, rest, _ = bytes.Cut(rest, []byte(beforeData))
	data, closed := bytes.CutSuffix(rest, []byte("}"))
	return id, data, opened && closed
}

// AppendNamespace adds a namespace to the resource with which b ends.
func AppendNamespace(b, quoted []byte) []byte {
	b = append(b[:len(b)-len("}")], `,"`+ResourceNamespace+`":`...)
	return append(append(b, quoted...), '}')
}
