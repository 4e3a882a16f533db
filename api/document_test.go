package api

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/gorilla/mux"
)

// document is openapi.yaml, made stricter than clients should be: a response has no undocumented field,
// and a recorded response has exactly one kind of body.
var document = sync.OnceValues(func() (*openapi3.T, error) {
	doc, err := openapi3.NewLoader().LoadFromData(openAPI)
	if err != nil {
		return nil, err
	}
	for _, object := range responseObjects(doc) {
		object.WithoutAdditionalProperties()
	}
	doc.Components.Schemas["ClaimResult"].Value.WithAnyAdditionalProperties() // it is only a part of Grant and Record
	recorded := doc.Components.Schemas["Response"].Value
	for _, field := range []string{"body", "body_base64", "body_dropped"} {
		recorded.OneOf = append(recorded.OneOf, (&openapi3.Schema{Required: []string{field}}).NewRef())
	}
	return doc, doc.Validate(context.Background())
})

// responseObjects returns the schemas with named fields in the bodies of all responses, at any depth.
func responseObjects(doc *openapi3.T) (objects []*openapi3.Schema) {
	var visit func(*openapi3.SchemaRef)
	visit = func(ref *openapi3.SchemaRef) {
		if ref == nil || slices.Contains(objects, ref.Value) {
			return
		}
		schema := ref.Value
		if len(schema.Properties) > 0 {
			objects = append(objects, schema)
		}
		visit(schema.Items)
		visit(schema.AdditionalProperties.Schema)
		for _, part := range slices.Concat(schema.AllOf, schema.AnyOf, schema.OneOf, slices.Collect(maps.Values(schema.Properties))) {
			visit(part)
		}
	}
	for _, item := range doc.Paths.Map() {
		for _, operation := range item.Operations() {
			for _, response := range operation.Responses.Map() {
				for _, content := range response.Value.Content {
					visit(content.Schema)
				}
			}
		}
	}
	return objects
}

// documented returns what openapi.yaml says about the call r. It is nil for an unknown path or
// method.
func (s *service) documented(r *http.Request) *openapi3filter.RequestValidationInput {
	s.t.Helper()
	doc, err := document()
	if err != nil {
		s.t.Fatal(err)
	}
	var match mux.RouteMatch
	if s.handler.(*server).router.Match(r, &match); match.Route == nil {
		return nil
	}
	path := match.Route.GetName()
	item := doc.Paths.Value(path)
	if item == nil {
		s.t.Fatalf("path %s is not documented", path)
	}
	method := r.Method
	if method == http.MethodHead {
		method = http.MethodGet
	}
	operation := item.GetOperation(method)
	if operation == nil {
		return nil
	}
	return &openapi3filter.RequestValidationInput{
		Request: r, PathParams: match.Vars,
		Route:   &routers.Route{Spec: doc, Path: path, PathItem: item, Method: method, Operation: operation},
		Options: &openapi3filter.Options{IncludeResponseStatus: true, AuthenticationFunc: openapi3filter.NoopAuthenticationFunc},
	}
}

// checkedResponses has the hashes of the responses that were checked. The validator compiles its schema at
// each call, and some tests get the same response a thousand times.
var checkedResponses sync.Map

// checkDocumented checks a response against openapi.yaml. Fuzz tests turn this off (unchecked).
func (s *service) checkDocumented(r *http.Request, a *response) {
	s.t.Helper()
	if s.unchecked || a.status == http.StatusMethodNotAllowed {
		return
	}
	call := s.documented(r)
	if call == nil {
		return
	}
	response := sha256.Sum256(fmt.Appendln(nil, r.Method, call.Route.Path, a.status, a.header, a.body))
	if _, checked := checkedResponses.LoadOrStore(response, true); checked {
		return
	}
	err := openapi3filter.ValidateResponse(context.Background(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: call,
		Status:                 a.status, Header: a.header, Body: io.NopCloser(strings.NewReader(a.body)),
		Options: call.Options,
	})
	if err != nil {
		s.t.Errorf("%s %s responds with what is not documented: %v\n%d %v\n%s", r.Method, r.URL, err, a.status, a.header, a.body)
	}
	for _, name := range contractHeaders { // ValidateResponse allows undocumented headers
		if a.header.Get(name) != "" && !hasHeader(call.Route.Operation, a.status, name) {
			s.t.Errorf("%s %s responds with %d with the header %s, which is not documented", r.Method, r.URL, a.status, name)
		}
	}
}

// checkRequestDocumented checks an accepted request with this body against openapi.yaml, which must
// allow it. Two exceptions are only described in words: an empty query parameter counts as left
// out, and a body that curl -d declares as a form is JSON.
func (s *service) checkRequestDocumented(r *http.Request, body string) {
	s.t.Helper()
	call := s.documented(r)
	if s.unchecked || call == nil {
		return
	}
	r.Body = io.NopCloser(strings.NewReader(body))
	if r.Header.Get("Content-Type") == formType {
		r.Header.Set("Content-Type", jsonType)
	}
	query := r.URL.Query()
	for name := range query {
		if query.Get(name) == "" {
			query.Del(name)
		}
	}
	r.URL.RawQuery = query.Encode()
	if err := openapi3filter.ValidateRequest(context.Background(), call); err != nil {
		s.t.Errorf("%s %s is accepted, but openapi.yaml does not allow it: %v\n%s", r.Method, r.URL, err, body)
	}
}

// contractHeaders are the headers that clients rely on.
var contractHeaders = []string{"Idempotency-Key", "Idempotency-Ttl", "Idempotent-Replayed", "Location", "Preference-Applied", "Retry-After", "Www-Authenticate"}

func hasHeader(operation *openapi3.Operation, status int, name string) bool {
	response := operation.Responses.Status(status)
	if response == nil {
		return false
	}
	for documented := range response.Value.Headers {
		if http.CanonicalHeaderKey(documented) == name {
			return true
		}
	}
	return false
}
