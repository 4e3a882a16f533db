package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/onced/onced/tools/chaos/history"
)

// checkCommand checks the history of an earlier run: the record of every call and its response.
type checkCommand struct {
	History string `arg:"" help:"The history, history.ndjson in the directory of a run."`
	Out     string `placeholder:"DIR" help:"Where the report is written. Default: beside the history."`
}

// Run checks the history and writes the report.
func (c *checkCommand) Run(ctx context.Context, to streams) error {
	h, err := readHistory(c.History)
	if err != nil {
		return err
	}
	if c.Out == "" {
		c.Out = filepath.Dir(c.History)
	}
	if err := os.MkdirAll(c.Out, 0o700); err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	return checkAndReport(ctx, h, c.Out, to)
}

func readHistory(name string) (*history.History, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, fmt.Errorf("open history: %w", err)
	}
	defer file.Close()
	return history.Read(file)
}
