// Package respond turns outcomes and errors into HTTP, for the API and the gateway: the error answers, and
// the replay of recorded responses. Anything that package client also needs is in package protocol.
package respond

import (
	"context"
	"errors"
	"time"

	"github.com/onced/onced/cluster"
	"github.com/onced/onced/internal/protocol"
	"github.com/onced/onced/internal/shed"
)

// ErrGatewayRefused says that the nodes respond to a gateway with 401 or 403. Such an error also matches
// cluster.ErrUnavailable, as the client can only retry.
var ErrGatewayRefused = errors.New("the nodes refuse this gateway")

const tryElsewhere = ": send the same request again, to another node or later"

// ProblemOf returns the problem to answer with after err. For an unknown error that is Internal.
func ProblemOf(err error) *protocol.Problem {
	if refusal, ok := errors.AsType[*shed.Refusal](err); ok {
		p := protocol.Overloaded.With(refusal.Error() + ": this try has stored or claimed nothing, but an earlier one may have. Wait for as long as Retry-After says, and send the same request again, with the same key")
		p.RetryAfter = int64(refusal.RetryAfter / time.Second)
		return p
	}
	switch p, ok := errors.AsType[*protocol.Problem](err); {
	case ok:
		return p
	case errors.Is(err, ErrGatewayRefused):
		return protocol.Unavailable.With("the cluster refuses this gateway, usually because of the gateway's own token, and the gateway's log has the cause: send the same request again, with the same key")
	case errors.Is(err, cluster.ErrRemoved):
		return protocol.Unavailable.With(cluster.ErrRemoved.Error())
	case errors.Is(err, cluster.ErrDamaged):
		return protocol.Unavailable.With(cluster.ErrDamaged.Error())
	case errors.Is(err, cluster.ErrOldRelease):
		return protocol.Unavailable.With(cluster.ErrOldRelease.Error())
	case errors.As(err, new(*cluster.NotFormedError)): // without its reason, which is not for a gateway's clients
		return protocol.Unavailable.With("this node belongs to no cluster yet" + tryElsewhere)
	case errors.Is(err, cluster.ErrBehind):
		return protocol.Unavailable.With(cluster.ErrBehind.Error() + tryElsewhere)
	case errors.Is(err, cluster.ErrLoading):
		return protocol.Unavailable.With(cluster.ErrLoading.Error() + tryElsewhere)
	case errors.Is(err, cluster.ErrUnavailable), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return protocol.Unavailable
	case errors.Is(err, cluster.ErrIndexing):
		return protocol.Unavailable.With(err.Error() + ". Send the same request again later")
	case errors.Is(err, cluster.ErrFull):
		return protocol.QuotaExceeded
	case errors.Is(err, cluster.ErrUnknownNode):
		return protocol.NotFound.With("no node of the cluster has this id")
	case errors.Is(err, cluster.ErrInvalidNode):
		return protocol.BadRequest.With(err.Error())
	case errors.Is(err, cluster.ErrConflict):
		return protocol.Conflict.With(err.Error())
	}
	return protocol.Internal
}
