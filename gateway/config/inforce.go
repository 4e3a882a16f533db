package config

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
)

// Compare returns the route twice: as it was written, where top fills in what it leaves out, and as a
// gateway applies it. top is the top level of the configuration. Both results spell equal values alike,
// so a field differs only if a preset or another setting has replaced it:
//
//	top       wait: 5s, namespace: [query, path]
//	route     preset: webhook, lease: 5s
//	written   wait: 5s, namespace: [path, query], lease: 5s
//	inForce   wait: 5s, namespace: [path, query], lease: 15s
//
// The results are for reports. A gateway runs on Effective.
func (r Route) Compare(top Settings) (written, inForce Route) {
	written, inForce = r, r.Effective(top.WithDefaults(Defaults))
	FillZero(&written.Settings, withoutRestated(top, r.Settings))

	// Package identity decides these for each request.
	inForce.Methods = inForce.AllMethods()
	inForce.Canonical = new(inForce.ComparesContent())
	if inForce.KeyField != "" {
		inForce.KeyHeader = ""
	}

	asksCaller := inForce.Sources().Has(CallerNamespace)
	for _, s := range []*Settings{&written.Settings, &inForce.Settings} {
		if !asksCaller { // these act through the namespace, so the difference shows there
			s.CallerURL, s.CallerID, s.CallerHeaders = "", nil, nil
		}
		s.Settle = cmp.Or(s.Settle, SettleOff)
		s.Namespace = strings.Join(slices.Sorted(strings.SplitSeq(s.Namespace, ",")), ",")
		s.Recorded, s.NotRecorded = plainStatuses(s.Recorded), plainStatuses(s.NotRecorded)
	}
	return written, inForce
}

// plainStatuses sorts the list of recorded or not-recorded. There, 4xx means all but 408 (withoutClassTimeout),
// so those 99 statuses become the whole class again. A 408 that was written beside 4xx stays, at the end.
func plainStatuses(list []int) []int {
	class := StatusClass(4)
	plain := slices.Clone(withoutClassTimeout(list))
	dropped := len(list) - len(plain)
	if slices.Equal(without(class, plain), []int{http.StatusRequestTimeout}) {
		plain = append(plain, http.StatusRequestTimeout)
	}
	slices.Sort(plain)
	if plain = slices.Compact(plain); dropped > 1 {
		plain = append(plain, http.StatusRequestTimeout)
	}
	return plain
}
