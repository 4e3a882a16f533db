package system

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/onced/onced/internal/tests/eventually"
)

// tab controls the page in Chromium, through its DevTools protocol.
type tab struct {
	t        *testing.T
	in, out  *os.File // messages to and from the browser, each followed by a zero byte
	messages *bufio.Reader
	session  string // id of the page; empty until the first call
	calls    int
}

// newTab prepares the command of a browser to use the protocol over pipes.
func newTab(t *testing.T, browser *exec.Cmd) *tab {
	t.Helper()
	theirs, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	out, alsoTheirs, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	browser.ExtraFiles = []*os.File{theirs, alsoTheirs}
	t.Cleanup(func() {
		for _, f := range []*os.File{theirs, in, out, alsoTheirs} {
			f.Close()
		}
	})
	return &tab{t: t, in: in, out: out, messages: bufio.NewReader(out)}
}

// call makes a call of the protocol, and decodes its result, unless that is nil.
func (b *tab) call(method string, params map[string]any, result any) {
	b.t.Helper()
	if refusal := b.try(method, params, result); refusal != "" {
		b.t.Fatalf("%s: %s", method, refusal)
	}
}

// try is like call, but returns the browser's error message, or "".
func (b *tab) try(method string, params map[string]any, result any) string {
	b.t.Helper()
	b.calls++
	message := map[string]any{"id": b.calls, "method": method, "params": params}
	if b.session != "" {
		message["sessionId"] = b.session
	}
	sent, err := json.Marshal(message)
	if err == nil {
		_, err = b.in.Write(append(sent, 0))
	}
	if err == nil {
		err = b.out.SetReadDeadline(time.Now().Add(patience))
	}
	for err == nil {
		var got []byte
		if got, err = b.messages.ReadBytes(0); err != nil {
			break
		}
		var response struct {
			ID     int
			Result json.RawMessage
			Error  struct{ Message string }
		}
		if err = json.Unmarshal(got[:len(got)-1], &response); err != nil || response.ID != b.calls { // otherwise it is an event
			continue
		}
		if response.Error.Message != "" {
			return response.Error.Message
		}
		if result != nil {
			err = json.Unmarshal(response.Result, result)
		}
		if err == nil {
			return ""
		}
	}
	b.t.Fatalf("%s: %v", method, err)
	return ""
}

// attach finds the page with which the browser was started.
func (b *tab) attach() {
	b.t.Helper()
	type target struct{ TargetID, Type string }
	var targets struct{ TargetInfos []target }
	page := -1
	eventually.True(b.t, "the page", func() bool {
		b.call("Target.getTargets", nil, &targets)
		page = slices.IndexFunc(targets.TargetInfos, func(i target) bool { return i.Type == "page" })
		return page >= 0
	})
	var attached struct{ SessionID string }
	b.call("Target.attachToTarget", map[string]any{"targetId": targets.TargetInfos[page].TargetID, "flatten": true}, &attached)
	b.session = attached.SessionID
}

// eval runs a script on the page, and returns its value as text.
func (b *tab) eval(script string) string {
	b.t.Helper()
	value, refusal := b.tryEval(script)
	if refusal != "" {
		b.t.Fatalf("%s: %s", script, refusal)
	}
	return value
}

// tryEval is like eval, but also returns the browser's error message. There is one if the page is
// just being loaded.
func (b *tab) tryEval(script string) (value, refusal string) {
	b.t.Helper()
	if b.session == "" {
		b.attach()
	}
	var got struct {
		Result           struct{ Value any }
		ExceptionDetails *struct{ Exception struct{ Description string } }
	}
	refusal = b.try("Runtime.evaluate", map[string]any{"expression": script, "returnByValue": true}, &got)
	if got.ExceptionDetails != nil {
		return got.ExceptionDetails.Exception.Description, ""
	}
	text, _ := json.Marshal(got.Result.Value)
	return string(text), refusal
}

// await waits until an expression is true on the page.
func (b *tab) await(expression string) {
	b.t.Helper()
	defer func() {
		if b.t.Failed() {
			b.shoot("failed")
		}
	}()
	eventually.True(b.t, expression, func() bool {
		value, _ := b.tryEval(expression)
		return value == "true"
	})
}

// reload loads the page again, and waits until the old one is gone.
func (b *tab) reload() {
	b.t.Helper()
	b.eval(`globalThis.before = true`)
	b.call("Page.reload", nil, nil)
	b.await(`!globalThis.before`)
}

// shoot saves a screenshot, if the test runs with -artifacts.
func (b *tab) shoot(name string) {
	b.t.Helper()
	if flag.Lookup("test.artifacts").Value.String() != "true" || b.session == "" {
		return
	}
	b.capture(filepath.Join(b.t.ArtifactDir(), name+".png"), map[string]any{"captureBeyondViewport": true})
}

// resize shows the page on another screen.
func (b *tab) resize(width, scale int, scheme string) {
	b.t.Helper()
	b.call("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": 740, "deviceScaleFactor": scale, "mobile": width < 500}, nil)
	b.call("Emulation.setEmulatedMedia", map[string]any{"features": []map[string]string{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
}

// capture writes a picture of the page. params are those of Page.captureScreenshot.
func (b *tab) capture(file string, params map[string]any) {
	b.t.Helper()
	var picture struct{ Data string }
	b.call("Page.captureScreenshot", params, &picture)
	data, err := base64.StdEncoding.DecodeString(picture.Data)
	if err == nil {
		err = os.WriteFile(file, data, 0o644)
	}
	if err != nil {
		b.t.Error(err)
	}
}
