package protocol

import "testing"

func TestCutResourceReturnsTheDataAsItWasSent(t *testing.T) {
	for _, want := range []string{`7`, `{ "id":"b","data":{} }`, `"}"`} {
		if id, data, ok := CutResource([]byte(`{"id":"a","data":` + want + "}")); !ok || string(id) != "a" || string(data) != want {
			t.Errorf("%s became %q, %q, %t", want, id, data, ok)
		}
	}
	for _, other := range []string{``, `{}`, `{"id":"a"}`, `{"data":7,"id":"a"}`, `{"id":"a","data":7`, `["a","data":7}`} {
		if _, _, ok := CutResource([]byte(other)); ok {
			t.Errorf("%s counts as a resource", other)
		}
	}
}
