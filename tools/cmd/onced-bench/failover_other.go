//go:build !linux

package main

import (
	"context"
	"errors"
)

type failoverContender any

func (*compareRun) failovers(context.Context) error {
	return errors.New("failover can be measured on Linux only: add --kills 0")
}
