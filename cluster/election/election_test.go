package election

import (
	"encoding/json"
	"slices"
	"testing"
	"time"
)

const ms = time.Millisecond

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func at(millis int) time.Time { return start.Add(time.Duration(millis) * ms) }

// row is one event of a table, with the exact actions that must follow.
type row struct {
	at     int         // ms
	change func(*View) // before the event, and for all later ones; may be nil
	event  Event
	want   []Action
}

func do(actions ...Action) []Action { return actions }

// play gives the rows to n2. At first it follows n1 in term 5, and its log ends with entry 7.
func play(t *testing.T, rows ...row) (*Election, View) {
	t.Helper()
	e := New("n2", 5, 400*ms)
	v := View{Term: 5, Leader: "n1", Heard: at(-1), Log: Position{5, 7}, Voters: []string{"n1", "n2", "n3"}}
	for i, r := range rows {
		if r.change != nil {
			r.change(&v)
		}
		if got := e.Step(at(r.at), v, r.event); !slices.Equal(got, r.want) {
			t.Fatalf("row %d, %T at %d ms:\n got %#v\nwant %#v", i+1, r.event, r.at, got, r.want)
		}
		if next := e.Next(at(r.at), v); next <= 0 || next > pingInterval {
			t.Fatalf("row %d: the next tick is due after %v", i+1, next)
		}
	}
	return e, v
}

var (
	equal, shorter, longer = Candidacy{5, Position{5, 7}}, Candidacy{5, Position{5, 6}}, Candidacy{5, Position{5, 8}}

	n1IsDead = FoundDead{"n1", 5, at(0)}
	pingN1   = do(Ping{"n1"})
)

func asks(round int) []Action { return do(Ask{"n1", round, equal}, Ask{"n3", round, equal}) }

func is(f Fitness) func(*View)     { return func(v *View) { v.Fitness = f } }
func heard(millis int) func(*View) { return func(v *View) { v.Heard = at(millis) } }

func TestEventsAndTheirActions(t *testing.T) {
	five := func(v *View) { v.Voters = []string{"n1", "n2", "n3", "n4", "n5"} }
	fiveAsks := append(asks(1), Ask{"n4", 1, equal}, Ask{"n5", 1, equal})
	leads := func(peers ...Report) func(*View) { return func(v *View) { v.Leader, v.Peers = "n2", peers } }
	cutOff := Report{CutOff: true}
	for name, rows := range map[string][]row{
		"the leader is killed": {
			{0, nil, Disconnected{"n3"}, pingN1},
			{0, nil, Disconnected{"n1"}, do(Probe{"n1", 5, at(0)})},
			{1, nil, n1IsDead, asks(1)},
			{2, nil, Responded{"n3", 1, Granted}, do(Stand{5})},
			{7, nil, Tick{}, nil},
		},
		"the leader falls silent": {
			{398, nil, Tick{}, pingN1},
			{399, nil, Tick{}, asks(1)},
		},
		"silence does not count while raft is busy": {
			{500, func(v *View) { v.Busy = true }, Tick{}, pingN1},
		},
		"a leader that is heard after the probe lives": {
			{1, nil, n1IsDead, asks(1)},
			{2, heard(2), Responded{"n3", 1, Granted}, pingN1},
		},
		"a probe of an earlier term does not count": {
			{1, func(v *View) { v.Term = 6 }, n1IsDead, pingN1},
		},
		"without a quorum it asks again, and does not stand": {
			{1, nil, n1IsDead, asks(1)},
			{2, nil, Responded{"n3", 1, Refused}, nil},
			{7, nil, Tick{}, do(Ask{"n3", 1, equal})},
			{101, nil, Tick{}, nil},
			{106, nil, Tick{}, asks(2)},
			{107, nil, Responded{"n3", 1, Granted}, nil}, // too late
			{1100, nil, Tick{}, nil},
			{1299, nil, Tick{}, nil}, // the others seem to be lost too
			{1300, nil, Tick{}, asks(3)},
		},
		"it waits a moment for the last voter": {
			{1, five, n1IsDead, fiveAsks},
			{2, nil, Responded{"n3", 1, Granted}, nil},
			{3, nil, Responded{"n4", 1, Granted}, nil},
			{13, nil, Tick{}, do(Stand{5})},
		},
		"the last voter is the better candidate": {
			{1, five, n1IsDead, fiveAsks},
			{2, nil, Responded{"n3", 1, Granted}, nil},
			{3, nil, Responded{"n4", 1, Granted}, nil},
			{4, nil, Responded{"n5", 1, Better}, nil},
		},
		"a follower of a living leader grants nothing": {
			{1, nil, Asked{"n3", longer}, do(Respond{Refused}, Ping{"n1"})},
		},
		"the longer log wins, and then the lower id": {
			{1, nil, n1IsDead, asks(1)},
			{2, nil, Asked{"n3", shorter}, do(Respond{Better})},
			{2, nil, Asked{"n3", Candidacy{5, Position{4, 9}}}, do(Respond{Better})}, // it ends in an earlier term
			{2, nil, Asked{"n3", equal}, do(Respond{Better})},
			{2, nil, Asked{"n3", Candidacy{4, Position{5, 8}}}, do(Respond{Refused})},
			{2, nil, Asked{"n1", equal}, do(Respond{Granted})},
			{2, nil, Asked{"n3", longer}, do(Respond{Granted})},
		},
		"a node that has granted a pre-vote does not stand": {
			{1, nil, n1IsDead, asks(1)},
			{2, nil, Asked{"n3", longer}, do(Respond{Granted})},
			{3, nil, Responded{"n3", 1, Granted}, nil},
			{101, nil, Tick{}, nil},
			{102, nil, Tick{}, asks(2)},
		},
		"a node without a vote does not stand": {
			{1, func(v *View) { v.Voters = []string{"n1", "n3"} }, n1IsDead, nil},
			{2, nil, Asked{"n3", equal}, do(Respond{Granted})},
		},
		"a cluster of one needs no pre-vote": {
			{0, func(v *View) { v.Leader, v.Voters = "", []string{"n2"} }, Tick{}, do(Stand{5})},
		},
		"an election is not disturbed, the longer the slower the disk": {
			{0, func(v *View) { v.Term, v.Leader, v.Sync = 6, "", 150*ms }, Tick{}, nil},
			{900, nil, Asked{"n3", Candidacy{6, Position{5, 8}}}, do(Respond{Refused})},
			{949, nil, RaftAsked{Position{5, 8}}, do(Respond{Refused})},
			{950, nil, RaftAsked{Position{5, 8}}, do(Respond{Granted}, Ask{"n1", 1, Candidacy{6, Position{5, 7}}}, Ask{"n3", 1, Candidacy{6, Position{5, 7}}})},
		},
		"a leader that dies right after its election is replaced at once": {
			{0, func(v *View) { v.Term = 6 }, Tick{}, pingN1},
			{1, nil, FoundDead{"n1", 6, at(0)}, do(Ask{"n1", 1, Candidacy{6, Position{5, 7}}}, Ask{"n3", 1, Candidacy{6, Position{5, 7}}})},
		},
		"a reluctant node lets the others go first": {
			{1, is(Reluctant), n1IsDead, nil},
			{2, nil, Asked{"n3", equal}, do(Respond{Granted})},
			{200, nil, Tick{}, nil},
			{201, nil, Tick{}, asks(1)},
		},
		"a loading node does not stand": {
			{1, is(CannotApply), n1IsDead, nil},
			{2, nil, Asked{"n3", equal}, do(Respond{Granted})},
			{9000, nil, Tick{}, nil},
		},
		"unless nobody wins without its entries": {
			{1, is(CannotApply), n1IsDead, nil},
			{2, nil, Asked{"n3", shorter}, do(Respond{Refused})},
			{301, nil, Asked{"n3", shorter}, do(Respond{Refused})},
			{302, nil, Tick{}, asks(1)},
			{303, nil, Asked{"n3", equal}, do(Respond{Granted})}, // n3 has them now
			{9000, nil, Tick{}, nil},
		},
		"it also learns that from a candidate of an earlier release": {
			{1, is(CannotApply), n1IsDead, nil},
			{500, nil, RaftAsked{Position{4, 9}}, do(Respond{Granted})},
			{800, nil, Tick{}, asks(1)},
		},
		"a node whose log disk hangs never stands": {
			{1, is(CannotWrite), n1IsDead, nil},
			{2, nil, Asked{"n3", shorter}, do(Respond{Refused})},
			{9000, nil, Tick{}, nil},
		},
		"a leader gives up the lead if a quorum is cut off": {
			{0, leads(cutOff, Report{}), Tick{}, nil},
			{50, leads(cutOff, Report{CutOff: true, Age: 2 * time.Second}), Tick{}, nil},
			{100, leads(cutOff, cutOff), Tick{}, do(Transfer{})},
			{2000, nil, Tick{}, nil},
			{2100, nil, Transferred{}, nil}, // it has failed
			{3100, nil, Tick{}, do(Transfer{})},
		},
		"one of two is no quorum": {
			{0, leads(cutOff), Tick{}, nil},
		},
	} {
		t.Run(name, func(t *testing.T) { play(t, rows...) })
	}
}

