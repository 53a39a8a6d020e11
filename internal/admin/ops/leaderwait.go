package ops

import (
	"context"
	"time"
)

type leaderWaitKey struct{}

// WithLeaderWait marks the context of work that may take long, but has nothing to gain from waiting
// for a lost quorum. A request of the client ends with the nodes' refusal once they have said for
// the time limit that its group has no leader.
func WithLeaderWait(ctx context.Context, limit time.Duration) context.Context {
	return context.WithValue(ctx, leaderWaitKey{}, limit)
}

// LeaderWait returns the limit that WithLeaderWait has set, if there is one.
func LeaderWait(ctx context.Context) (limit time.Duration, isSet bool) {
	limit, isSet = ctx.Value(leaderWaitKey{}).(time.Duration)
	return limit, isSet
}
