package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/onced/onced/client"
)

// mailTTL is how long a mail's key is remembered. A worker that stays down for longer can repeat its last mail.
const mailTTL = 30 * 24 * time.Hour

// work sends one mail for each order, until an error stops it.
func work(ctx context.Context, onced *client.Client) error {
	mails, err := openProvider(*mailbox)
	if err != nil {
		return err
	}
	cursor := item{Type: "cursor", Worker: "mail"}
	var savedID string
	saved, err := onced.FindResource(ctx, workerField, cursor.Worker)
	if err == nil {
		savedID, err = saved.ID, json.Unmarshal(saved.Data, &cursor)
	}
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return err
	}
	for resource, err := range onced.FollowResources(ctx, cursor.After) {
		if err != nil {
			return err
		}
		var order item
		if json.Unmarshal(resource.Data, &order) != nil || order.Type != "order" {
			continue // the cursor is in the feed too, and a save for it would never end
		}
		if err := mailOnce(ctx, onced, mails, resource.ID, order); err != nil {
			return err
		}
		cursor.After = resource.ID
		saved, err := onced.CreateResource(ctx, cursor, client.CreateOptions{Replaces: savedID})
		if err != nil {
			return fmt.Errorf("save the cursor: %w", err)
		}
		savedID = saved.ID
	}
	return nil
}

func mailOnce(ctx context.Context, onced *client.Client, mails provider, id string, order item) error {
	buyer, err := get(ctx, onced, "user", order.User)
	if errors.Is(err, client.ErrNotFound) {
		return nil // the buyer was erased
	} else if err != nil {
		return err
	}
	send := func(context.Context, client.Claim) error {
		return mails.send(id, buyer.Email, fmt.Sprintf("Your seat at the %s is %s.", order.Event, order.Seat))
	}
	// If a worker has died in Do, onced knows only that the mail may have been sent. Do then asks settle.
	settle := func(context.Context, client.Claim) (*client.Response, error) {
		switch sent, err := mails.hasSent(id); {
		case err != nil:
			return nil, err // the key stays blocked, and stops the worker
		case sent:
			return client.JSON("sent")
		}
		return nil, client.ErrNothingDone
	}
	return onced.Do(ctx, "mail:"+id, send, client.DoOptions{Settle: settle, Lease: *lease, TTL: mailTTL})
}
