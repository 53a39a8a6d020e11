package etcd

import "context"

// TakeLargeScans takes all of the node's slots for large answers until release is called.
func (s *Server) TakeLargeScans(ctx context.Context) (release func(), _ error) {
	return func() { s.usage.largeScans.Release(maxLargeScans) }, s.usage.largeScans.Acquire(ctx, maxLargeScans)
}

// Held adds up the requests, streams and bytes that clients hold.
func (s *Server) Held() int64 {
	u := &s.usage
	return u.requests.amount.Load() + u.streams.amount.Load() + u.requestBytes.amount.Load() + u.unread.amount.Load()
}
