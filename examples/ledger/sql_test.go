package main

import (
	"database/sql"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/onced/onced/client"
	"github.com/onced/onced/internal/tests/eventually"
)

// step calls a function of the ledger. It returns "work INPUT", "STATUS HEADERS BODY", or the error.
func step(q querier, call string) string {
	return result(q, `SELECT CASE WHEN work THEN 'work ' || input ELSE concat_ws(' ', status, headers, encode(body, 'escape')) END FROM `+call)
}

func wantsStep(t *testing.T, q querier, call, want string) {
	t.Helper()
	if got := step(q, call); !strings.Contains(got, want) {
		t.Errorf("%s: got %s, want %s", call, got, want)
	}
}

func begin(operation string, fence int) string {
	return fmt.Sprintf(`onced_begin('%s', '%d', 'charge', '{"a":1,"b":2}', '23 hours', NULL)`, operation, fence)
}

func ask(operation string, fence int) string {
	return fmt.Sprintf(`onced_outcome('%s', '%d', NULL)`, operation, fence)
}

const (
	work    = `work {"a":1,"b":2}`
	tooLate = `503 {"Retry-After": "1"`
	none    = `"Onced-Outcome": "none"`
	pending = `"Onced-Outcome": "pending"`
)

func (d *database) transaction(level sql.IsolationLevel) *sql.Tx {
	d.t.Helper()
	tx, err := d.BeginTx(d.t.Context(), &sql.TxOptions{Isolation: level})
	if err != nil {
		d.t.Fatal(err)
	}
	return tx
}

// finish ends an operation with 201.
func (d *database) finish(operation string) {
	d.t.Helper()
	d.exec(fmt.Sprintf(`SELECT onced_finish('%s'); SELECT onced_answer('%[1]s', 201, '{"A":"b"}', '{"z":1, "a":2}')`, operation))
}

func TestTheFileCanBeAppliedAgainAndAtTheSameTime(t *testing.T) {
	t.Parallel()
	d := newSchema(t)
	var instances sync.WaitGroup
	for range 4 {
		instances.Go(func() {
			if _, err := d.Exec(client.LedgerSQL); err != nil {
				t.Error(err)
			}
		})
	}
	instances.Wait()
	wantsStep(t, d, begin("op", 5), work)
	busy := d.transaction(sql.LevelDefault) // it does not wait for requests either
	wantsStep(t, busy, begin("other", 6), work)
	d.exec("SET LOCAL lock_timeout = '30s';" + client.LedgerSQL)
	wantsStep(t, d, ask("op", 5), work)
}

func TestAnAttemptThatComesAfterItsOutcomeCheckIsRefused(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	for _, s := range [][2]string{
		{ask("op", 5), `200 {"Onced-Fence": "5", ` + none}, {begin("op", 5), tooLate}, {begin("op", 4), tooLate},
		{ask("op", 4), none}, {begin("op", 5), tooLate},
		{ask("op", 9), none}, {begin("op", 9), tooLate},
		{begin("op", 10), work}, {ask("op", 5), work}, {begin("op", 11), work},
		{`onced_outcome('far', '18446744073709551614', NULL)`, none},
		{`onced_begin('far', '18446744073709551614', 'charge', '1', NULL, NULL)`, tooLate},
		{`onced_begin('far', '18446744073709551615', 'charge', '1', NULL, NULL)`, "work 1"},
	} {
		wantsStep(t, d, s[0], s[1])
	}
	d.wants("false", "SELECT onced_refuse('op', 99)")
	d.finish("op")
	wantsStep(t, d, begin("op", 1), `201 {"A": "b"} {"z":1, "a":2}`)
	wantsStep(t, d, ask("op", 99), `200 {"A": "b", "Onced-Fence": "99", "Onced-Outcome": "201"} {"z":1, "a":2}`)
}

