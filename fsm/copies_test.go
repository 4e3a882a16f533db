package fsm

import (
	"fmt"
	"strings"
	"testing"
)

// A command is applied. Another one undoes what it did. Then a copy of the first one comes, which
// its sender sent because it got no response.
func TestACopyHasNoEffectAfterALaterCommand(t *testing.T) {
	third := func(kind Kind) *Command {
		return &Command{Kind: kind, Nodes: []*Node{node("n3", "c", 'C')}}
	}
	for name, tc := range map[string]struct {
		before        []*Command
		copied, later *Command
		want          string
	}{
		"a token is created and revoked":    {nil, createToken("a", "shop"), revokeToken("a"), "secrets [  ], nodes n1 n2"},
		"a token is rotated twice":          {[]*Command{createToken("a", "shop")}, rotateToken("a", 2, 0), rotateToken("a", 3, 0), "secrets [  shop], nodes n1 n2"},
		"a token is revoked and made again": {[]*Command{createToken("a", "shop")}, revokeToken("a"), createToken("a", "shop"), "secrets [shop  ], nodes n1 n2"},
		"a node is added and removed":       {nil, third(Kind_ADMIT), third(Kind_DISMISS), "secrets [  ], nodes n1 n2"},
		"a node is removed and added again": {[]*Command{third(Kind_ADMIT)}, third(Kind_DISMISS), third(Kind_ADMIT), "secrets [  ], nodes n1 n2 n3"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.do(&Command{Kind: Kind_FEATURE_LEVEL, Level: CopiesLevel})
			commands := append(tc.before, tc.copied, tc.later)
			for i, c := range commands {
				c.RequestId = requestID(fmt.Sprint(i))
			}
			for _, c := range append(commands, tc.copied) {
				if o := r.do(c); o.Code != Code_OK {
					t.Fatalf("%v: %s", c.Kind, brief(o))
				}
			}
			var nodes []string
			for _, m := range r.Meta().Nodes {
				nodes = append(nodes, m.Id)
			}
			if got := fmt.Sprintf("secrets %s, nodes %s", r.holders("a"), strings.Join(nodes, " ")); got != tc.want {
				t.Errorf("after the copy there are %s; want %s", got, tc.want)
			}
			r.recount()
		})
	}
}
