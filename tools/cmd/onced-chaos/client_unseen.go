package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"

	"github.com/onced/onced/tools/chaos/fault"
	"github.com/onced/onced/tools/chaos/lossy"
)

// unseen is the stored resources whose 201 the tally never saw, so that the client was not told of them.
type unseen struct {
	count   int
	example string
}

// unseenResources cross-checks the tally with the cluster. It compares ids, since in a comparison of
// counts each resource that the client has deleted would hide one that it has stored twice.
func unseenResources(ctx context.Context, n *fault.Node, tally *lossy.Tally) (u unseen, err error) {
	for after, more := "", true; more; {
		page, err := listResources(ctx, n, after)
		if err != nil {
			return u, err
		}
		for _, r := range page.Resources {
			if !tally.Saw(r.ID) {
				u = unseen{u.count + 1, fmt.Sprintf("resource %s has the data %.60s", keyName(r.Namespace, r.ID), r.Data)}
			}
		}
		after, more = "&after="+url.QueryEscape(page.Next), page.Next != ""
	}
	return u, nil
}

type resourcePage struct {
	Resources []struct {
		Namespace, ID string
		Data          json.RawMessage
	}
	Next string
}

// listResources reads one page, which can be larger than statusClient allows.
func listResources(ctx context.Context, n *fault.Node, after string) (page resourcePage, err error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, n.API()+"/resources?all_namespaces=true&limit=1000"+after, nil)
	if err != nil {
		return page, err
	}
	res, err := n.Client.Do(req)
	if err != nil {
		return page, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return page, fmt.Errorf("GET /resources got %s", res.Status)
	}
	err = json.NewDecoder(res.Body).Decode(&page)
	return page, err
}
