package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/alecthomas/kong"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/gateway/config"
	"github.com/onced/onced/internal/input"
	"github.com/onced/onced/internal/protocol"
)

// This file parses the values of flags (durations, sizes, paths, lists), and prints them as YAML.
// Kong calls a kong.Mapper to parse each value.

// The types that a flag names in its struct tag, such as type:"size".
const (
	pathType     = "path"     // a file or directory
	sizeType     = "size"     // a number of bytes, such as 512KiB
	peersType    = "peers"    // n1=host:port,n2=host:port
	statusesType = "statuses" // HTTP statuses; 4xx stands for 400 to 499
)

// quotes are removed around a value. Docker keeps the quotes of env files, and word processors
// replace them by curly ones.
const quotes = "\"'`“”„‘’‚«»"

// tidy removes white space and quotes around a value. It also removes a byte order mark, and the
// carriage return of a Windows file. Quotes stay if there are more of them inside, as in "a" "b".
func tidy(text string) string {
	for {
		text = strings.TrimFunc(text, func(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' })
		runes := []rune(text)
		last := len(runes) - 1
		quoted := last >= 1 && strings.ContainsRune(quotes, runes[0]) && strings.ContainsRune(quotes, runes[last])
		if !quoted || slices.Contains(runes[1:last], runes[0]) || slices.Contains(runes[1:last], runes[last]) {
			return text
		}
		text = string(runes[1:last])
	}
}

// tidied is a kong.Mapper that applies tidy to a value, and to each item of a list. It drops
// repeated items, except for peers: there they are an error.
type tidied struct{ kong.Mapper }

// IsBoolFromValue implements kong's interface. It returns true for flags that need no value.
func (tidied) IsBoolFromValue(target reflect.Value) bool {
	_, pointer := target.Interface().(*bool)
	return pointer || target.Kind() == reflect.Bool
}

// Decode replaces the next token by its tidied text, and has the wrapped Mapper parse that.
func (m tidied) Decode(ctx *kong.DecodeContext, target reflect.Value) error {
	token := ctx.Scan.Peek()
	text, isText := token.Value.(string)
	// The token is the value in --flag=value, and in --flag value unless the flag is a boolean.
	isValue := token.Type == kong.FlagValueToken || (token.IsValue() && !ctx.Value.IsBool())
	if !isText || !isValue {
		return m.Mapper.Decode(ctx, target)
	}
	ctx.Scan.Pop()
	text = tidy(text)
	if ctx.Value.IsSlice() || ctx.Value.Tag.Has("list") {
		var list []string
		for _, item := range kong.SplitEscaped(text, ',') {
			if item = tidy(item); item != "" && (ctx.Value.Tag.Type == peersType || !slices.Contains(list, item)) {
				list = append(list, item)
			}
		}
		text = kong.JoinEscaped(list, ',')
	}
	ctx.Scan.PushTyped(text, kong.FlagValueToken)
	return m.Mapper.Decode(ctx, target)
}

// valueMappers returns kong's parsers for durations, and for flags with a tag such as type:"size".
func valueMappers() []kong.Option {
	return []kong.Option{
		mapText(pathType, asPath), mapText(sizeType, parseSize), mapText(peersType, parsePeers), mapText(statusesType, parseStatuses),
		kong.TypeMapper(reflect.TypeFor[time.Duration](), textMapper("duration", protocol.ParseDuration)),
	}
}

func mapText[T any](name string, read func(text string) (T, error)) kong.Option {
	return kong.NamedMapper(name, textMapper(name, read))
}

func textMapper[T any](name string, read func(text string) (T, error)) kong.Mapper {
	return kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
		var text string
		if err := ctx.Scan.PopValueInto(name, &text); err != nil {
			return err
		}
		value, err := read(text)
		if name == statusesType { // the flag may be repeated
			target.Set(reflect.AppendSlice(target, reflect.ValueOf(value)))
		} else {
			target.Set(reflect.ValueOf(value))
		}
		return err
	})
}

func parseStatuses(text string) (all []int, err error) {
	for _, item := range kong.SplitEscaped(text, ',') {
		digits, isClass := strings.CutSuffix(strings.ToLower(item), "xx")
		n, err := strconv.Atoi(digits)
		switch {
		case err != nil, isClass && (n < 3 || n > 5):
			return nil, fmt.Errorf("%q is not a status: use a number such as 404, or 3xx, 4xx or 5xx", item)
		case isClass:
			all = append(all, config.StatusClass(n)...)
		default:
			all = append(all, n)
		}
	}
	return all, nil
}

