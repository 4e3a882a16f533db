// Signup is a stateless service whose sign-ups are safe to retry at any instance. README.md shows how to run it.
package main

import (
	"context"
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"net/mail"
	"os"
	"strings"
	"time"

	"github.com/onced/onced/client"
)

var (
	listen  = flag.String("listen", "127.0.0.1:8080", "the address to serve")
	nodes   = flag.String("nodes", "127.0.0.1:8001,127.0.0.1:8002,127.0.0.1:8003", "the nodes, which need --unique email")
	mailbox = flag.String("mailbox", "mail.txt", "the file that gets the welcome mails")
	secret  = os.Getenv("SIGNUP_SECRET") // the key of the fingerprints
)

type credentials struct{ Email, Password string } // the body of a request

type user struct { // the data of a resource
	Email string `json:"email"`
	Salt  string `json:"salt"`
	Hash  []byte `json:"hash"`
}

func main() {
	flag.Parse()
	if secret == "" {
		log.Fatal("set SIGNUP_SECRET to a random text, the same at every instance")
	}
	onced, err := client.New(client.Config{Nodes: strings.Split(*nodes, ",")})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := onced.FindResource(context.Background(), "email", ""); err != nil && !errors.Is(err, client.ErrNotFound) {
		log.Fatalf("start the nodes with `scripts/cluster up --unique email`: %v", err)
	}
	http.Handle("POST /signup", handle(onced, signUp))
	http.Handle("POST /login", handle(onced, logIn))
	log.Printf("serving http://%s", *listen)
	log.Fatal((&http.Server{Addr: *listen, ReadTimeout: 10 * time.Second}).ListenAndServe())
}

func signUp(onced *client.Client, r *http.Request, in credentials) (status int, text string) {
	key := r.Header.Get("Idempotency-Key")
	if key == "" {
		return http.StatusBadRequest, "send the header Idempotency-Key"
	}
	// Each try has a new salt, so the fingerprint covers the caller's input instead. It is keyed: with a
	// plain hash, whoever can read the cluster could test guesses of the password at full speed.
	fingerprint := hmac.New(sha256.New, []byte(secret))
	fmt.Fprintf(fingerprint, "%q %q", in.Email, in.Password)
	salt := rand.Text()
	ctx := context.WithoutCancel(r.Context()) // a caller that disconnects still gets its mail
	created, err := onced.CreateResource(ctx, user{in.Email, salt, hash(in.Password, salt)},
		client.CreateOptions{Key: "signup:" + key, Fingerprint: hex.EncodeToString(fingerprint.Sum(nil))})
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
	// A replay comes here too, since the original request may have died before its mail.
	err = onced.Do(ctx, "welcome:"+created.ID, func(context.Context, client.Claim) error { return sendWelcome(in.Email) })
	if errors.Is(err, client.ErrOutcomeUnknown) { // no retry sends it again, and the user exists
		log.Printf("the mail welcome:%s may be lost: %v", created.ID, err)
	} else if err != nil {
		return unavailable(err)
	}
	return http.StatusCreated, created.ID
}

func logIn(onced *client.Client, r *http.Request, in credentials) (status int, text string) {
	var stored user
	found, err := onced.FindResource(r.Context(), "email", in.Email)
	if err == nil {
		err = json.Unmarshal(found.Data, &stored)
	}
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return unavailable(err)
	}
	if !hmac.Equal(hash(in.Password, stored.Salt), stored.Hash) { // an unknown user has no hash
		return http.StatusUnauthorized, "wrong e-mail address or password"
	}
	return http.StatusOK, found.ID
}

func sendWelcome(email string) error {
	file, err := os.OpenFile(*mailbox, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("%w: %w", client.ErrNothingDone, err) // so a retry sends the mail
	}
	_, err = fmt.Fprintf(file, "Welcome, %s!\n", email)
	return errors.Join(err, file.Close())
}

func hash(password, salt string) []byte {
	sum, err := pbkdf2.Key(sha256.New, password, []byte(salt), 600_000, sha256.Size)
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
		in.Email = strings.ToLower(in.Email) // onced compares unique values exactly
		status, text := http.StatusBadRequest, `send {"email":"ann@example.com","password":"…"}`
		if to, _ := mail.ParseAddress(in.Email); err == nil && to != nil && to.Address == in.Email && in.Password != "" {
			status, text = serve(onced, r, in)
		}
		w.WriteHeader(status)
		fmt.Fprintln(w, text)
	}
}
