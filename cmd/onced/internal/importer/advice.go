package importer

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
)

// This file guesses which tool has written an unsuitable input, and names the command that converts it.

var (
	otherArchive   = regexp.MustCompile(`^(?s:PK\x03\x04|BZh\d1AY|.7zXZ\x00|\(\x{fffd}/\x{fffd}|.{1,257}\x00ustar)`) // zip, bzip2, xz, zstd, tar
	comment        = regexp.MustCompile(`^(?:(?:(?://|#|--).*\n|/\*(?s:.*?)\*/)\s*)+`)
	tableRule      = regexp.MustCompile(`^(?:.*\n)?(?:[-+]{3}|-\[ RECORD)`)
	carriageReturn = regexp.MustCompile(`\}[ \t]*\r[ \t\r]*\{`)
)

// foreignInput returns an error unless an input that begins with neither an object nor an array may be JSON Lines.
func foreignInput(head, firstLine []byte) error {
	afterComment := head[len(comment.Find(head)):]
	mayBeLines := isJSON(firstLine) || bytes.Contains(head, []byte("\n{"))
	switch {
	case otherArchive.Match(head):
		return errors.New("the input is an archive such as zip, tar or zstd, and only plain gzip is read: unpack it first")
	case arrayOfObjects.Match(afterComment), !mayBeLines && bytes.IndexAny(afterComment, "[{") == 0:
		return fmt.Errorf("the input begins with the comment %.40q, and JSON has no comments: remove it", bytes.TrimSpace(firstLine))
	case head[0] == '\x1e':
		return errors.New("the input has the record separators of `jq --seq`: leave out --seq, or remove them with `tr -d '\\036' <FILE`")
	case mayBeLines:
		return nil
	case tableRule.Match(head):
		return errors.New("the input is a table with a heading: export with `psql -At`, or `sqlite3 -list -noheader` (docs/resources.md#import)")
	}
	return fmt.Errorf("the input begins with %.40q, which is neither JSON Lines nor a JSON array. Convert CSV with Miller, `mlr -S --icsv --ojsonl --no-auto-unflatten cat FILE` (for semicolons, add --ifs ';' before cat), or in PowerShell with `Import-Csv FILE | ConvertTo-Json`", bytes.TrimSpace(firstLine))
}

// explainLine returns the cause of the mistake in text, if its beginning shows one, and otherwise the mistake.
func explainLine(text []byte, mistake error) error {
	if carriageReturn.Match(text[:min(len(text), 1<<20)]) {
		return errors.New("the lines end in a carriage return (CR) alone: convert them with `tr '\\r' '\\n' <FILE`")
	}
	return mistake
}

const (
	jqRounds      = " (jq before 1.7 rounds long numbers)"
	anyListAdvice = "If a field such as users holds the records, import the output of `jq -c '.users[]' FILE`" + jqRounds
	pandasAdvice  = "If pandas wrote it, export with `to_json(orient=\"records\", lines=True)`"
	maxWrapping   = 4 // the levels in which records are looked for: .data.viewer.users.nodes has 4
)

var (
	fieldWithObjects = regexp.MustCompile(`":\s*\[\s*\{`)
	plainName        = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	quotableName     = regexp.MustCompile(`^[\pL\d _.:@$-]{1,80}$`) // it is safe to paste into a shell
	pagingName       = regexp.MustCompile(`(?i)^(has_?more|next|(.*\.)?next_?(page|token|cursor|link|url|records).*|total_?(count|pages|results|size)|per_?page|page_?(info|size)|pagination|paging|cursor|offset)$`)
)

type object map[string]json.RawMessage

// objectOf returns nil if text is no object.
func objectOf(text []byte) (o object) {
	if json.Unmarshal(text, &o) != nil {
		return nil
	}
	return o
}

// largest returns the name of the longest value.
func (o object) largest() (name string) {
	for other, value := range o {
		if longer := len(value) - len(o[name]); longer > 0 || longer == 0 && other < name {
			name = other
		}
	}
	return name
}

// isTable reports whether o has several values, all objects, and two of them share a field. That holds
// for a map by id, {"u1":{"age":3},"u2":{"age":4}}, and for pandas' columns, {"age":{"0":3},"city":{"0":"Ely"}}.
func (o object) isTable() bool {
	seen, shared := map[string]bool{}, false
	for _, value := range o {
		if value[0] != '{' {
			return false
		}
		if !shared {
			for name := range objectOf(value) {
				shared, seen[name] = shared || seen[name], true
			}
		}
	}
	return shared
}

// unwrapAdvice says how to get the records out of a document that seems to hold several, or returns "".
// It follows the largest field, while that is over half of the document.
func unwrapAdvice(text []byte) string {
	jq := func(filter string) string { return "Import the output of `jq -c '" + filter + "' FILE`" + jqRounds }
	o, path := objectOf(text), ""
	for level := 0; level < maxWrapping && len(o) > 0; level++ {
		name := o.largest()
		inner := objectOf(o[name])
		const withIDs = "to_entries[] | {id: .key} + .value"
		switch {
		case level == 0 && o["columns"] != nil && o["data"] != nil && !arrayOfObjects.Match(o["data"]),
			level == 0 && len(o) == 1 && inner["0"] != nil && !inner.isTable(), // a single column
			level == 0 && inner["0"] != nil && o.isTable():
			return pandasAdvice
		case level == 0 && o.isTable():
			return jq(withIDs) + ", if it is a map by id. " + pandasAdvice
		case o.isTable():
			return jq(path + " | " + withIDs)
		case plainName.MatchString(name):
			path += "." + name
		case quotableName.MatchString(name):
			path += `."` + name + `"`
		default:
			path += ".FIELD"
		}
		if arrayOfObjects.Match(o[name]) {
			return jq(path + "[]")
		}
		if len(o) > 1 && len(o[name]) < len(text)/2 {
			break
		}
		if o[name][0] == '[' { // such as a spreadsheet's rows
			return jq(path+"[]") + ", with --format documents"
		}
		o = inner
	}
	if fieldWithObjects.Match(text) {
		return anyListAdvice
	}
	return ""
}

// isPage reports whether a document looks like a response of a list API: it has a list of objects, and a
// field for paging or no other field. One with an id is a record, such as an invoice with a page of its lines.
func isPage(text []byte) bool {
	if !fieldWithObjects.Match(text) {
		return false
	}
	o := objectOf(text)
	return o["id"] == nil && o["_id"] == nil && (len(o) == 1 && arrayOfObjects.Match(o[o.largest()]) || o.hasPaging(maxWrapping))
}

func (o object) hasPaging(levels int) bool {
	for name, value := range o {
		isPageNumber := name == "page" && value[0] != '"' // unlike "page":"/home"
		if isPageNumber || pagingName.MatchString(name) || levels > 1 && objectOf(value).hasPaging(levels-1) {
			return true
		}
	}
	return false
}
