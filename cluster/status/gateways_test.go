package status

import "testing"

func TestWhichGatewaysDiffer(t *testing.T) {
	all := []Gateway{
		{Service: "orders", Settings: "aa", Upstream: "1"},
		{Service: "orders", Settings: "aa"}, // of release 0.3.0
		{Service: "mail", Settings: "bb"},
		{Service: "payments", Settings: "aa", Upstream: "2"},
		{Service: "payments", Settings: "bb", Upstream: "3"},
		{Service: "refunds", Settings: "aa", Upstream: "4"},
		{Service: "", Settings: "aa", Upstream: "4"},
	}
	MarkDifferences(all)
	for i, want := range []Difference{"", "", "", OtherSettings, OtherSettings, OtherService, OtherService} {
		if all[i].Differs != want {
			t.Errorf("%+v, want %q", all[i], want)
		}
	}
}
