// Signup is a stateless service whose sign-ups are safe to retry at any instance, and a worker that
// sends each user one mail. README.md shows how to run them.
package main

import (
	"cmp"
	"context"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"net/mail"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/onced/onced/client"
)

var (
	listen  = flag.String("listen", "127.0.0.1:8080", "the address to serve")
	nodes   = flag.String("nodes", "127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003", "the nodes of the cluster")
	mailbox = flag.String("mailbox", "mail.txt", "the file that gets the welcome mails")
	worker  = flag.Bool("worker", false, "send the mails instead of serving")
	lease   = flag.Duration("lease", 30*time.Second, "how long a mail's key stays claimed after the worker has died")
)

// emailField is a unique field. onced applies its functions, so we store and search an address as it was typed.
const emailField = "lower(trim(email))"

// rounds is the cost of a new password hash. Each user's number is stored, so you can raise it.
const rounds = 600_000

type credentials struct{ Email, Password string } // the body of a request

type user struct { // the data of a resource
	Email  string `json:"email"`
	Salt   string `json:"salt"`
	Rounds int    `json:"rounds"`
	Hash   []byte `json:"hash"`
}

func (u user) hasPassword(password string) bool {
	sum := hash(password, u.Salt, cmp.Or(u.Rounds, 600_000)) // the example of 0.11.0 stored no rounds
	return subtle.ConstantTimeCompare(sum, u.Hash) == 1
}

func main() {
	flag.Parse()
	onced, err := client.New(client.Config{Nodes: strings.Split(*nodes, ",")})
	if err != nil {
		log.Fatal(err)
	}
	for _, field := range []string{emailField, "worker"} {
		// A search fails if the cluster lacks the unique field, or is still building it.
		if _, err := onced.FindResource(context.Background(), field, ""); err != nil && !errors.Is(err, client.ErrNotFound) {
			log.Fatalf("start the nodes with `scripts/cluster up --unique '%s' --unique worker`: %v", emailField, err)
		}
	}
	if *worker {
		runWorker(onced)
		return
	}
	http.Handle("POST /signup", handle(onced, signUp))
	http.Handle("POST /login", handle(onced, logIn))
	log.Printf("serving http://%s", *listen)
	log.Fatal((&http.Server{Addr: *listen, ReadTimeout: 10 * time.Second}).ListenAndServe())
}

// runWorker runs the worker until a signal ends it. After an error, it exits with the status 1.
func runWorker(onced *client.Client) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	err := work(ctx, onced)
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 25*time.Second)
	defer cancel()
	if err := errors.Join(err, onced.Shutdown(ctx)); err != nil {
		log.Fatalf("the worker has stopped: %v", err)
	}
}

func signUp(onced *client.Client, r *http.Request, in credentials) (status int, text string) {
	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		return http.StatusBadRequest, "send the header Idempotency-Key"
	}
	// Package json has replaced whatever is not UTF-8 with U+FFFD, so other such passwords would match this one.
	if strings.ContainsRune(in.Email+in.Password, utf8.RuneError) {
		return http.StatusBadRequest, "send the e-mail address and the password as UTF-8, without the replacement character U+FFFD"
	}
	id, err := createUser(r.Context(), onced, "signup:"+key, in)
	switch {
	case errors.Is(err, client.ErrDuplicateResource):
		return http.StatusConflict, "this e-mail address is taken"
	case errors.Is(err, client.ErrKeyReused):
		return http.StatusUnprocessableEntity, "this Idempotency-Key belongs to another sign-up"
	case errors.Is(err, client.ErrKeyInvalid):
		return http.StatusBadRequest, "use up to 248 visible ASCII characters as the Idempotency-Key"
	case err != nil:
		return unavailable(err)
	}
	return http.StatusCreated, id
}

// createUser stores a user once per key. Another address or password under that key gets ErrKeyReused.
func createUser(ctx context.Context, onced *client.Client, key string, in credentials) (id string, _ error) {
	// Each try has a new salt, so onced compares a retry by a fingerprint of the address. The password must
	// stay out of it: with a backup, one could test guesses against the fingerprint and skip the slow hash.
	salt, fingerprint := rand.Text(), fmt.Sprintf("%x", sha256.Sum256([]byte(in.Email)))
	created, err := onced.CreateResource(ctx, user{in.Email, salt, rounds, hash(in.Password, salt, rounds)},
		client.CreateOptions{Key: key, Fingerprint: fingerprint})
	switch {
	case errors.Is(err, client.ErrKeyReused):
		// The example of 0.11.0 made other fingerprints, so this may still be a retry. A new service can omit this case.
		record, err := onced.Get(ctx, key, client.Linearizable)
		if err != nil || record.Response == nil {
			return "", cmp.Or[error](err, client.ErrKeyReused)
		}
		return checkRetry(record.Response.Body, in)
	case err != nil:
		return "", err
	case created.Replayed:
		return checkRetry(created.Body, in)
	}
	return created.ID, nil
}

// checkRetry returns the id of the user in a key's original response, if the retry has that user's credentials.
func checkRetry(response []byte, in credentials) (id string, _ error) {
	var original struct {
		ID   string
		Data user
	}
	if json.Unmarshal(response, &original) != nil || !strings.EqualFold(original.Data.Email, in.Email) || !original.Data.hasPassword(in.Password) {
		return "", client.ErrKeyReused
	}
	return original.ID, nil
}

func logIn(onced *client.Client, r *http.Request, in credentials) (status int, text string) {
	var stored user
	found, err := onced.FindResource(r.Context(), emailField, in.Email)
	if err == nil {
		err = json.Unmarshal(found.Data, &stored)
	}
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return unavailable(err)
	}
	if !stored.hasPassword(in.Password) { // an unknown user has no hash
		return http.StatusUnauthorized, "wrong e-mail address or password"
	}
	return http.StatusOK, found.ID
}

func hash(password, salt string, rounds int) []byte {
	sum, err := pbkdf2.Key(sha256.New, password, []byte(salt), rounds, sha256.Size)
	if err != nil {
		panic(err) // only for parameters that the FIPS mode forbids
	}
	return sum
}

func unavailable(err error) (status int, text string) {
	log.Print(err)
	return http.StatusServiceUnavailable, "send the same request again"
}

// handle checks the body of a request, and sends the status and the text that serve returns.
func handle(onced *client.Client, serve func(*client.Client, *http.Request, credentials) (int, string)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in credentials
		err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 4096)).Decode(&in)
		status, text := http.StatusBadRequest, `send {"email":"ann@example.com","password":"…"}`
		if to, _ := mail.ParseAddress(in.Email); err == nil && to != nil && to.Address == strings.TrimSpace(in.Email) && in.Password != "" {
			status, text = serve(onced, r, in)
		}
		w.WriteHeader(status)
		fmt.Fprintln(w, text)
	}
}
