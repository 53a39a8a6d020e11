package ops

import (
	"context"
	"time"
)

type leaderWaitKey struct{}

// WithLeaderWait limits how long the client's requests under the returned context wait for a group
// without a leader. With a limit of 5 s, for example, a request fails once the nodes have kept
// answering for 5 s that the group has no leader. That answer is then its error. The limit is for
// work that needs a long deadline, but has nothing to gain from waiting for a lost quorum.
func WithLeaderWait(ctx context.Context, limit time.Duration) context.Context {
	return context.WithValue(ctx, leaderWaitKey{}, limit)
}

// LeaderWait returns the limit that WithLeaderWait has set, if there is one.
func LeaderWait(ctx context.Context) (limit time.Duration, isSet bool) {
	limit, isSet = ctx.Value(leaderWaitKey{}).(time.Duration)
	return limit, isSet
}
