package system

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/onced/onced/internal/tests/eventually"
	"github.com/onced/onced/internal/tests/process"
)

// bearerJWT returns the Authorization of a user with the nth access token.
func bearerJWT(user string, n int) string {
	part := func(s string) string { return base64.RawURLEncoding.EncodeToString([]byte(s)) }
	return "Bearer " + part(`{"alg":"HS256"}`) + "." + part(fmt.Sprintf(`{"iss":"shop","sub":%q,"jti":"%d"}`, user, n)) + "." + part("signature")
}

// postWithKey sends an order to a gateway, and returns the status of the response.
func postWithKey(t *testing.T, gateway, path, key, authorization, body string) int {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), "POST", "http://"+gateway+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r.Header = http.Header{"Idempotency-Key": {key}, "Authorization": {authorization}, "Content-Type": {"application/json"}}
	res, err := client.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	return res.StatusCode
}

// chargeOrCrash is a service that gives no response at /crash.
func chargeOrCrash(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/crash" {
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(http.StatusCreated)
}

// TestEveryQueryOfTheDashboardHasData has Prometheus scrape three nodes and a gateway, while
// customers do all that the dashboard shows. Each query must return a number above 0.
func TestEveryQueryOfTheDashboardHasData(t *testing.T) {
	if testing.Short() {
		t.Skip("this test needs Prometheus")
	}
	t.Parallel()
	program := installed(t, "prometheus", "prometheus")
	var dashboard struct {
		Templating struct {
			List []struct{ Name, Type, Query string }
		}
		Panels []struct {
			Title   string
			Targets []struct{ Expr, LegendFormat string }
		}
	}
	text, err := os.ReadFile("../../../deploy/grafana/onced.json")
	if err == nil {
		err = json.Unmarshal(text, &dashboard)
	}
	if err != nil {
		t.Fatal(err)
	}

	c, beside, gateway := startProcesses(t, 3, "--max-store", "1GiB"), newProcesses(t, 1), freeAddr(t)
	beside.runGateway(0, c, "--listen", gateway, "--upstream", serve(t, http.HandlerFunc(chargeOrCrash)), "--service", "shop", byAuthorization, "--config",
		writeFile(t, "routes: [{path: /refuse, same: [order], same-then: refuse}, {path: /warn, same: [order]}]"))
	beside.awaitReady()
	addr := freeAddr(t)
	settings := fmt.Sprintf(`{global: {scrape_interval: 200ms, scrape_timeout: 200ms}, scrape_configs: [
		{job_name: onced, static_configs: [{targets: [%q, %q, %q]}]}, {job_name: onced-gateway, static_configs: [{targets: [%q]}]}]}`,
		c.nodes[0].HTTP, c.nodes[1].HTTP, c.nodes[2].HTTP, beside.nodes[0].HTTP)
	startServer(t, exec.Command(program, "--config.file", writeFile(t, settings), "--storage.tsdb.path", t.TempDir(), "--web.listen-address", addr), &process.Log{}, addr)

	orders := 0
	buy := func() {
		orders++
		key, body := strconv.Itoa(orders), fmt.Sprintf(`{"order":%d}`, orders)
		for _, path := range []string{"/refuse", "/warn"} {
			postWithKey(t, gateway, path, path+key, bearerJWT("ann", 1), body)
			postWithKey(t, gateway, path, path+key, bearerJWT("ann", 1), body) // a retry
			postWithKey(t, gateway, path, path+key, bearerJWT("ann", 2), body) // a retry with a renewed token
			postWithKey(t, gateway, path, path+key+"b", bearerJWT("ann", 1), body)
		}
		postWithKey(t, gateway, "/crash", key, bearerJWT("ann", 1), body)
		c.call(0, "POST", "/v1/keys/"+key+"/claim", `{}`)
		c.call(0, "POST", "/v1/keys/"+key+"/claim", `{}`) // while the first runs
		c.call(0, "POST", "/create", `{"data":`)          // an error of the API
	}
	type series struct {
		Metric map[string]string
		Value  [2]any // the time, and the number as text
	}
	query := func(expr string) (found []series) {
		var response struct {
			Error string
			Data  struct{ Result []series }
		}
		if res, err := client.Get("http://" + addr + "/api/v1/query?query=" + url.QueryEscape(expr)); err == nil {
			_ = json.NewDecoder(res.Body).Decode(&response) // Prometheus responds with plain text while it starts
			res.Body.Close()
		}
		if response.Error != "" {
			t.Fatalf("%s: %s", expr, response.Error)
		}
		return response.Data.Result
	}

	// Grafana replaces its own variables, and those of the dashboard by the jobs that they find.
	variables := []string{"$__rate_interval", "5m", "$__range", "1h"}
	for _, v := range dashboard.Templating.List {
		if m := regexp.MustCompile(`^label_values\((\w+), job\)$`).FindStringSubmatch(v.Query); m != nil {
			var found []series
			eventually.True(t, v.Query, func() bool {
				buy()
				found = query(m[1])
				return len(found) > 0
			})
			variables = append(variables, "$"+v.Name, found[0].Metric["job"])
		}
	}
	mayBeZero := []string{"Nodes unavailable", "Replication lag", "Overload"} // in a healthy cluster
	queries := 0
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries++
			expr := strings.NewReplacer(variables...).Replace(target.Expr)
			label := regexp.MustCompile(`{{(\w+)}}`).FindStringSubmatch(target.LegendFormat)
			hasData := func(s series) bool {
				value, _ := strconv.ParseFloat(s.Value[1].(string), 64)
				return (value > 0 || value == 0 && slices.Contains(mayBeZero, panel.Title)) && (label == nil || s.Metric[label[1]] != "")
			}
			eventually.True(t, panel.Title+": "+expr, func() bool {
				found := slices.ContainsFunc(query(expr), hasData)
				if !found {
					buy()
				}
				return found
			})
		}
	}
	if queries < 20 {
		t.Errorf("the dashboard has only %d queries", queries)
	}

	// The first two panels count no request twice, and miss none. increase() estimates, so it is left out.
	// Each buy has 6 requests that must not run, and 4 that run and get a response.
	for i, each := range []int{6, 4} {
		expr := regexp.MustCompile(`increase|\[1h\]`).ReplaceAllString(strings.NewReplacer(variables...).Replace(dashboard.Panels[i].Targets[0].Expr), "")
		want := strconv.Itoa(each * orders)
		eventually.True(t, fmt.Sprint(want, " as ", expr), func() bool {
			found := query(expr)
			return len(found) == 1 && found[0].Value[1] == want
		})
	}
}