func TestAnotherInputGets422(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	wantsStep(t, d, begin("op", 5), work)
	wantsStep(t, d, `onced_begin('op', '6', 'charge', '{"b": 2, "a": 1}', '23 hours', NULL)`, work)
	wantsStep(t, d, `onced_begin('op', '7', 'refund', '{"a":1,"b":2}', '23 hours', NULL)`, "422 ")
	d.finish("op")
	wantsStep(t, d, `onced_begin('op', '8', 'charge', '{"a":1,"b":3}', '23 hours', NULL)`, "422 ")
	wantsStep(t, d, ask("op", 8), `"Onced-Outcome": "422"`) // that 422 was lost
	wantsStep(t, d, ask("op", 5), `"Onced-Outcome": "201"`)

	wantsStep(t, d, `onced_begin('nul', '5', 'charge', '"\u0000"', '23 hours', NULL)`, `work "\u0000"`)
	wantsStep(t, d, `onced_begin('nul', '6', 'charge', '"\u0000"', '23 hours', NULL)`, `work "\u0000"`)
	wantsStep(t, d, `onced_begin('nul', '7', 'charge', '"\u0000x"', '23 hours', NULL)`, "422 ")
}

func TestARetryHasTheSameFingerprintOrAnEqualInput(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	request := func(fence int, kind, input, fingerprint string) string {
		return fmt.Sprintf(`onced_begin('op', '%d', '%s', '%s', '23 hours', %s)`, fence, kind, input, fingerprint)
	}
	check := func(fence int, fingerprint string) string {
		return fmt.Sprintf(`onced_outcome('op', '%d', %s)`, fence, fingerprint)
	}
	for _, stored := range [][2]string{{"work 4200", "work 4200"}, {"201 ", `"Onced-Outcome": "201"`}} { // begun, then done
		response, outcome := stored[0], stored[1]
		d.exec("DELETE FROM onced_ledger")
		wantsStep(t, d, check(1, "'ff'"), none)
		wantsStep(t, d, request(2, "charge", "4200", "'aa'"), "work 4200")
		if response == "201 " {
			d.finish("op")
		}
		for _, s := range [][2]string{
			{request(3, "charge", "4500", "'aa'"), response}, {check(3, "'aa'"), outcome},
			// Another request is delayed. After none it does nothing, although its input is equal.
			{check(4, "'bb'"), none}, {check(3, "'bb'"), none},
			{request(4, "charge", "4200", "'bb'"), "503 "}, {request(4, "charge", "4200", "NULL"), "503 "}, {check(4, "'bb'"), none},
			{request(3, "charge", "4200", "'aa'"), response},
			// Fingerprints that were accepted stay so.
			{request(5, "charge", "4200", "'bb'"), response}, {check(5, "'bb'"), outcome}, {check(6, "'bb'"), outcome},
			{request(7, "charge", "4200", "'cc'"), response}, {check(8, "'bb'"), outcome}, {check(8, "'cc'"), outcome},
			{request(9, "charge", "4500", "'bb'"), response},
			{request(10, "charge", "4500", "'dd'"), "422 "}, {check(10, "'dd'"), `"Onced-Outcome": "422"`}, {check(11, "'dd'"), none},
			{request(12, "refund", "4200", "'aa'"), "422 "}, {check(12, "'aa'"), `"Onced-Outcome": "422"`},
			{check(13, "NULL"), outcome}, {check(13, "''"), outcome}, {check(13, "'none'"), outcome}, {ask("op", 13), outcome},
			// A request may lack a fingerprint.
			{`onced_begin('op', '14', 'charge', '4200', '23 hours', NULL)`, response}, {check(14, "'ee'"), outcome}, {check(15, "'ee'"), outcome},
			{request(16, "charge", "4500", "NULL"), "422 "},
		} {
			wantsStep(t, d, s[0], s[1])
		}
	}
	for _, missing := range []string{"NULL", "''", "'none'"} { // two requests without a fingerprint do not have the same
		d.exec("DELETE FROM onced_ledger")
		wantsStep(t, d, request(1, "charge", "4200", missing), "work 4200")
		wantsStep(t, d, request(2, "charge", "4500", missing), "422 ")
		wantsStep(t, d, check(3, "'bb'"), "work 4200")
	}
}

func TestAHeaderFromACustomerIsEncodedAndDoesNotUndoTheBooking(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	for value, want := range map[string]string{
		`/Müller-7`: `/M%C3%BCller-7`, `b\r\nC: d`: `b%0D%0AC: d`, `50%25 \"off\"`: `50%25 "off"`, ``: ``,
		`\u0000 \\u0000 \\\u0000`: `%00 \u0000 \%00`, `\ud83d\uDE00 \ud83d \ude00`: `%F0%9F%98%80 %EF%BF%BD %EF%BF%BD`,
	} {
		step(d, begin("op", 5))
		tx := d.transaction(sql.LevelDefault)
		step(tx, "onced_finish('op')")
		if got := result(tx, `SELECT headers::json ->> 'A' FROM onced_answer('op', 201, $1, '')`, `{"A":"`+value+`"}`); got != want {
			t.Errorf("%s is stored as %s, want %s", value, got, want)
		}
		_ = tx.Rollback() // a failure would show in the next round
	}
}

