package rpc

import (
	"bufio"
	"bytes"
	"errors"
	"testing"

	"github.com/onced/onced/cluster/raftfix"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/frames"
)

func TestResultsSurviveTheWire(t *testing.T) {
	for _, r := range []Result{
		{Verdict: Applied, Index: 7, Outcome: &fsm.Outcome{Code: fsm.Code_GRANTED, Record: &fsm.Record{State: fsm.State_CLAIMED, Fence: 3}, Time: 9}},
		{Verdict: NotApplied},
		{Verdict: Unknown},
	} {
		b, err := r.encode()
		if err != nil {
			t.Fatal(err)
		}
		got, err := DecodeResult(b)
		if err != nil {
			t.Fatalf("%+v: %v", r, err)
		}
		again, err := got.encode()
		if err != nil || !bytes.Equal(b, again) {
			t.Errorf("%+v came back as %+v", r, got)
		}
	}
}

func TestFramesOutOfRangeAreRefusedBeforeTheyCostMemory(t *testing.T) {
	for _, tt := range []struct {
		name string
		in   []byte
	}{
		{"shorter than its header", []byte{0, 0, 0, 8, 1, 0, 0, 0, 0, 0, 0, 0, 1}},
		{"larger than any frame", []byte{0xff, 0xff, 0xff, 0xff, 1, 0, 0, 0, 0, 0, 0, 0, 1}},
		{"cut off", []byte{0, 16, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 'x'}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if f, err := frames.Read(bufio.NewReader(bytes.NewReader(tt.in)), MaxFrame); err == nil {
				t.Errorf("read %+v", f)
			}
		})
	}
}

func FuzzFrame(f *testing.F) {
	f.Add(append(frames.AppendHeader(nil, FramePropose, 1, 3), 1, 2, 3))
	b, _ := Result{Verdict: Applied, Index: 1, Outcome: &fsm.Outcome{}}.encode()
	f.Add(append(frames.AppendHeader(nil, FrameResult, 1, len(b)), b...))
	f.Fuzz(func(t *testing.T, in []byte) {
		fr, err := frames.Read(bufio.NewReader(bytes.NewReader(in)), MaxFrame)
		if err != nil {
			return
		}
		if len(fr.Payload) > len(in) {
			t.Fatalf("payload of %d bytes from %d", len(fr.Payload), len(in))
		}
		_, _ = DecodeResult(fr.Payload)
	})
}

func TestTheFirstFrameSaysWhichConnectionItIs(t *testing.T) {
	o := raftfix.Connection{Process: 1<<64 - 1, Number: 2}
	good := append(frames.AppendHeader(nil, frameOpen, 0, 16), appendConnection(nil, o)...)
	if got, err := ReadConnection(bufio.NewReader(bytes.NewReader(good))); err != nil || got != o {
		t.Errorf("%v comes back as %v (%v)", o, got, err)
	}
	for name, in := range map[string][]byte{
		"another frame":   append(frames.AppendHeader(nil, FramePropose, 0, 16), appendConnection(nil, o)...),
		"one too short":   append(frames.AppendHeader(nil, frameOpen, 0, 15), appendConnection(nil, o)[:15]...),
		"one too long":    append(frames.AppendHeader(nil, frameOpen, 0, 17), appendConnection([]byte{0}, o)...),
		"one without all": frames.AppendHeader(nil, frameOpen, 0, 0),
	} {
		if got, err := ReadConnection(bufio.NewReader(bytes.NewReader(in))); !errors.Is(err, ErrOpening) {
			t.Errorf("%s: %v, %v", name, got, err)
		}
	}
	if _, err := ReadConnection(bufio.NewReader(bytes.NewReader(good[:9]))); err == nil || errors.Is(err, ErrOpening) {
		t.Errorf("a connection that broke: %v", err)
	}
}
