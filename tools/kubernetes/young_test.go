//go:build linux

package kubernetes

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// mockAPIServer is a Kubernetes of any version, with a StatefulSet of three ready pods. It returns the server's URL.
// The real control plane of these tests has only one version.
func mockAPIServer(t *testing.T, minor, available int) string {
	groups := map[string][]string{
		"v1": {"Service", "Pod", "PersistentVolumeClaim", "Secret"}, "apps/v1": {"StatefulSet", "Deployment"},
		"batch/v1": {"Job", "CronJob"}, "policy/v1": {"PodDisruptionBudget"},
	}
	mux := http.NewServeMux()
	serve := func(pattern, body string) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			io.WriteString(w, body)
		})
	}
	var named []string
	for group, kinds := range groups {
		path := "/api/v1"
		if name, ok := strings.CutSuffix(group, "/v1"); ok {
			path = "/apis/" + group
			named = append(named, fmt.Sprintf(`{"name":%q,"versions":[{"groupVersion":%q,"version":"v1"}]}`, name, group))
		}
		var resources []string
		for _, kind := range kinds {
			resources = append(resources, fmt.Sprintf(`{"name":"%ss","kind":%q,"namespaced":true,"verbs":["get","list"]}`, strings.ToLower(kind), kind))
		}
		serve(path, fmt.Sprintf(`{"kind":"APIResourceList","groupVersion":%q,"resources":[%s]}`, group, strings.Join(resources, ",")))
	}
	serve("/version", fmt.Sprintf(`{"major":"1","minor":"%d","gitVersion":"v1.%[1]d.0"}`, minor))
	serve("/api", `{"kind":"APIVersions","versions":["v1"]}`)
	serve("/apis", `{"kind":"APIGroupList","apiVersion":"v1","groups":[`+strings.Join(named, ",")+`]}`)
	serve("/api/v1/namespaces/default/services", `{"kind":"ServiceList","apiVersion":"v1","items":[]}`)
	serve("/api/v1/namespaces/default/pods/{name}", `{"kind":"Pod","apiVersion":"v1","metadata":{"name":"onced"},"status":{"conditions":[{"type":"Ready","status":"True"}]}}`)
	serve("/apis/apps/v1/namespaces/default/statefulsets/onced", fmt.Sprintf(`{"kind":"StatefulSet","apiVersion":"apps/v1",
		"metadata":{"name":"onced","creationTimestamp":"2020-01-01T00:00:00Z","annotations":{"onced/pods":"earlier"}},
		"spec":{"replicas":3,"minReadySeconds":35,"template":{"spec":{"containers":[]}},"volumeClaimTemplates":[{"spec":{"resources":{"requests":{"storage":"20Gi"}}}}]},
		"status":{"replicas":3,"readyReplicas":3,"availableReplicas":%d}}`, available))
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.URL
}

func TestAnUpgradeWaitsForPodsThatHaveJustBecomeReady(t *testing.T) {
	t.Parallel()
	needPrograms(t, "helm")
	for _, tc := range []struct {
		minor, available int
		values           string
		refused          bool
	}{
		{37, 0, "config.ttl=96h", true},
		{37, 1, "config.ttl=96h", true},
		{37, 2, "config.ttl=96h", false},
		{37, 0, "update.partition=2", false},
		{37, 0, "update.onDelete=true", false},
		{36, 0, "config.ttl=96h", false},
	} {
		dir := workDir(t)
		write(t, dir+"/kubeconfig", fmt.Sprintf("{apiVersion: v1, kind: Config, current-context: c, clusters: [{name: c, cluster: {server: %q}}], contexts: [{name: c, context: {cluster: c}}]}",
			mockAPIServer(t, tc.minor, tc.available)))
		out, err := shell(t, dir, dir+"/kubeconfig", "helm template onced deploy/helm/onced --is-upgrade --dry-run=server --disable-openapi-validation --set "+tc.values)
		if (err != nil) != tc.refused || strings.Contains(out, "Repeat this upgrade in 35 s") != tc.refused {
			t.Errorf("%+v: %v: %.400s", tc, err, out)
		}
	}
}
