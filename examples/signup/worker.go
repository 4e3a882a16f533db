package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/onced/onced/client"
)

// cursor is the data of the resource that says how far a worker has come.
type cursor struct {
	Worker string `json:"worker"` // a unique field
	After  string `json:"after"`  // the id of the last user whose mail was sent
}

// work sends one mail to each user, until ctx ends or an error stops it.
func work(ctx context.Context, onced *client.Client) error {
	at, savedID, err := loadCursor(ctx, onced)
	if err != nil {
		return err
	}
	for resource, err := range onced.FollowResources(ctx, at.After) {
		if err != nil {
			return err
		}
		var u user
		if json.Unmarshal(resource.Data, &u) != nil || u.Email == "" {
			continue // the cursor is in the feed too, and a save for it would never end
		}
		ctx := context.WithoutCancel(ctx) // a shutdown lets this mail finish
		send := func(context.Context, client.Claim) error { return sendWelcome(resource.ID, u.Email) }
		if err := onced.Do(ctx, "welcome:"+resource.ID, send, client.DoOptions{Lease: *lease}); err != nil {
			return err // also for a blocked key: to go on could lose its mail
		}
		at.After = resource.ID
		saved, err := onced.CreateResource(ctx, at, client.CreateOptions{Replaces: savedID})
		if err != nil {
			return fmt.Errorf("save the cursor: %w", err)
		}
		savedID = saved.ID
	}
	return nil
}

// loadCursor returns the saved cursor and the id of its resource. Before the first save, that id is "".
func loadCursor(ctx context.Context, onced *client.Client) (at cursor, id string, _ error) {
	at.Worker = "welcome"
	saved, err := onced.FindResource(ctx, "worker", at.Worker)
	if errors.Is(err, client.ErrNotFound) {
		return at, "", nil
	} else if err != nil {
		return at, "", err
	}
	err = json.Unmarshal(saved.Data, &at)
	return at, saved.ID, err
}

// sendWelcome stands for a mail server.
func sendWelcome(id, email string) error {
	file, err := os.OpenFile(*mailbox, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("%w: %w", client.ErrNothingDone, err) // so the next start sends the mail
	}
	_, err = fmt.Fprintf(file, "%s to %q: Welcome!\n", id, email)
	return errors.Join(err, file.Close())
}
