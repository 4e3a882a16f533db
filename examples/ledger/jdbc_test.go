package main

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/onced/onced/internal/tests/needs"
)

func TestTheJavaExampleRuns(t *testing.T) {
	t.Parallel()
	d := newDatabase(t, "CREATE TABLE booked (charge text)")
	needs.Program(t, "javac", "default-jdk-headless") // without it, java cannot run a source file
	driver := cmp.Or(os.Getenv("JDBC_JAR"), "/usr/share/java/postgresql.jar")
	if _, err := os.Stat(driver); err != nil {
		needs.Unmet(t, "this test needs %s (Debian's package: libpostgresql-jdbc-java), or the driver's path in JDBC_JAR", driver)
	}
	java := exec.Command("java", "-XX:TieredStopAtLevel=1", "-cp", driver, "Shop.java")
	java.Env = append(os.Environ(), fmt.Sprintf("DATABASE_URL=jdbc:postgresql://%s/postgres?user=shop&password=%s&currentSchema=%s", postgres.addr, postgres.password, d.schema))
	java.Stderr = t.Output()
	out, err := java.Output()
	const want = `200 {"Onced-Fence": "5", "Onced-Outcome": "none"}
503 {"Retry-After": "1", "Content-Type": "application/json"} {"error": "this attempt came too late: send the request again"}
charge late 1
201 {"Content-Type": "application/json"} "ch_late"
charge met 2
charge met 2
200 marked {"Onced-Fence": "7", "Content-Type": "application/json", "Onced-Outcome": "201"} "ch_met"
201 marked {"Content-Type": "application/json"} "ch_met"
200 marked {"Onced-Fence": "8", "Onced-Outcome": "none"}
charge lost 3
the outcome is unknown: no answer
408 marked {}
charge lost 3
200 marked {"Onced-Fence": "8", "Content-Type": "application/json", "Onced-Outcome": "201"} "ch_lost"
charge refused "bad card"
402 marked {"Content-Type": "application/json"} "declined"
no work named refund
`
	if err != nil || string(out) != want {
		t.Errorf("%v, and it printed\n%swant\n%s", err, out, want)
	}
	d.wants("ch_late ch_lost ch_met", "SELECT string_agg(charge, ' ' ORDER BY charge) FROM booked")
}
