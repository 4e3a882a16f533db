package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/mail"
	"regexp"
	"slices"
	"strings"

	"github.com/onced/onced/client"
)

// Each seat has one spelling. Otherwise "A7" and "A07" would both be sold.
var events, seatName = []string{"gala", "matinee"}, regexp.MustCompile(`^[A-Z][1-9][0-9]?$`)

// shop has no state of its own, so any instance can take any retry.
type shop struct{ onced *client.Client }

func (s shop) routes() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /users", post(s.signUp))
	mux.Handle("POST /holds", post(s.hold))
	mux.Handle("POST /orders", post(s.order))
	mux.HandleFunc("DELETE /users/{id}", func(w http.ResponseWriter, r *http.Request) {
		if err := s.erase(r.Context(), r.PathValue("id")); err != nil {
			sendError(w, err)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	})
	return mux
}

func (s shop) signUp(r *http.Request, in item) (*client.Resource, error) {
	if to, _ := mail.ParseAddress(in.Email); to == nil || to.Address != strings.TrimSpace(in.Email) {
		return nil, refusal{http.StatusBadRequest, fmt.Sprintf(`%q is no address: send {"email":"ann@example.com"}`, in.Email)}
	}
	return s.create(r, item{Type: "user", Email: in.Email}, client.CreateOptions{})
}

// hold takes a seat until the hold expires. Nothing has to clean up after a buyer who leaves.
func (s shop) hold(r *http.Request, in item) (*client.Resource, error) {
	if !slices.Contains(events, in.Event) || !seatName.MatchString(in.Seat) {
		return nil, refusal{http.StatusBadRequest, fmt.Sprintf("there is no seat %q at %q: choose A1 to Z99, at one of %q", in.Seat, in.Event, events)}
	}
	if _, err := get(r.Context(), s.onced, "user", in.User); err != nil {
		return nil, err
	}
	return s.create(r, item{Type: "hold", User: in.User, Event: in.Event, Seat: in.Seat}, client.CreateOptions{ExpiresIn: *holdFor})
}

// order replaces a hold in one step, so no rival can get the seat in between. It needs no Idempotency-Key:
// a hold has at most one order, which every retry gets.
func (s shop) order(r *http.Request, in item) (*client.Resource, error) {
	order, err := get(r.Context(), s.onced, "hold", in.Hold)
	if err == nil {
		order.Type, order.Hold = "order", in.Hold
		var created *client.CreateResult
		if created, err = s.onced.CreateResource(r.Context(), order, client.CreateOptions{Replaces: in.Hold}); err == nil {
			return &created.Resource, nil
		}
	}
	if !errors.Is(err, client.ErrNotFound) && !errors.Is(err, client.ErrResourceGone) {
		return nil, err
	}
	// The hold has ended: either an earlier request has replaced it, or it has expired.
	earlier, err := s.onced.FindResource(r.Context(), holdField, in.Hold)
	if errors.Is(err, client.ErrNotFound) {
		return nil, refusal{http.StatusGone, "this hold has expired, or never existed: hold the seat again"}
	}
	return earlier, err
}

// erase forgets a user. The user's orders keep their seats.
func (s shop) erase(ctx context.Context, id string) error {
	if _, err := get(ctx, s.onced, "user", id); err != nil && !errors.Is(err, client.ErrNotFound) { // a retry finds no user
		return err
	}
	return s.onced.EraseResource(ctx, id)
}

// create stores an item once for each Idempotency-Key of its type and its user.
func (s shop) create(r *http.Request, data item, o client.CreateOptions) (*client.Resource, error) {
	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		return nil, client.ErrKeyInvalid
	}
	o.Key = data.Type + ":" + data.User + ":" + key
	created, err := s.onced.CreateResource(r.Context(), data, o)
	if err != nil {
		return nil, err
	}
	return &created.Resource, nil
}

// get returns an item of one type. Without that check, a request could replace an order by naming it as its hold.
func get(ctx context.Context, onced *client.Client, wantType, id string) (found item, _ error) {
	if id == "" {
		return found, refusal{http.StatusBadRequest, fmt.Sprintf("send the field %q, with the id of a %[1]s", wantType)}
	}
	resource, err := onced.GetResource(ctx, id)
	if err != nil {
		return found, err
	}
	if json.Unmarshal(resource.Data, &found) != nil || found.Type != wantType {
		return found, refusal{http.StatusBadRequest, fmt.Sprintf("%q is not the id of a %s", id, wantType)}
	}
	return found, nil
}

// post reads the body of a request, and responds with the resource that create returns.
func post(create func(*http.Request, item) (*client.Resource, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in item
		if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 4096)).Decode(&in); err != nil {
			sendError(w, refusal{http.StatusBadRequest, "send a JSON object: " + err.Error()})
			return
		}
		resource, err := create(r, in)
		if err != nil {
			sendError(w, err)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated)
		_ = json.NewEncoder(w).Encode(resource) // the client may have disconnected
	}
}

// refusal is an error that the shop's clients may see. onced's own errors can name another buyer's resource.
type refusal struct {
	status int
	text   string
}

func (r refusal) Error() string { return r.text }

func sendError(w http.ResponseWriter, err error) {
	r, ok := errors.AsType[refusal](err)
	switch {
	case ok:
	case errors.Is(err, client.ErrDuplicateResource):
		r = refusal{http.StatusConflict, "this address or seat is taken: to try again later, use a new Idempotency-Key"}
	case errors.Is(err, client.ErrNotFound):
		r = refusal{http.StatusNotFound, "there is no such user"}
	case errors.Is(err, client.ErrResponseNotKept):
		r = refusal{http.StatusGone, "what this Idempotency-Key has created was erased"}
	case errors.Is(err, client.ErrKeyReused):
		r = refusal{http.StatusUnprocessableEntity, "this Idempotency-Key belongs to another request"}
	case errors.Is(err, client.ErrKeyInvalid):
		r = refusal{http.StatusBadRequest, "send the header Idempotency-Key, with up to 200 visible ASCII characters"}
	default:
		log.Print(err)
		r = refusal{http.StatusServiceUnavailable, "send the same request again"}
	}
	http.Error(w, r.text, r.status)
}
