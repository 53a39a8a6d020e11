package fair

import "context"

// unitBytes of a request cost the processors about as much as the request itself.
const unitBytes = 16 << 10

// Weight returns the work of a request of that size, in small requests.
func Weight(bytes int) int64 { return 1 + int64(bytes/unitBytes) }

// Lane lets the requests of one keyspace and kind begin as far as the window allows, in the same
// order as a Gate. One always may.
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

// allows asks for the window only beyond its floor, so quiet keyspaces never poll the processors.
func (l *Lane) allows(weight int64) bool {
	s := l.share.scheduler
	return weight <= s.floor || weight <= s.currentWindow()
}
