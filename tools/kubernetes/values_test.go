//go:build linux

package kubernetes

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

// render returns the chart's objects by their kind.
func render(t *testing.T, values string) object {
	t.Helper()
	dir := workDir(t)
	write(t, dir+"/values.yaml", values)
	out, err := shell(t, dir, dir+"/none", "helm template onced deploy/helm/onced --kube-version 1.29.0 --namespace pay-gateway -f values.yaml")
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	objects := object{}
	for document := range strings.SplitSeq(out, "\n---\n") {
		var o object
		check(t, yaml.UnmarshalStrict([]byte(document), &o))
		objects[fmt.Sprint(o["kind"])] = o
	}
	return objects
}

// field returns the JSON at a path such as Service/spec/ports. In a list it takes the first item.
func field(value any, path string) string {
	for name := range strings.SplitSeq(path, "/") {
		if list, ok := value.([]any); ok {
			value = list[0]
		}
		fields, _ := value.(object)
		value = fields[name]
	}
	text, _ := json.Marshal(value) // it was decoded from JSON
	return string(text)
}

func TestValuesReachTheObjects(t *testing.T) {
	t.Parallel()
	needPrograms(t, "helm")
	const (
		node    = "StatefulSet/spec/template/spec/"
		sidecar = "Deployment/spec/template/spec/"
		backup  = "CronJob/spec/jobTemplate/spec/template/spec/"
		scrape  = "PodMonitor/spec/podMetricsEndpoints/"
		pool    = `{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[]}}`
	)
	digest := "sha256:" + strings.Repeat("ab", 32)
	for name, c := range map[string]struct {
		values string
		want   map[string]string
	}{
		"nodes": {`{enabled: true, image: {tag: v, digest: "` + digest + `", pullPolicy: Always},
			serviceAccount: {create: true, annotations: {role: backups}}, podMonitor: {enabled: true, caSecret: ca},
			affinity: {nodeAffinity: ` + pool + `, podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack}]}},
			resources: {limits: {memory: 512Mi, cpu: 500m}}, backup: {enabled: true, volume: {emptyDir: {}}, resources: {requests: {memory: 1Gi}}}}`,
			map[string]string{
				node + "containers/image":           `"registry.example/onced:v@` + digest + `"`,
				node + "containers/imagePullPolicy": `"Always"`,
				node + "containers/resources":       `{"limits":{"cpu":"500m","memory":"512Mi"},"requests":{"cpu":"500m","memory":"512Mi"}}`,
				node + "serviceAccountName":         `"onced"`,
				node + "affinity/nodeAffinity":      pool,
				node + "affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution": `[{"labelSelector":{"matchLabels":{"app":"onced"}},"topologyKey":"kubernetes.io/hostname"},{"topologyKey":"rack"}]`,
				backup + "affinity":                         `{"nodeAffinity":` + pool + `}`,
				backup + "containers/resources/limits":      `{"memory":"1Gi"}`,
				"ServiceAccount/metadata/annotations":       `{"role":"backups"}`,
				"StatefulSet/spec/template/metadata/labels": `{"app":"onced","app.kubernetes.io/component":"node","app.kubernetes.io/instance":"onced","app.kubernetes.io/name":"onced"}`,
				scrape + "tlsConfig":                        `{"ca":{"secret":{"key":"onced-ca.pem","name":"ca"}}}`,
				scrape + "relabelings/replacement":          `"onced/pay-gw/onced"`, // the alerts take "gateway" for gateways
			}},
		"a gateway in the nodes": {`config: {upstream: "http://shop", gateway-addr: ":9001", gateway-timeout: 2m}`,
			map[string]string{node + "terminationGracePeriodSeconds": "210"}},
		"a restore has no ServiceAccount yet": {`{restore: true, serviceAccount: {create: true}}`,
			map[string]string{"Pod/spec/restartPolicy": `"Never"`, "Pod/spec/serviceAccountName": "null"}},
		"a service": {`{affinity: {nodeAffinity: ` + pool + `}, serviceAccount: {name: shop}, podMonitor: {enabled: true},
			gateway: {service: shop, exposeMetrics: true, resources: {limits: {memory: 100Mi}},
			container: {image: shop, readinessProbe: {exec: {command: [ok]}}, securityContext: {privileged: true, runAsNonRoot: false}},
			config: {timeout: 90s, drain-delay: 9500ms, request-timeout: 15s, routes: [{path: /a, timeout: 3m20s}, {path: /b, wait: 1m}]}}}`,
			map[string]string{
				sidecar + "terminationGracePeriodSeconds":  "335", // 10 + 60 + 2 × 15 + 200 + 35
				sidecar + "initContainers/readinessProbe":  `{"exec":{"command":["ok"]},"failureThreshold":2,"periodSeconds":2}`,
				sidecar + "initContainers/securityContext": `{"capabilities":{"drop":["ALL"]},"privileged":true,"runAsNonRoot":false}`,
				sidecar + "containers/resources/requests":  `{"cpu":"100m","memory":"100Mi"}`,
				sidecar + "affinity/nodeAffinity":          pool,
				sidecar + "serviceAccountName":             `"shop"`,
				"Service/spec/ports":                       `[{"name":"http","port":80,"targetPort":"gateway"},{"name":"metrics","port":9101,"targetPort":"metrics"}]`,
				scrape + "port":                            `"metrics"`,
				scrape + "relabelings/replacement":         `"onced-gateway/pay-gateway/shop"`,
			}},
	} {
		objects := render(t, strings.ReplaceAll(c.values, "\t", " "))
		for path, want := range c.want {
			if got := field(objects, path); got != want {
				t.Errorf("%s: %s is %s, want %s", name, path, got, want)
			}
		}
	}
}

// A value without a default is shown as a comment, such as "# config: {ttl: 96h}".
func TestValuesYAMLShowsEveryValue(t *testing.T) {
	type schema struct{ Properties map[string]json.RawMessage }
	values := regexp.MustCompile(`(?m)^( *)# ([a-zA-Z]+: )`).ReplaceAllString(read(t, "../../deploy/helm/onced/values.yaml"), "$1$2")
	// Helm adds global, and gateway.serviceAccountName is in the schema only so that the chart can refuse it with advice.
	shown, parent := map[string]bool{"global": true, "gateway.serviceAccountName": true}, ""
	for _, m := range regexp.MustCompile(`(?m)^(  )?([a-zA-Z]+):`).FindAllStringSubmatch(values, -1) {
		if m[1] == "" {
			parent = m[2]
			shown[parent] = true
		} else {
			shown[parent+"."+m[2]] = true
		}
	}
	var chart schema
	check(t, json.Unmarshal([]byte(read(t, "../../deploy/helm/onced/values.schema.json")), &chart))
	for name, text := range chart.Properties {
		var value schema
		check(t, json.Unmarshal(text, &value))
		if !shown[name] {
			t.Errorf("values.yaml does not show %s", name)
		}
		for child := range value.Properties {
			if !shown[name+"."+child] && name != "affinity" { // its fields are those of Kubernetes
				t.Errorf("values.yaml does not show %s.%s", name, child)
			}
		}
	}
}
