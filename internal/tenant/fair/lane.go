package fair

import "context"

// unitBytes of a request cost the processors about as much as the request itself.
const unitBytes = 16 << 10

// Weight returns the work of a request of that size, in small requests.
func Weight(bytes int) int64 { return 1 + int64(bytes/unitBytes) }

// Lane admits the requests of one keyspace and one kind, such as writes. It keeps their total
// weight within the Scheduler's window, but always admits at least one request. Waiting requests
// are admitted in the same order as by a Gate.
type Lane struct {
	waitQueue
	share *Share
}

// Enter waits until a request of that weight may begin. Leave must follow, unless it returns the
// error of ctx.
func (l *Lane) Enter(ctx context.Context, weight int64) error {
	l.share.Touch()
	return l.enter(ctx, l, weight)
}

// Leave ends a request.
func (l *Lane) Leave(weight int64) { l.leave(l, weight) }

// allows reports whether the window has room for a total weight. It looks at the window only if the
// weight exceeds the narrowest one, so quiet keyspaces never poll the processors.
func (l *Lane) allows(weight int64) bool {
	s := l.share.scheduler
	return weight <= s.minWindow || weight <= s.currentWindow()
}
