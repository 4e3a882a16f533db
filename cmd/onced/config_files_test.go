package main

import (
	"os"
	"strings"
	"testing"
)

func TestConfigReadsFilesOnlyOnRequest(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("ONCED_READ_FILES", "true") // the flag is no setting, so it has no variable
	if _, _, err := operate(t, nil, "cert", "init", "onced.pem"); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("text", []byte("hunter2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const (
		gateway = "gateway --service pay --nodes 127.0.0.1:1 --upstream http://127.0.0.1:2 --namespace shared"
		settle  = " --service pay --settle /outcome --settle-header X-Secret --settle-header-file "
	)
	for command, want := range map[string]string{ // a part of the error, if there is one
		"print":                     "",
		"print --tls onced.pem":     "",
		"print --tls absent":        "absent",
		"print" + settle + "absent": "", // this node runs no gateway

		"print --tls onced.pem --http-cert text --http-key text":                     "text",
		"print --upstream http://127.0.0.1:2 --namespace shared" + settle + "absent": "absent",

		gateway + " --tls onced.pem":                      "",
		gateway + " --token-file absent":                  "--token-file",
		gateway + " --token-file text":                    "does not contain a token",
		gateway + " --http-cert absent --http-key absent": "absent",
		gateway + settle + "text":                         "",
		gateway + settle + "absent":                       "absent",
	} {
		plain, _, err := operate(t, nil, strings.Fields("config "+command)...)
		if err != nil || strings.Contains(plain, "read-files") {
			t.Errorf("%s: %v:\n%s", command, err, plain)
		}
		read, _, err := operate(t, nil, strings.Fields("config "+command+" --read-files")...)
		if want == "" && (err != nil || read != plain) {
			t.Errorf("%s --read-files: %v, want the same output as without the flag:\n%s", command, err, read)
		}
		if want != "" && (err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") || read != "") {
			t.Errorf("%s --read-files: %v, want only an error with %q:\n%s", command, err, want, read)
		}
	}
}