func TestAFollowerIsCutOffOnceItsPingsHaveFailedForHalfASecond(t *testing.T) {
	var failing []row
	for millis := 0; millis <= 600; millis += 200 {
		failing = append(failing, row{millis, heard(millis), Tick{}, pingN1}, row{millis + 1, nil, Pinged{"n1", false}, nil})
	}
	then := func(rows ...row) []row { return slices.Concat(failing, rows) }
	for name, c := range map[string]struct {
		rows []row
		from string
	}{
		"for 400 ms":              {failing[:6], ""},
		"for 600 ms":              {failing, "n1"},
		"then one gets through":   {then(row{800, nil, Tick{}, pingN1}, row{801, nil, Pinged{"n1", true}, nil}), ""},
		"then another node leads": {then(row{700, func(v *View) { v.Term, v.Leader = 6, "n3" }, Tick{}, do(Ping{"n3"})}), ""},
		"then none is heard":      {then(row{1000, nil, Tick{}, asks(1)}), ""},
		"one ping during a pause": {[]row{{0, nil, Tick{}, pingN1}, {9000, heard(9000), Pinged{"n1", false}, pingN1}}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			e, _ := play(t, c.rows...)
			if from, _ := e.CutOffFrom(); from != c.from {
				t.Errorf("it is cut off from %q, want %q", from, c.from)
			}
		})
	}
}

func TestTheTickComesWhenTheLeaderHasBeenSilentForTooLong(t *testing.T) {
	e, v := play(t, row{390, nil, Tick{}, pingN1})
	if next := e.Next(at(390), v); next != 9*ms {
		t.Errorf("the next tick is due after %v, want 9ms", next)
	}
}

func TestACandidacyIsSentAsEarlierReleasesReadIt(t *testing.T) {
	const want = `[{"term":5,"last_term":4,"last_index":7},0,1,2]`
	if got, err := json.Marshal([]any{Candidacy{5, Position{4, 7}}, Refused, Granted, Better}); err != nil || string(got) != want {
		t.Errorf("%s, %v, want %s", got, err, want)
	}
}