func formatStatuses(all []int) (items []string) {
	for len(all) > 0 {
		class := fmt.Sprint(all[0]/100, "xx")
		if whole, err := parseStatuses(class); err == nil && slices.Equal(whole, all[:min(100, len(all))]) {
			items, all = append(items, class), all[100:]
		} else {
			items, all = append(items, strconv.Itoa(all[0])), all[1:]
		}
	}
	return items
}

// tidyFlag makes a flag apply tidy to its values. Paths are left to asPath, which has its own rule.
func tidyFlag(flag *kong.Flag) {
	if flag.Tag.Type != pathType {
		flag.Mapper = tidied{flag.Mapper}
	}
}

// asPath returns the path without surrounding quotes and white space. But if a file or a non-empty
// directory has exactly the given name, it returns that name: an earlier release may have created
// it, and the node must not start with an empty directory elsewhere.
func asPath(text string) (string, error) {
	if isInUse(text) {
		return text, nil
	}
	return cleanPath(text), nil
}

// isInUse reports whether there is a file or a non-empty directory at path.
func isInUse(path string) bool {
	entries, err := os.ReadDir(path)
	return !errors.Is(err, fs.ErrNotExist) && (err != nil || len(entries) > 0)
}

// cleanPath applies tidy, and replaces ~ by the home directory.
func cleanPath(text string) string {
	path := tidy(text)
	if strings.HasPrefix(path, "~/") {
		path = filepath.Join(cmp.Or(os.Getenv("HOME"), "~"), path[2:])
	}
	return path
}

func parsePeers(text string) (peers []cluster.Peer, err error) {
	for _, item := range kong.SplitEscaped(text, ',') {
		id, addr, ok := strings.Cut(item, "=")
		if !ok {
			if strings.Contains(text, "@") { // the item may be a part of a password that has a comma
				item = input.WithoutPassword(text)
			}
			return nil, fmt.Errorf("%q is not id=host:port", item)
		}
		peers = append(peers, cluster.Peer{ID: tidy(id), Addr: tidy(addr)})
	}
	return peers, nil
}

// sizeUnits are the units, each 1024 times the last one.
var sizeUnits = []string{"", "KiB", "MiB", "GiB"}

// formatSize returns a size in the largest unit that needs no fraction.
func formatSize(n int64) string {
	unit := 0
	for n != 0 && n%1024 == 0 && unit < len(sizeUnits)-1 {
		n, unit = n/1024, unit+1
	}
	return strconv.FormatInt(n, 10) + sizeUnits[unit]
}

func parseSize(text string) (int64, error) {
	digits, shift := text, 0
	for i, unit := range sizeUnits[1:] {
		if rest, ok := strings.CutSuffix(strings.TrimSuffix(text, "B"), strings.TrimSuffix(unit, "B")); ok { // Kubernetes writes 20Gi
			digits, shift = rest, 10*(i+1)
		}
	}
	n, err := strconv.ParseInt(strings.TrimSpace(digits), 10, 64)
	if err != nil || n < 0 || n > math.MaxInt64>>shift {
		return 0, fmt.Errorf("%q is not a size: use bytes, or a number with KiB, MiB or GiB", text)
	}
	return n << shift, nil
}

// plainText matches values that need no quotes in YAML, except null: that would mean no value.
var plainText = regexp.MustCompile(`^[\w/.]([\w/.:@+-]*[\w/.])?$`)

// zeroUnits matches the zeros at the end of a duration: 24h0m0s becomes 24h.
var zeroUnits = regexp.MustCompile(`([hm])(0m)?0s$`)

// asYAML returns the value of a flag as in the YAML file.
func asYAML(flag *kong.Flag) string {
	value := reflect.Indirect(flag.Target)
	switch {
	case flag.Tag.Type == sizeType:
		return formatSize(value.Int())
	case flag.Tag.Type == statusesType:
		return "[" + strings.Join(formatStatuses(value.Interface().([]int)), ", ") + "]"
	case value.Kind() != reflect.Slice:
		return scalarYAML(value.Interface())
	}
	items := make([]string, value.Len())
	for i := range items {
		items[i] = scalarYAML(value.Index(i).Interface())
	}
	return "[" + strings.Join(items, ", ") + "]"
}

func scalarYAML(value any) string {
	text := fmt.Sprint(value)
	switch v := value.(type) {
	case cluster.Peer:
		text = v.ID + "=" + v.Addr
	case time.Duration:
		text = zeroUnits.ReplaceAllString(text, "$1")
	case slog.Level:
		text = strings.ToLower(text)
	}
	if plainText.MatchString(text) && !strings.EqualFold(text, "null") {
		return text
	}
	return strconv.Quote(text)
}
