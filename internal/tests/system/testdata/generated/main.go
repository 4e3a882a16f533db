// This program calls three nodes through client.go, which TestAGeneratedClientWorks generates beside it.
//
//	caller new|restored URL URL URL
package main

import (
	"context"
	"fmt"
	"log"
	"math"
	"os"
	"slices"
	"time"
)

func main() {
	log.SetFlags(log.Lshortfile)
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	phase := os.Args[1]
	var nodes []*ClientWithResponses
	for _, url := range os.Args[2:] {
		nodes = append(nodes, must(NewClientWithResponses(url)))
	}
	useResources(ctx, nodes, phase)
	useKeys(ctx, nodes, phase)
	status := must(nodes[2].GetClusterWithResponse(ctx))
	check(status.JSON200 != nil && len(status.JSON200.Nodes) == 3, status.Body)
}

// useResources leaves one resource, so its create is a replay in the restored cluster.
func useResources(ctx context.Context, nodes []*ClientWithResponses, phase string) {
	create := func(node int, key string) *CreateResponse {
		body := Create{IdempotencyKey: &key, Data: map[string]string{"email": key + "+1@example.com"}}
		created := must(nodes[node].CreateWithResponse(ctx, nil, body))
		check(created.JSON201 != nil, created.Body)
		return created
	}
	kept, id := create(0, "kept").JSON201.Id, create(0, phase).JSON201.Id
	retry := create(1, phase)
	check(retry.JSON201.Id == id && retry.HTTPResponse.Header.Get("Idempotent-Replayed") == "true", retry.Body)

	got := must(nodes[2].GetResourceWithResponse(ctx, id, nil))
	check(got.JSON200 != nil && got.JSON200.Id == id, got.Body)

	pageOfOne := func(params ListResourcesParams) (id string, next *string) {
		page := must(nodes[1].ListResourcesWithResponse(ctx, &params))
		check(page.JSON200 != nil && len(page.JSON200.Resources) == 1, page.Body)
		return page.JSON200.Resources[0].Id, page.JSON200.Next
	}
	found, _ := pageOfOne(ListResourcesParams{Unique: new("email"), Value: &[]string{phase + "+1@example.com"}})
	check(found == id, found)
	first, next := pageOfOne(ListResourcesParams{Limit: new(Limit(1))})
	second, next := pageOfOne(ListResourcesParams{Limit: new(Limit(1)), After: next})
	listed := []string{first, second}
	check(slices.Contains(listed, kept) && slices.Contains(listed, id) && next == nil, listed)

	deleted := must(nodes[0].DeleteResourceWithResponse(ctx, id, nil))
	check(deleted.StatusCode() == 204, deleted.Body)
	got = must(nodes[2].GetResourceWithResponse(ctx, id, nil))
	check(got.ApplicationproblemJSON404 != nil, got.Body)
}

func useKeys(ctx context.Context, nodes []*ClientWithResponses, phase string) {
	key := "jobs/" + phase
	grant := must(nodes[0].ClaimWithResponse(ctx, key, nil, ClaimJSONRequestBody{}))
	check(grant.JSON201 != nil, grant.Body)
	var fence int64 = grant.JSON201.Fence
	check((fence > math.MaxUint32) == (phase == "restored"), grant.Body)

	result := CompleteJSONRequestBody{Fence: fence, Response: ResponseToRecord{Status: 201, Body: new("paid")}}
	completed := must(nodes[1].CompleteWithResponse(ctx, key, result))
	check(completed.JSON200 != nil && completed.JSON200.Fence == fence, completed.Body)

	replay := must(nodes[2].ClaimWithResponse(ctx, key, nil, ClaimJSONRequestBody{}))
	check(replay.JSON200 != nil && *replay.JSON200.Response.Body == "paid", replay.Body)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// check ends the program with its caller's line, unless ok.
func check(ok bool, got any) {
	if !ok {
		log.Output(2, fmt.Sprintf("unexpected: %s", got))
		os.Exit(1)
	}
}
