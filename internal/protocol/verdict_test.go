package protocol

import (
	"fmt"
	"iter"
	"net/http"
	"slices"
	"testing"
)

// One status of each kind that some rule names, and the neighbours of each range.
var (
	successes     = []int{200, 204}
	formRedirects = []int{301, 303}
	finalRefusals = []int{400, 403, 409, 499}
	storable      = slices.Concat(successes, formRedirects, finalRefusals, []int{300, 304})
	allStatuses   = slices.Concat(storable, []int{101, 307, 401, 408, 429, 500, 503, 508})
)

// countsWith has, for each mark, the statuses with which it counts. 503 also needs Retry-After.
var countsWith = map[string][]int{
	"200":  slices.Concat(successes, formRedirects),
	"303":  {303},
	"400":  slices.Concat(successes, formRedirects, finalRefusals),
	"408":  allStatuses,
	"503":  {503},
	"429":  nil, // no ledger sends these four
	"1":    nil,
	"500":  nil,
	"true": nil,
}

// responses yields every combination of a route and a response.
func responses() iter.Seq[Facts] {
	var headers []http.Header
	for _, mark := range []string{"", "1", "200", "303", "400", "408", "503", "429", "500", "true"} {
		for _, outcome := range []string{"", "none", "pending"} {
			for _, after := range []string{"", "1"} {
				h := http.Header{LedgerHeader: {mark}, OutcomeHeader: {outcome}, "Retry-After": {after}}
				if mark == "" {
					delete(h, LedgerHeader)
				}
				headers = append(headers, h)
			}
		}
	}
	return func(yield func(Facts) bool) {
		for _, status := range allStatuses {
			lists := []ResponseRules{{}, {Recorded: []int{status}}, {NotRecorded: []int{status}}, {Unknown: []int{status}}}
			if WhyBadStatus(status) != "" {
				lists = lists[:1]
			}
			for _, list := range lists {
				for _, h := range headers {
					for bits := range 1 << 7 {
						bit := func(n int) bool { return bits>>n&1 == 1 }
						list.Retry, list.MayHaveRun = bit(0), bit(1)
						f := Facts{ResponseRules: list, Status: status, Header: h, Settles: bit(2), DeclaresLedger: bit(3), Payment: bit(4), Identified: bit(5), Looped: bit(6)}
						possible := (f.Settles || !f.DeclaresLedger) && (!f.Looped || status == 508 && h[LedgerHeader] == nil)
						if possible && !yield(f) {
							return
						}
					}
				}
			}
		}
	}
}

// everyEnd calls visit with each way in which the service can respond to what Decide calls for.
func everyEnd(t *testing.T, f Facts, visit func(Facts, Verdict)) {
	switch verdict := Decide(f); {
	case verdict == NeedProbe && f.Probe == NotProbed:
		for f.Probe = ProbeFailed; f.Probe <= ProbeMarked; f.Probe++ {
			everyEnd(t, f, visit)
		}
	case verdict == NeedCheck && f.Check == NotChecked:
		for f.Check = CheckFailed; f.Check <= CheckNoneUnmarked; f.Check++ {
			everyEnd(t, f, visit)
		}
	case verdict == NeedLogin && f.Login == LoginNotAsked:
		for f.Login = ToLogin; f.Login <= NotToLogin; f.Login++ {
			everyEnd(t, f, visit)
		}
	case verdict >= NeedProbe:
		t.Fatalf("Decide calls for a fact that it has: %+v", f)
	default:
		visit(f, verdict)
	}
}

