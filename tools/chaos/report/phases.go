package report

import (
	"slices"

	"github.com/onced/onced/tools/chaos/history"
)

// phase is a part of a run. The page lists the phases, and the plot labels them.
type phase struct {
	Name, What string
	Begin, End history.Nano
}

// phasesOf returns the phases in order. An unfinished history has none, as it lacks the end of the load.
func phasesOf(h *history.History) []phase {
	if h.End == nil {
		return nil
	}
	var healed history.Nano
	for _, f := range h.Faults {
		healed = min(max(healed, f.End), h.End.LoadEnded)
	}
	calm := phase{"load", "Clients work on a healthy cluster.", healed, h.End.LoadEnded}
	if h.Run.TestsExpiry {
		calm.Name, calm.What = "load and expiry", "Clients work on a healthy cluster until the keys from the time of the faults have expired."
	}
	return slices.DeleteFunc([]phase{
		{"load and faults", "Clients work while faults are injected and healed.", 0, healed},
		calm,
		{"read-back", "The load has stopped. A sample of the keys, and of the resources by their ids, is read from every node.", h.End.LoadEnded, h.End.At},
	}, func(p phase) bool { return p.End <= p.Begin })
}
