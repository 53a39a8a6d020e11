package etcd

// Held adds up the requests, streams and bytes that clients hold.
func (s *Server) Held() int64 {
	u := &s.usage
	return u.requests.amount.Load() + u.streams.amount.Load() + u.requestBytes.amount.Load() + u.unread.amount.Load() + u.unreadLists.amount.Load()
}