// byTheTables spells out "Error verification" in docs/gateway/responses.md. verified says whether the service must be asked.
func byTheTables(f Facts) (_ Verdict, verified bool) {
	mark := f.Header.Get(LedgerHeader)
	counts := slices.Contains(countsWith[mark], f.Status) && (f.Status != 503 || f.Header.Get("Retry-After") != "")
	plain := verdictOf[f.MeaningOf(f.Status, f.Header)]
	if plain == Record && f.Status/100 == 3 && f.Identified && mark == "" {
		plain = map[Login]Verdict{LoginNotAsked: NeedLogin, ToLogin: Release, NotToLogin: Record}[f.Login]
	}
	if plain == Release && f.Retry && f.Status >= 500 && f.Header.Get(OutcomeHeader) == "" {
		plain = ReleaseInDoubt
	}
	switch {
	case f.Looped:
		return Release, false
	case mark == "408":
		return Block, false
	case counts && mark == "400" && f.Status < 400 && ResponseRules{}.MeaningOf(f.Status, f.Header) == Final:
		return RecordNoPurchase, false
	case counts, mark != "" && !f.Settles:
		return verdictOf[ResponseRules{}.MeaningOf(f.Status, f.Header)], false
	case !f.Settles, f.Header.Get(OutcomeHeader) != "", plain == Block:
		return plain, false
	case mark == "" && f.Status < 300:
		return Record, false
	case mark == "" && (f.Status == 401 || f.Status == 403) && !f.Identified && !f.MayHaveRun:
		return plain, false

	case f.Probe == ProbeUnmarked, f.Check == CheckNoneUnmarked:
		return plain, true
	case f.Check == CheckDone:
		return RecordLedgers, true
	case f.Check == CheckPending:
		return Block, true
	case f.Check == CheckNone && f.DeclaresLedger && f.Status >= 500:
		return Release, true
	case f.Check == CheckNone && f.DeclaresLedger && f.Status/100 == 3 && plain == Record:
		return RecordNoPurchase, true
	case f.Check == CheckNone:
		return plain, true
	case f.Payment && f.Status >= 500, mark != "":
		return Block, true
	}
	return plain, true
}

func TestEveryCombinationOfFactsGetsTheVerdictOfTheTables(t *testing.T) {
	t.Parallel()
	seen := map[Verdict]int{}
	for response := range responses() {
		everyEnd(t, response, func(f Facts, got Verdict) {
			seen[got]++
			want, verified := byTheTables(f)
			mayCheck := f.Probe == ProbeMarked || verified && f.Header[LedgerHeader] != nil
			switch {
			case got != want:
				t.Fatalf("verdict %d, want %d: %+v", got, want, f)
			case verified != (f.Probe != NotProbed || f.Check != NotChecked):
				t.Fatalf("the service must be asked: %v: %+v", verified, f)
			case mayCheck != (f.Check != NotChecked):
				t.Fatalf("a check is for ledgers that have shown the mark, and for all of them: %+v", f)
			}
		})
	}
	if len(seen) != int(NeedProbe) {
		t.Errorf("some verdict is never reached: %v", seen)
	}
}

func TestAKeyIsReleasedOnlyOnProofOrByStatusOrSetting(t *testing.T) {
	t.Parallel()
	for response := range responses() {
		everyEnd(t, response, func(f Facts, got Verdict) {
			later := f.Header.Get("Retry-After") != ""
			proof := f.Check == CheckNone && f.DeclaresLedger || f.Header.Get(OutcomeHeader) == "none" || f.Looped || f.Login == ToLogin
			retryable := slices.Contains([]int{307, 401, 429}, f.Status) || f.Status == 503 && later || f.Status == 409 && f.MayHaveRun
			setting := f.NotRecorded != nil || f.Retry && (f.Status >= 500 || f.Status >= 400 && later)
			begun := f.Check == CheckDone || f.Check == CheckPending || f.Header.Get(LedgerHeader) == "408"
			if (got == Release || got == ReleaseInDoubt) && (begun || !proof && !retryable && !setting) {
				t.Fatalf("the key is released: %+v", f)
			}
		})
	}
}

// The ledger has charged the card, and has responded with 200, or with 408 as it could not book. The code
// around it then sends any status, with or without the mark.
func TestABegunPaymentIsNeverRecordedAsAnError(t *testing.T) {
	t.Parallel()
	for response := range responses() {
		mark := response.Header.Get(LedgerHeader)
		if !response.Settles || response.Looped || response.Header.Get(OutcomeHeader) != "" || !slices.Contains([]string{"", "1", "200", "408"}, mark) {
			continue
		}
		// The manual states this limit.
		strangers := mark == "" && (response.Status == 401 || response.Status == 403) && !response.Identified && !response.MayHaveRun
		everyEnd(t, response, func(f Facts, got Verdict) {
			truthful := (f.Probe == NotProbed || f.Probe == ProbeMarked) && (f.Check == NotChecked || f.Check == CheckDone || f.Check == CheckPending)
			harmless := got == Block || got == RecordLedgers || got == Record && f.Status < 400 && mark != "408"
			if truthful && !harmless && !strangers {
				t.Fatalf("verdict %d: %+v", got, f)
			}
		})
	}
}

func TestAMarkCountsWithItsStatusIfALedgerCanSendThat(t *testing.T) {
	for status := 100; status < 600; status++ {
		want := status >= 200 && status < 500 && !slices.Contains([]int{307, 308, 401, 421, 425, 429}, status)
		if got := markCounts(fmt.Sprint(status), status, nil); got != want {
			t.Errorf("the mark counts with %d: %v", status, got)
		}
	}
}
