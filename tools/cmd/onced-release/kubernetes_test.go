package main

import (
	"bytes"
	"os"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	policy "k8s.io/api/policy/v1"
	"sigs.k8s.io/json"
	"sigs.k8s.io/yaml"
)

// Kubernetes ignores a misspelt field, or refuses the object.
func TestTheObjectsForKubernetesHaveOnlyFieldsThatItKnows(t *testing.T) {
	for _, name := range []string{"onced.yaml", "sidecar.yaml"} {
		text, err := os.ReadFile("../../../deploy/kubernetes/" + name)
		if err != nil {
			t.Fatal(err)
		}
		for document := range bytes.SplitSeq(text, []byte("\n---\n")) {
			object, err := yaml.YAMLToJSONStrict(document)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			var kind struct{ APIVersion, Kind string }
			if err := yaml.Unmarshal(document, &kind); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			into := map[string]any{
				"v1 Service": &core.Service{}, "policy/v1 PodDisruptionBudget": &policy.PodDisruptionBudget{},
				"apps/v1 StatefulSet": &apps.StatefulSet{}, "apps/v1 Deployment": &apps.Deployment{},
			}[kind.APIVersion+" "+kind.Kind]
			if into == nil {
				t.Fatalf("%s has an object of kind %q %q", name, kind.APIVersion, kind.Kind)
			}
			if unknown, err := json.UnmarshalStrict(object, into); err != nil || len(unknown) > 0 {
				t.Errorf("%s, %s: %v %v", name, kind.Kind, unknown, err)
			}
		}
	}
}
