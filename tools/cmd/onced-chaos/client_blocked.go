package main

import (
	"context"
	"fmt"
	"net/url"

	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/tools/chaos/fault"
)

// blockedKeys names the keys that the command has left blocked. It adds the open claims of the default
// namespace that block their keys when their leases expire, since nobody is left to complete them.
func blockedKeys(ctx context.Context, n *fault.Node) (names []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	named := map[string]bool{} // a lease may expire between the two lists
	for _, query := range []string{"state=claimed", "state=blocked&all_namespaces=true"} {
		for after, more := "", true; more; {
			var page struct {
				Keys []struct {
					Namespace, Key, State string
					OnLapse               string `json:"on_lapse"`
				}
				Next string
			}
			if err := (&statusClient{n.Client}).get(ctx, n.API()+"/v1/keys?"+query+after, &page); err != nil {
				return names, err
			}
			for _, k := range page.Keys {
				if name := keyName(k.Namespace, k.Key); !named[name] && (k.State != "claimed" || k.OnLapse == "block") {
					names, named[name] = append(names, name), true
				}
			}
			after, more = "&after="+url.QueryEscape(page.Next), page.Next != ""
		}
	}
	return names, nil
}

func keyName(namespace, key string) string {
	if namespace == protocol.DefaultNamespace {
		return key
	}
	return fmt.Sprintf("%s (namespace %q)", key, namespace)
}
