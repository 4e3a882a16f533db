package ctl

import (
	"fmt"
	"slices"
	"strings"

	"github.com/onced/onced/api"
	"github.com/onced/onced/cmd/onced/internal/console"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/input"
	"github.com/onced/onced/internal/protocol"
)

// This file reads the list of `onced key resolve-many --only`. A key that is freed by mistake charges a
// card twice, so nothing is guessed:
//
//	order-1                  names a key
//	# order-2 was charged    a comment: # and a space
//	#1003                    names a key, too: some shops number their orders so
//	order-2 order-3          names two keys, if both are blocked
//	order-4 was charged      an error: "was" is no blocked key
//	order-5,charged          an error if order-5 is blocked, unless the whole line is a blocked key

// maxOnlyMiB is enough for a million UUIDs.
const maxOnlyMiB = 64

// namedIn returns those of keys that the file names, by key, hash or operation. A name that fits several
// is an error: two callers may have used one key, and only one of them been charged.
func namedIn(s *console.Session, file string, keys []api.Record) (named []api.Record, err error) {
	text, err := readText(s, file)
	if err != nil {
		return nil, err
	}
	byName := map[string][]int{} // indexes into keys
	for i, k := range keys {
		for _, name := range []string{k.Key, k.Hash, fsm.Key{Namespace: k.Namespace, Key: k.Key}.Operation()} {
			byName[name] = append(byName[name], i)
		}
	}
	isName := func(text string) bool { return len(byName[text]) > 0 }
	isSeparator := func(r rune) bool { return strings.ContainsRune(`,;|"'[]`, r) } // of CSV and JSON
	taken, number := map[int]bool{}, 0
	for line := range strings.Lines(text) {
		number++
		names := strings.Fields(line)
		if len(names) == 0 || names[0] == "#" {
			continue
		}
		if slices.ContainsFunc(names, func(name string) bool { return !isName(name) }) {
			names = []string{strings.TrimSpace(line)}
		}
		for _, name := range names {
			switch fits := byName[name]; {
			case len(fits) > 1:
				return nil, fmt.Errorf("line %d: %s matches %d keys: use the operation ID to select one", number, name, len(fits))
			case len(fits) == 1:
				if !taken[fits[0]] {
					named, taken[fits[0]] = append(named, keys[fits[0]]), true
				}
			case protocol.CheckKey(name) != nil, slices.ContainsFunc(strings.FieldsFunc(name, isSeparator), isName):
				return nil, fmt.Errorf("line %d: %+.80q is not a single key: write one key, key hash or operation ID per line, without quotes or other columns, and begin a comment with \"# \"", number, name)
			default:
				fmt.Fprintf(s.Stderr, "Warning: %s matches no blocked key.\n", name)
			}
		}
	}
	return named, nil
}

// readText reads a file as input.Text, and turns all its line breaks into \n.
func readText(s *console.Session, file string) (string, error) {
	raw, err := readInput(file, s.Stdin, maxOnlyMiB)
	if err != nil {
		return "", err
	}
	if raw, err = input.Text(raw); err != nil {
		return "", err
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(raw)), nil
}
