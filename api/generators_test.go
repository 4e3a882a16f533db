package api

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
)

// This file checks what generators of clients need from openapi.yaml. TestAGeneratedClientWorks, in
// internal/tests/system, runs such a client.

// published returns openapi.yaml as generators get it: with its references resolved, and as plain JSON values.
func published(t *testing.T) (doc *openapi3.T, plain map[string]any) {
	t.Helper()
	doc, err := openapi3.NewLoader().LoadFromData(openAPI)
	if err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(doc)
	if err == nil {
		err = json.Unmarshal(text, &plain)
	}
	if err != nil {
		t.Fatal(err)
	}
	return doc, plain
}

// eachObject visits the objects in a JSON value, at any depth.
func eachObject(path string, value any, visit func(path string, object map[string]any)) {
	switch value := value.(type) {
	case map[string]any:
		visit(path, value)
		for name, field := range value {
			eachObject(path+"/"+name, field, visit)
		}
	case []any:
		for i, element := range value {
			eachObject(fmt.Sprint(path, "/", i), element, visit)
		}
	}
}

func TestOpenAPIIntegersHaveAFormat(t *testing.T) {
	_, plain := published(t)
	eachObject("#", plain, func(path string, schema map[string]any) {
		types, _ := schema["type"].([]any)
		if slices.Contains(append(types, schema["type"]), "integer") && schema["format"] != "int64" && schema["format"] != "int32" {
			t.Errorf("%s has no format, so generators give it 32 bits: add format: int64", path)
		}
	})
}

func TestOpenAPIComponentsHaveDistinctNames(t *testing.T) {
	_, plain := published(t)
	kinds := map[string]string{}
	for kind, components := range plain["components"].(map[string]any) {
		for name := range components.(map[string]any) {
			if other := kinds[name]; other != "" {
				t.Errorf("%s is in %s and in %s, so generators declare its type twice", name, kind, other)
			}
			kinds[name] = kind
		}
	}
}

func TestOpenAPIResponsesMayGainFields(t *testing.T) {
	doc, _ := published(t)
	for _, object := range responseObjects(doc) {
		if open := object.AdditionalProperties.Has; open != nil && !*open {
			t.Errorf("the object with %v is closed, so a new field breaks strict clients", slices.Sorted(maps.Keys(object.Properties)))
		}
	}
}

// The comment at ClaimResult in openapi.yaml has the reason.
func TestOpenAPIGivesAClaimOneResultType(t *testing.T) {
	doc, _ := published(t)
	for _, status := range []int{200, 201} {
		schema := doc.Paths.Value("/v1/keys/{key}/claim").Post.Responses.Status(status).Value.Content[jsonType].Schema.Value
		if len(schema.OneOf) != 1 || schema.OneOf[0].Ref != "#/components/schemas/ClaimResult" {
			t.Errorf("the response %d is no ClaimResult", status)
		}
	}
}

// Generated clients send the default of each field that their user has not set.
func TestOpenAPIDefaultsAreAccepted(t *testing.T) {
	required := map[string]map[string]any{
		"addNode":        {"id": "n4", "raft_addr": "127.0.0.1:7004"},
		"createToken":    {"name": "new", "namespace": "new"},
		"addUniqueField": {"field": "phone"},
	}
	doc, _ := published(t)
	for path, item := range doc.Paths.Map() {
		for method, operation := range item.Operations() {
			query, fields := defaultsOf(item, operation)
			if len(query)+len(fields) == 0 {
				continue
			}
			t.Run(operation.OperationID, func(t *testing.T) {
				s := newService(t, withUnique("email"))
				s.send("POST", "/v1/keys/k/cancel", "").wants(200)
				s.send("POST", "/v1/tokens", `{"name":"t","namespace":"t"}`).wants(201)
				maps.Copy(fields, required[operation.OperationID])
				var body []byte
				if len(fields) > 0 {
					body, _ = json.Marshal(fields)
				}
				target := strings.NewReplacer("{key}", "k", "{name}", "t", "{field}", "email", "{id}", "r").Replace(path) + "?" + query.Encode()
				if a := s.send(method, target, string(body)); a.status >= 300 {
					t.Errorf("%s %s %s gets %s", method, target, body, a.body)
				}
			})
		}
	}
}

// defaultsOf returns the defaults of a call's parameters, and of the fields of its body.
func defaultsOf(item *openapi3.PathItem, operation *openapi3.Operation) (url.Values, map[string]any) {
	query, fields := url.Values{}, map[string]any{}
	for _, parameter := range slices.Concat(item.Parameters, operation.Parameters) {
		if value := parameter.Value.Schema.Value.Default; value != nil {
			query.Set(parameter.Value.Name, fmt.Sprint(value))
		}
	}
	if body := operation.RequestBody; body != nil && body.Value.Content[jsonType] != nil {
		for name, field := range body.Value.Content[jsonType].Schema.Value.Properties {
			if field.Value.Default != nil {
				fields[name] = field.Value.Default
			}
		}
	}
	return query, fields
}
