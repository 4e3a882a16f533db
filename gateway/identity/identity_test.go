package identity

import (
	"encoding/base64"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/onced/onced/gateway/config"
)

func TestWhereTheGatewayLooks(t *testing.T) {
	router := NewRouter("shop", []config.Route{
		{Path: "/charges", Preset: config.PresetPayment, CallerURL: "/me"},
		{Path: "/push", Preset: config.PresetWebhook},
	}, config.Settings{Namespace: config.AuthorizationNamespace}.WithDefaults(config.Defaults))
	const uuid = "6f1c2a9e-77b0-4c3d-9a55-0d2b1e7c8f34"
	jwt := "Bearer e30." + base64.RawURLEncoding.EncodeToString([]byte(`{"sub":"ann"}`)) + ".c2ln"
	replayed, refused := func(why Reason) string { return fmt.Sprint(why, true) }, func(why Reason) string { return fmt.Sprint(why, false) }
	for _, c := range []struct {
		path, key, authorization, cookie string
		scope                            string
		places                           []string
	}{
		{"/notes", "7", "Bearer t", "", "shop/authorization:", []string{refused(RenewedToken)}},
		{"/notes", "7", "bearer t", "", "shop/authorization:", []string{replayed(Release010), refused(RenewedToken)}},
		{"/notes", uuid, jwt, "", "shop/authorization:", []string{refused(RenewedJWT), refused(ChangedScope), refused(RenewedToken)}},
		{"/charges", uuid, jwt, "", "shop/caller:", []string{replayed(BeforeCallerURL), refused(RenewedJWT), refused(ChangedScope), refused(RenewedToken)}},
		{"/charges", "7", "Bearer t", "s=1", "shop/caller:", []string{refused(BeforeCallerURL), refused(RenewedToken)}},
		{"/charges", uuid, "", "s=1", "shop/caller:", []string{refused(ChangedScope)}},
		{"/Charges/", "7", "Bearer t", "", "shop/caller:", []string{replayed(BeforePreset), refused(RenewedToken)}},
		{"/push", uuid, "", "", "shop/path:", nil},
	} {
		r := httptest.NewRequest("POST", c.path, nil)
		r.Header.Set("Authorization", c.authorization)
		if c.cookie != "" {
			r.Header.Set("Cookie", c.cookie)
		}
		id, err := router.Identify(Request{Match: router.Match(r), Key: Key{c.key, c.key}, CallerID: CallerID("ann")})
		var places []string
		for _, place := range id.Places {
			places = append(places, fmt.Sprint(place.Reason, place.Replayed))
		}
		if err != nil || !strings.HasPrefix(id.Namespace, c.scope) || !slices.Equal(places, c.places) {
			t.Errorf("%+v: %s, %q, %v", c, id.Namespace, places, err)
		}
	}
}
