package jsonbody

import (
	"errors"
	"strings"
	"testing"
)

func TestTheValuesOfAnExpression(t *testing.T) {
	for _, test := range []struct{ name, data, want string }{
		{"email", `{"email":" Ann "}`, `" Ann "`},
		{"lower(email)", `{"email":" \u00c4NN "}`, `" änn "`},
		{"trim(email)", `{"email":"\t\u00a0A n\r\n"}`, `"A n"`},
		{"lower(trim(email))", `{"email":" Ann "}`, `"ann"`},
		{"trim(lower(emails.*))", `{"emails":[" A",7,null,["B"]]}`, `"a" 7 ["B"]`},
		{"lower(email)", `{"email":"A\ud83d"}`, `"A\ud83d"`},
		{"a+b", `{"a":"ab","b":"c"}`, `["ab","c"]`},
		{"a+b", `{"a":"a\",\"b","b":1.0}`, `["a\",\"b",1]`},
		{"a+b", `{"a":"x"}`, ``},
		{"a+b", `{"a":null,"b":1}`, ``},
		{"type+lower(user.email)", `{"type":"U","user":{"email":"A"}}`, `["U","a"]`},
		{"event+seats.*", `{"event":"gala","seats":["A1","A2"]}`, `["gala","A1"] ["gala","A2"]`},
		{"t.event+t.seat", `{"t":[{"event":1,"seat":2},{"event":1,"seat":3}]}`, `[1,2] [1,3]`},
		{"t.event+t.seat", `{"t":[{"event":1,"seat":2},{"event":4,"seat":3}]}`, `several lists`},
		{"t.event+t.seat+x", `{"t":[{"event":1,"seat":2},{"event":4,"seat":3}]}`, ``},
	} {
		var got []string
		err := ParseUnique(test.name).Each([]byte(test.data), func(value []byte) error { got = append(got, string(value)); return nil })
		if errors.Is(err, ErrSeveralLists) {
			got, err = append(got, "several lists"), nil
		}
		if err != nil || strings.Join(got, " ") != test.want || WhyBadUniqueField(test.name) != "" {
			t.Errorf("%s of %s is %v, want %s (%v; %s)", test.name, test.data, got, test.want, err, WhyBadUniqueField(test.name))
		}
	}
}

func TestAWrongExpressionIsRefusedWithItsFix(t *testing.T) {
	const forms = "lower(PATH)"
	for name, advice := range map[string]string{
		"upper(email)": forms, "LOWER(email)": forms, "lower (email)": forms, "lower(email": forms, "lower()": forms, "lower(a+b)": forms, "(a,b)": forms,
		"a&b": forms, "a||b": forms, "email::text": forms, "event + seat": forms, "event+": forms, "lower( email )": forms,
		"event,seat": "event+seat", "event, seat": "event+seat", "event seat": "event+seat", "lower($.email)": "write email",
		"a.*+b.*": "only one part", "a+b+c+d+e+f+g+h+i": "at most 8",
	} {
		if why := WhyBadUniqueField(name); !strings.Contains(why, advice) || IsExpression(name) {
			t.Errorf("%s gets %q, want %q", name, why, advice)
		}
	}
}