func TestTheFileRestoresWhatASchemaToolHasDropped(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	for i, drop := range []string{
		"DROP TABLE onced_ledger CASCADE",
		"DROP TYPE onced_step CASCADE; DROP FUNCTION onced_require_answer CASCADE",
		"DROP TRIGGER onced_require_answer ON onced_ledger",
		"ALTER TABLE onced_ledger DROP COLUMN fingerprint",
	} {
		d.exec(drop)
		d.exec(client.LedgerSQL)
		operation := fmt.Sprint(i)
		wantsStep(t, d, begin(operation, 5), work)
		wantsStep(t, d, "onced_finish('"+operation+"')", "has no answer")
		d.finish(operation)
		d.wants(fmt.Sprint(i+1), "SELECT count(*) FROM onced_ledger")
	}
}

func TestTheFunctionsUseTheLedgerOfTheirOwnSchema(t *testing.T) {
	t.Parallel()
	d, tenant := newDatabase(t), newDatabase(t)
	wantsStep(t, d, ask("op", 9), none)
	wantsStep(t, d, tenant.schema+"."+begin("op", 5), work)
	wantsStep(t, d, tenant.schema+"."+ask("op", 5), work)
	wantsStep(t, d, tenant.schema+".onced_finish('op')", "has no answer")
	d.wants("false", "SELECT "+tenant.schema+".onced_refuse('op', 9)")
	const old = "UPDATE onced_ledger SET changed_at = now() - interval '3 days', repeat_until = NULL"
	tenant.exec(old)
	d.exec("SELECT " + tenant.schema + ".onced_resolve('op', 402, '{}')")
	tenant.exec(old)
	d.exec(old)
	d.wants("1", "SELECT "+tenant.schema+".onced_clean_up('24 hours')")
	tenant.wants("0", "SELECT count(*) FROM onced_ledger")
	d.wants("refused", "SELECT state FROM onced_ledger")
}

func TestAChargeIsRepeatedOnlyWithinRepeatFor(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	wantsStep(t, d, begin("op", 5), work)
	d.exec(`UPDATE onced_ledger SET repeat_until = repeat_until - interval '22 hours 50 minutes'`)
	wantsStep(t, d, begin("op", 6), work) // which does not extend the time
	d.exec(`UPDATE onced_ledger SET repeat_until = repeat_until - interval '10 minutes'`)
	wantsStep(t, d, ask("op", 6), pending)
	wantsStep(t, d, begin("op", 7), "408 ")
	d.wants("begun", "SELECT state FROM onced_ledger")
}

func TestMisuseIsRefusedAndLeavesTheRowBegun(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	wantsStep(t, d, begin("op", 5), work)
	wantsStep(t, d, ask("refused", 5), none)
	for call, want := range map[string]string{
		`onced_finish('op')`:                                  "call onced_finish and onced_answer in one transaction",
		`onced_answer('op', 201, NULL, NULL)`:                 "is not yours to answer",
		`onced_finish('missing')`:                             "is not begun",
		`onced_finish('refused')`:                             "is not begun",
		`onced_begin('new', 'x', 'charge', '1', NULL, NULL)`:  "400 ",
		`onced_begin('new', NULL, 'charge', '1', NULL, NULL)`: "400 ",
		`onced_begin('new', '1', NULL, '1', NULL, NULL)`:      "needs a kind",
		`onced_begin('new', '1', 'charge', '{', NULL, NULL)`:  "invalid input syntax for type json",
		`onced_outcome(NULL, '1', NULL)`:                      "400 ",
		`onced_outcome('new', '-1', NULL)`:                    "400 ",
	} {
		wantsStep(t, d, call, want)
	}
	responses := map[string]string{`201, '{"Onced-Outcome":"none"}'`: "cannot be stored", `201, '{"A":1}'`: "cannot be stored", `201, '{"A: b":"c"}'`: "cannot be stored"}
	for status := range strings.FieldsSeq("NULL 100 307 308 401 408 421 425 429 500 503") {
		responses[status+", NULL"] = "is not final"
	}
	for response, want := range responses {
		if _, err := d.Exec(`SELECT onced_finish('op'); SELECT onced_answer('op', ` + response + `, '')`); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the response %s: got %v, want %s", response, err, want)
		}
	}
	d.wants("begun refused", "SELECT string_agg(state, ' ' ORDER BY operation) FROM onced_ledger")
}

