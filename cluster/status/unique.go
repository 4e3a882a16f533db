package status

import "github.com/onced/onced/fsm"

// UniqueField is a unique field in the status of the cluster.
type UniqueField struct {
	Field string `json:"field"`
	State string `json:"state"`
	// Indexed is how many resources the index covers. While the field is removed, it counts the index entries that were passed.
	Indexed    int64 `json:"indexed"`
	Duplicates int64 `json:"duplicates"`
	// StuckAt is a resource with more than fsm.MaxIndexedValues values. The build continues once it is deleted.
	StuckAt *ResourceName `json:"stuck_at,omitempty"`
}

// ResourceName identifies a resource among those of all namespaces.
type ResourceName struct {
	Namespace string `json:"namespace"`
	ID        string `json:"id"`
}

// The values of UniqueField.State. fsm.proto explains them.
const (
	UniqueBuilding = "building"
	UniqueChecking = "checking"
	UniqueComplete = "complete"
	UniqueRemoving = "removing"
)

var uniqueStates = map[fsm.UniqueState]string{
	fsm.UniqueState_BUILDING: UniqueBuilding, fsm.UniqueState_CHECKING: UniqueChecking, fsm.UniqueState_COMPLETE_INDEX: UniqueComplete, fsm.UniqueState_REMOVING: UniqueRemoving,
}

// UniqueFieldsOf returns the cluster's unique fields, sorted by name.
func UniqueFieldsOf(meta *fsm.Meta) []UniqueField {
	all := []UniqueField{}
	for _, f := range meta.UniqueFields {
		s := UniqueField{Field: f.Name, State: uniqueStates[f.State], Indexed: f.Visited, Duplicates: f.Duplicates}
		if f.State == fsm.UniqueState_COMPLETE_INDEX {
			s.Indexed = meta.Resources
		}
		if resource, stuck := f.StuckAt(); stuck {
			s.StuckAt = &ResourceName{resource.Namespace, resource.Key}
		}
		all = append(all, s)
	}
	return all
}
