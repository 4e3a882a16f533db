package gateway

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/onced/onced/gateway/config"
)

// This file is the part of the property test (property_test.go) in which a customer has a session
// that is as demanding as those of real frameworks.

// strictLogin is that session.
type strictLogin struct {
	account string // "" once the login has ended
	serial  int    // of the one cookie that is valid
	rotates bool   // /me replaces the cookie
	null    bool   // /me responds to an ended login with 200 and null
}

const strictCookie = "session=strict-"

// serve responds to /me, and refuses requests without a valid login. It returns false for all others.
func (l *strictLogin) serve(w http.ResponseWriter, r *http.Request) bool {
	valid := l.account != "" && r.Header.Get("Origin") != "" && r.Header.Get("Cookie") == fmt.Sprint(strictCookie, l.serial)
	switch isIdentity := r.URL.Path == "/me"; {
	case !valid && isIdentity && l.null:
		fmt.Fprint(w, "null")
	case !valid:
		w.WriteHeader(http.StatusUnauthorized)
	case isIdentity:
		if l.rotates {
			l.serial++
			w.Header().Set("Set-Cookie", fmt.Sprint(strictCookie, l.serial))
		}
		fmt.Fprintf(w, `{"id":%q,"sub":%[1]q}`, l.account)
	default:
		return false
	}
	return true
}

// tryStrictLogin has a customer buy, switch accounts, buy again with a retry at a new gateway, and
// come back after the login has ended. Gateway 1 has the second configuration.
func (r *trial) tryStrictLogin() {
	if !r.configs[1].resolved.Scope.Has(config.CallerNamespace) {
		return
	}
	login, cookie := &r.shop.login, strictCookie+"0"
	r.shop.with(func() { *login = strictLogin{rotates: r.oneIn(3), null: r.oneIn(2)} })
	buy := func(account string, tries int) (status int) {
		r.shop.with(func() { login.account = account })
		o := &order{customer: account, name: "for-" + account, path: "/charges", card: "visa"}
		o.firstKey = o.name + pick(r.Rand, "", "-6f1c2a9e-77b0-4c3d-9a55")
		for try := range tries {
			if try > 0 {
				r.restart(1)
			}
			c := r.request(o, o.firstKey)
			c.header.Del("Authorization")
			c.header.Del("X-User")
			c.header.Set("Cookie", cookie)
			c.header.Set("Origin", "https://shop.example")
			a := r.do(o, 1, "pay", c)
			if set := a.header.Get("Set-Cookie"); strings.HasPrefix(set, strictCookie) {
				cookie = set
			}
			status = a.status
			if r.configs[1].resolved.MaxResponse < 100 && strings.Contains(a.body, `"original_status":201`) {
				status = http.StatusCreated // the response came from an outcome check, and was too large to keep
			}
		}
		r.judge(o)
		return status
	}
	if buy("home", 1) >= http.StatusBadRequest {
		r.fail("for-home", "a customer with a valid login cannot buy")
	}
	buy("office", 2)
	if buy("", 1) != http.StatusUnauthorized {
		r.fail("for-", "a customer whose login has ended is not told so")
	}
}
