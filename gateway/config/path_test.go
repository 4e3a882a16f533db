package config

import "testing"

func TestWhichRoutesDeclareALedger(t *testing.T) {
	for path, want := range map[string]bool{
		"/charges": true, "/checkout/": true, "/": true, "/orders/{id}/pay": true, "/orders/{id:[0-9]{1,9}}/pay/": true, "/{shop:[^/]+}/pay": true,
		"/api/{action}": false, "/orders/{id}/": false, "/pay.{format}": false, "/charges{slash:/?}": false, "/api/{rest:.*}": false,
		"/{rest:.*}/pay": false, "/{id:[^x]+}/pay": false, "/{id:\\S+}/pay": false, "/{id:a|b/c}/pay": false,
	} {
		if got := (Route{Path: path, Settle: "/outcome"}).DeclaresLedger(); got != want {
			t.Errorf("%s declares a ledger: %v", path, got)
		}
	}
	for _, settle := range []string{"", SettleOff} {
		if (Route{Path: "/charges", Settle: settle}).DeclaresLedger() {
			t.Errorf("a route with settle %q declares a ledger", settle)
		}
	}
}
