package importer

import (
	"bufio"
	"bytes"
	"io"
)

// This file reads JSON Lines. A line that leaves a bracket open is either truncated, and must not stop the
// import, or it begins a record that spans lines, whose inner objects must not pass for records:
//
//	{"n":1,"ta      fails        {"n":1,"tags":[   one record     {"n":1,"tags":[   fails
//	{"n":2}         a record     {"tag":2}                        {"tag":2}         fails: it may be an item
//	{"n":3}         a record     ]}                               {"n":3}           a record
//
// So such a line begins a span, which takes further lines until its brackets close, or a line begins anew.

// span is one or more lines that belong together.
type span struct {
	nesting
	text   []byte
	lines  []int // their numbers
	indent int   // of the first line
	end    byte  // the last one that is not blank
	piece  bool  // it is known to be no whole record
}

// awaitsValue reports whether a nested value may follow.
func (p *span) awaitsValue() bool { return p.end == '[' || p.end == ',' || p.end == ':' }

func (s *splitter) lines() error {
	var open *span  // or nil
	inList := false // the previous span has ended with a comma, as in a list that has lost its beginning
	for {
		next, err := s.readLine()
		switch {
		case err != nil:
			return err
		case next == nil && open == nil:
			return nil
		case next == nil:
			return s.flush(open)
		case open == nil:
			open = next
		case s.continues(open, next):
			open.join(next)
		default:
			if err := s.flush(open); err != nil {
				return err
			}
			open, inList = next, false
		}
		closed := open.depth <= 0
		if closed && inList && isJSON(open.text) {
			open.piece = true
		}
		if closed || open.piece || len(open.text) > maxRecord {
			if err := s.flush(open); err != nil {
				return err
			}
		}
		if closed {
			open, inList = nil, open.awaitsValue()
		}
	}
}

// readLine returns the next line that is not blank, or nil at the end of the input.
func (s *splitter) readLine() (*span, error) {
	if more, err := s.skipBlank(); !more {
		return nil, err
	}
	line := &span{lines: []int{s.line}, indent: s.indent}
	s.line, s.indent = s.line+1, 0
	for {
		part, err := s.in.ReadSlice('\n')
		line.extend(part)
		if err == nil || err == io.EOF {
			return line, nil
		}
		if err != bufio.ErrBufferFull {
			return nil, err
		}
	}
}

func (p *span) extend(part []byte) {
	if len(p.text) <= maxRecord {
		p.text = append(p.text, part...)
	}
	for _, c := range part {
		p.add(c)
	}
	if part = bytes.TrimRight(part, " \t\r\n"); len(part) > 0 {
		p.end = part[len(part)-1]
	}
}

func (p *span) join(line *span) {
	p.lines = append(p.lines, line.lines...)
	p.extend(line.text)
}

// continues reports whether line belongs to the open span before it.
func (s *splitter) continues(open, line *span) bool {
	switch spansLines := len(open.lines) > 1 || open.piece; {
	case open.awaitsValue(), spansLines && line.indent > open.indent:
		return true
	case isJSON(line.text): // within a valid record, a whole value is always followed by , ] or }
		return s.moreOfARecordFollows()
	}
	return line.text[0] != '{'
}

// moreOfARecordFollows waits for the next line, and reports whether it begins as no value can.
func (s *splitter) moreOfARecordFollows() bool {
	more, _ := s.skipBlank() // the next read gets the error again
	return more && s.nextIs(",:]}")
}

// flush emits p. Unless it is a record, each of its lines fails, and so does each that joins it later.
func (s *splitter) flush(p *span) error {
	text, lines := p.text, p.lines
	if p.piece {
		text = nil
	} else if len(lines) > 1 && len(text) <= maxRecord && isJSON(text) {
		lines = lines[:1]
	}
	p.text, p.lines, p.piece = nil, nil, true
	for _, line := range lines {
		if err := s.emit(Position{Line: line}, text); err != nil {
			return err
		}
		text = nil
	}
	return nil
}
