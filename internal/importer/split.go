package importer

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"

	"golang.org/x/text/encoding/unicode"
)

// This file splits the input, JSON Lines or one array, into the texts of its records.

const (
	maxRecord = 16 << 20 // the largest --max-body
	blank     = " \t\r\n\ufeff"
)

// Position is where a record begins. Both numbers count from 1.
type Position struct {
	Line int `json:"line"`
	Item int `json:"item,omitempty"` // only in an array, which may be on a single line
}

func (p Position) String() string {
	if p.Item > 0 {
		return fmt.Sprintf("line %d, item %d", p.Line, p.Item)
	}
	return fmt.Sprint("line ", p.Line)
}

type splitter struct {
	in   *bufio.Reader
	line int // of the next byte
	emit func(at Position, text []byte) error
}

// split calls emit for each record, until emit fails. A text over maxRecord may be incomplete.
func split(input io.Reader, emit func(at Position, text []byte) error) error {
	s := splitter{in: bufio.NewReaderSize(asUTF8(input), 64<<10), line: 1, emit: emit}
	if more, err := s.skipBlank(); !more {
		return err
	}
	head := s.head()
	firstLine, rest, _ := bytes.Cut(bytes.TrimRight(head, blank), []byte("\n"))
	switch {
	case arrayOfObjects.Match(head), head[0] == '[' && (rest == nil || !json.Valid(firstLine)):
		return s.items()
	case head[0] != '{' && !json.Valid(firstLine) && !bytes.Contains(head, []byte("\n{")):
		return fmt.Errorf("the input begins with %.40q, which is neither JSON Lines nor a JSON array. Convert CSV with Miller, `mlr -S --icsv --ojsonl cat FILE` (for semicolons, add --ifs ';' before cat), or in PowerShell with `Import-Csv FILE | ConvertTo-Json`", bytes.TrimSpace(firstLine))
	case rest != nil && !json.Valid(firstLine): // a bad line, unless the next lines continue it
		var first json.RawMessage
		err := json.NewDecoder(bytes.NewReader(head)).Decode(&first)
		if len(first) > len(firstLine) || errors.Is(err, io.ErrUnexpectedEOF) && len(head) == s.in.Size() {
			return errors.New("the first object spans several lines: put each record on one line with `jq -c . FILE`, or with `jq -c '.users[]' FILE` if a field such as users holds the records. jq before 1.7 rounds long numbers")
		}
	}
	return s.lines()
}

// asUTF8 converts UTF-16, which begins with a byte order mark, or has a zero byte in its first character.
func asUTF8(input io.Reader) io.Reader {
	in := bufio.NewReader(input)
	switch b, _ := in.Peek(2); {
	case len(b) < 2:
	case string(b) == "\xff\xfe", b[1] == 0:
		return unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewDecoder().Reader(in)
	case string(b) == "\xfe\xff", b[0] == 0:
		return unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM).NewDecoder().Reader(in)
	}
	return in
}

var arrayOfObjects, objectOnALine = regexp.MustCompile(`^\s*\[\s*\{`), regexp.MustCompile(`^\{.*\}\s*\n`)

// head peeks at up to 64 KiB. After one of the usual beginnings it waits for no more: a pipe may be slow.
func (s *splitter) head() []byte {
	for {
		head, _ := s.in.Peek(s.in.Buffered())
		if arrayOfObjects.Match(head) || objectOnALine.Match(head) {
			return head
		}
		if all, err := s.in.Peek(len(head) + 1); err != nil {
			return all
		}
	}
}

// skipBlank skips white space and byte order marks. Files that were joined with cat have several marks.
func (s *splitter) skipBlank() (more bool, _ error) {
	for {
		switch r, _, err := s.in.ReadRune(); {
		case err == io.EOF:
			return false, nil
		case err != nil:
			return false, err
		case r == '\n':
			s.line++
		case !bytes.ContainsRune([]byte(blank), r):
			return true, s.in.UnreadRune()
		}
	}
}

func (s *splitter) lines() error {
	for ; ; s.line++ {
		if more, err := s.skipBlank(); !more {
			return err
		}
		var text, part []byte
		err := bufio.ErrBufferFull
		for err == bufio.ErrBufferFull {
			if part, err = s.in.ReadSlice('\n'); len(text) <= maxRecord {
				text = append(text, part...)
			}
		}
		if err != nil && err != io.EOF {
			return err
		}
		if err := s.emit(Position{Line: s.line}, text); err != nil {
			return err
		}
	}
}

// items reads an array. It goes on after a bad object, such as one with NaN. Any other syntax error ends
// it: after a lost bracket, nested objects would pass for records.
func (s *splitter) items() error {
	end, _ := s.in.ReadByte() // the [ that head has seen
	for item := 1; end != ']'; item++ {
		_, err := s.skipBlank()
		if err != nil {
			return err
		}
		at := Position{s.line, item}
		var text []byte
		text, end, err = s.item()
		if len(text) == 0 && end == ']' {
			break
		}
		if err == nil && !bytes.HasPrefix(text, []byte("{")) {
			err = json.Unmarshal(text, new(json.RawMessage))
		}
		if err != nil {
			return fmt.Errorf("the array cannot be read from %v on (%w): repair it, and run the import again", at, err)
		}
		if err := s.emit(at, text); err != nil {
			return err
		}
	}
	if more, err := s.skipBlank(); !more {
		return err
	}
	return fmt.Errorf("the text after the array, from line %d on, was not imported: give each array a file of its own", s.line)
}

// item reads an item of the array, and the comma or bracket that ends it. Unlike a JSON decoder, it counts
// lines, and limits its memory.
func (s *splitter) item() (text []byte, end byte, _ error) {
	depth, quoted, escaped := 0, false, false
	for len(text) <= maxRecord {
		c, err := s.in.ReadByte()
		switch {
		case err == io.EOF:
			return nil, 0, errors.New("a closing bracket or quote is missing")
		case err != nil:
			return nil, 0, err
		case c == '\n':
			s.line++
		case escaped:
			escaped = false
		case c == '"':
			quoted = !quoted
		case quoted:
			escaped = c == '\\'
		case depth <= 0 && (c == ',' || c == ']'):
			return text, c, nil
		case c == '[', c == '{':
			depth++
		case c == ']', c == '}':
			depth--
		}
		text = append(text, c)
	}
	return nil, 0, errTooLarge
}

var errTooLarge = errors.New("the record is larger than 16 MiB, which no node accepts")
