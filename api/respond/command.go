// This file has the header in which a node names its cluster to a gateway, and the check of tokens.

package respond

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
	"uuid"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/cluster/status"
	"github.com/onced/onced/fsm"
	"github.com/onced/onced/internal/protocol"
)

const levelParameter, ttlParameter = "; level=", "; ttl="

// FormatCluster returns the value of protocol.ClusterHeader in the responses of a node with Meta m, such as
// "0198c0de-0000-7000-8000-000000000001; level=5".
func FormatCluster(m *fsm.Meta) string {
	return status.FormatID(m.ClusterId) + levelParameter + strconv.FormatUint(uint64(m.FeatureLevel), 10)
}

// WithTTL adds a node's TTL to a value of protocol.ClusterHeader, in seconds: "…; level=5; ttl=86400".
func WithTTL(header string, ttl time.Duration) string {
	return header + ttlParameter + strconv.FormatInt(int64(ttl/time.Second), 10)
}

// CutTTL is the inverse of WithTTL. The TTL is 0 if the header has none.
func CutTTL(s string) (header string, ttl time.Duration) {
	header, rest, _ := strings.Cut(s, ttlParameter)
	digits, _, _ := strings.Cut(rest, ";")
	seconds, _ := strconv.ParseUint(digits, 10, 32)
	return header, time.Duration(seconds) * time.Second
}

// ParseCluster is the inverse of FormatCluster. It ignores parameters after the level, which a
// later release may add.
func ParseCluster(s string) (*fsm.Meta, error) {
	id, rest, found := strings.Cut(s, levelParameter)
	if !found {
		return nil, errors.New("it has no header " + protocol.ClusterHeader)
	}
	u, err := uuid.Parse(id)
	if err != nil {
		return nil, fmt.Errorf("header %s: %w", protocol.ClusterHeader, err)
	}
	level, _, _ := strings.Cut(rest, ";")
	n, err := strconv.ParseUint(level, 10, 32)
	if err != nil {
		return nil, fmt.Errorf("header %s: %w", protocol.ClusterHeader, err)
	}
	return &fsm.Meta{ClusterId: u[:], FeatureLevel: uint32(n)}, nil
}

// Holders finds tokens by their secret text. *cluster.Node and *remote.Cluster implement it.
type Holders interface {
	// Authenticate returns the token that text belongs to, or nil if there is none. The error says
	// why that is not known now.
	Authenticate(ctx context.Context, text string) (*fsm.Token, error)
}

// Authenticate returns the token that text belongs to, or the error Unauthenticated.
func Authenticate(ctx context.Context, of Holders, text string) (*fsm.Token, error) {
	token, err := of.Authenticate(ctx, text)
	switch {
	case token != nil:
		return token, nil
	case errors.Is(err, cluster.ErrUnavailable):
		return nil, fmt.Errorf("check token: %w", err)
	case err != nil:
		return nil, protocol.Unavailable.With("this node may not know the token yet: " + err.Error())
	}
	return nil, protocol.Unauthenticated
}
