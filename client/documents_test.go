package client_test

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestTheDocumentsShowTheExamples checks that all Go code in these pages is part of an example,
// which is compiled and run.
func TestTheDocumentsShowTheExamples(t *testing.T) {
	read := func(name string) string {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return regexp.MustCompile(`(?m)^\t+`).ReplaceAllString(string(text), "")
	}
	examples := read("example_test.go") + read("../examples/frameworks/echo.go") + read("../examples/frameworks/gin.go")
	for _, page := range []string{"README.md", "../README.md", "../docs/key-api.md"} {
		blocks := regexp.MustCompile("(?s)\n```go(\n.*?\n)```\n").FindAllStringSubmatch(read(page), -1)
		if len(blocks) == 0 {
			t.Errorf("%s shows no code", page)
		}
		for _, block := range blocks {
			if !strings.Contains(examples, block[1]) {
				t.Errorf("%s shows code that is in no example:%s", page, block[1])
			}
		}
	}
}