// The second caller comes while the transaction of the first is open, and must wait for its end.
func TestTwoCallersAtEveryIsolationLevel(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	finishes := []string{"onced_finish('op')", "onced_answer('op', 201, NULL, 'first')"}
	for _, level := range []sql.IsolationLevel{sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable} {
		for name, tc := range map[string]struct {
			before       string
			first        []string
			rollsBack    bool
			second, want string
		}{
			"an outcome check waits for begin":         {first: []string{begin("op", 5)}, second: ask("op", 5), want: work},
			"begin waits for an outcome check":         {first: []string{ask("op", 5)}, second: begin("op", 5), want: tooLate},
			"begin waits for a later outcome check":    {before: ask("op", 4), first: []string{ask("op", 5)}, second: begin("op", 5), want: tooLate},
			"an outcome check waits for a later begin": {before: ask("op", 4), first: []string{begin("op", 5)}, second: ask("op", 5), want: work},
			"begin is rolled back":                     {first: []string{begin("op", 5)}, rollsBack: true, second: ask("op", 5), want: none},
			"two finish":                               {before: begin("op", 5), first: finishes, second: "onced_finish('op')", want: "201 {} first"},
			"finish is rolled back":                    {before: begin("op", 5), first: finishes, rollsBack: true, second: "onced_finish('op')", want: work},
		} {
			d.exec("DELETE FROM onced_ledger")
			if tc.before != "" {
				step(d, tc.before)
			}
			first, second := d.transaction(level), d.transaction(level)
			pid := result(second, "SELECT pg_backend_pid()")
			for _, call := range tc.first {
				step(first, call)
			}
			responded := make(chan string, 1)
			go func() { responded <- step(second, tc.second) }()
			err := eventually.NoError(func() error {
				if len(responded) == 0 && result(d, "SELECT cardinality(pg_blocking_pids("+pid+"))") != "1" {
					return fmt.Errorf("%s, %s: the second caller neither waits nor responds", level, name)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			if tc.rollsBack {
				err = first.Rollback()
			} else {
				err = first.Commit()
			}
			got := <-responded
			_ = second.Rollback() // the next case empties the table anyway
			if level != sql.LevelReadCommitted && strings.Contains(got, "SQLSTATE 40001") {
				got = step(d, tc.second) // as the gateway asks again
			}
			if err != nil || !strings.Contains(got, tc.want) {
				t.Errorf("%s, %s: got %s (%v), want %s", level, name, got, err, tc.want)
			}
		}
	}
}

func TestTheLedgerCommitsToDisk(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	step(d, begin("begun", 5))
	for _, call := range []string{begin("op", 5), ask("op", 5), "onced_finish('begun')"} {
		for set, want := range map[string]string{"off": "on", "local": "on", "remote_apply": "remote_apply"} {
			tx := d.transaction(sql.LevelDefault)
			result(tx, "SELECT set_config('synchronous_commit', $1, true)", set)
			step(tx, call)
			if got := result(tx, "SHOW synchronous_commit"); got != want {
				t.Errorf("%s turns synchronous_commit from %s to %s", call, set, got)
			}
			_ = tx.Rollback() // a failure would show in the next round
		}
	}
}

func TestAFrozenHostBlocksNobodyForLong(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	step(d, begin("op", 5))
	const limits = "SELECT current_setting('idle_in_transaction_session_timeout') || ' ' || current_setting('lock_timeout')"
	calls := []string{begin("op", 6), ask("op", 5), "onced_finish('op')"}
	for _, call := range calls {
		for set, want := range map[string]string{"0": "1min 0", "7min": "7min 0", "1h": "1min 0", "86400000": "1min 0"} {
			tx := d.transaction(sql.LevelDefault)
			result(tx, "SELECT set_config('idle_in_transaction_session_timeout', $1, true)", set)
			step(tx, call)
			if got := result(tx, limits); got != want {
				t.Errorf("after %s the limits are %s, want %s", call, got, want)
			}
			_ = tx.Rollback() // a failure would show in the next round
		}
	}
	frozen := d.transaction(sql.LevelDefault)
	wantsStep(t, frozen, "onced_finish('op')", work)
	var others sync.WaitGroup
	for _, call := range calls {
		others.Go(func() { wantsStep(t, d, call, "lock timeout") })
	}
	others.Wait()
}

func TestTheCleanUpCountsFromTheLastChangeAndKeepsBegun(t *testing.T) {
	t.Parallel()
	d := newDatabase(t)
	for _, call := range []string{begin("begun", 5), begin("done", 5), begin("done late", 5), ask("refused", 5), ask("refused again", 5)} {
		step(d, call)
	}
	d.finish("done")
	d.exec(`UPDATE onced_ledger SET changed_at = changed_at - interval '47 hours'`)
	d.wants("0", "SELECT onced_clean_up('24 hours')")
	d.finish("done late")
	step(d, ask("refused again", 6))
	d.exec(`UPDATE onced_ledger SET changed_at = changed_at - interval '2 hours'`)
	d.wants("2", "SELECT onced_clean_up('24 hours')")
	d.wants("begun, done late, refused again", "SELECT string_agg(operation, ', ' ORDER BY operation) FROM onced_ledger")
	if got := result(d, "SELECT onced_clean_up('24')"); !strings.Contains(got, "00:00:24 is too short") {
		t.Errorf("a ttl without a unit: %s", got)
	}
}

// This runs the SQL that docs/gateway/ledger.md shows to operators.
func TestAnOperatorEndsARowThatStaysBegun(t *testing.T) {
	t.Parallel()
	d := newDatabase(t, read(t, "schema.sql"))
	const operation = "5f0c1e"
	step(d, begin(operation, 5))
	blocks := shown(t, "../../docs/gateway/ledger.md", "sql")
	listed := "SELECT max(operation) FROM (" + strings.TrimRight(blocks[0], ";\n") + ") listed"
	const resolve = "SELECT onced_resolve('" + operation + "', 402, '{}')"
	for _, tooEarly := range []string{
		"changed_at = now() - interval '2 hours'",
		"repeat_until = now() - interval '5 minutes'",
		"repeat_until = NULL, changed_at = now() - interval '5 minutes'",
	} {
		d.exec("UPDATE onced_ledger SET " + tooEarly)
		d.wants("", listed)
		if got := result(d, resolve); !strings.Contains(got, "may still be charged") {
			t.Errorf("with %s: %s", tooEarly, got)
		}
	}
	d.exec("UPDATE onced_ledger SET changed_at = now() - interval '2 hours', repeat_until = now() - interval '11 minutes'")
	d.wants(operation, listed)
	typing := d.transaction(sql.LevelDefault)
	if got := result(typing, resolve) + result(typing, "SHOW idle_in_transaction_session_timeout"); got != "0" {
		t.Errorf("the operator's time to type the booking: %s", got)
	}
	_ = typing.Rollback() // a failure would show below
	d.exec(blocks[1])
	wantsStep(t, d, ask(operation, 5), `"Onced-Outcome": "201"} {"id":"ch_9"}`)
	if _, err := d.Exec(blocks[1]); err == nil || !strings.Contains(err.Error(), "is done already") {
		t.Errorf("the second time: %v", err)
	}
	d.wants("1", "SELECT count(*) FROM bookings")
}

// They ignore the fingerprint, so a service that still calls them must fail.
func TestTheFunctionsOf040AreDroppedInTheirSchemaOnly(t *testing.T) {
	t.Parallel()
	upgraded, other := newSchema(t), newSchema(t)
	upgraded.exec(read(t, released040+"ledger.sql"))
	other.exec(read(t, released040+"ledger.sql"))
	upgraded.exec("SET LOCAL search_path = " + upgraded.schema + ", " + other.schema + ";" + client.LedgerSQL + client.LedgerSQL)
	for _, call := range []string{`onced_begin('op', '5', 'charge', '1', NULL)`, `onced_outcome('op', '6')`} {
		if _, err := upgraded.Exec("SELECT " + call); err == nil || !strings.Contains(err.Error(), "does not exist") {
			t.Errorf("%s after the upgrade: %v", call, err)
		}
		other.exec("SELECT " + call)
	}
}
