package source

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// authCache has a connection's last answers about users and roles. etcd answers those reads through
// its log, so each costs every member an fsync. The cached answers stay valid as long as the log
// has gained no entries but those of these reads. So polling an idle etcd writes nothing.
type authCache struct {
	// mu guards the fields below. It is held during the reads, so that each entry is counted in the
	// call that has made it.
	mu ctxMutex
	// index is the commit index up to which auth and access are known to hold. Either is nil if it
	// has not been read.
	index  uint64
	auth   *Auth
	access *Access
	// enabled is when Auth was last known to be on.
	enabled time.Time
}

// authReader reads users and roles of etcd, and counts the entries that it adds to the log.
type authReader struct {
	*session
	before  *pb.StatusResponse // the status of the member before the reads
	entries atomic.Uint64
}

// logged is session.call for a request that goes through etcd's log.
func (r *authReader) logged(ctx context.Context, method string, request proto.Message, into response) error {
	err := r.call(ctx, method, request, into)
	if err == nil {
		r.entries.Add(1)
	}
	return err
}

// cachedAuthRead returns the answer in slot, a field of the connection's authCache. If that is out
// of date, it calls read.
func cachedAuthRead[T any](
	ctx context.Context,
	s *session,
	slot **T,
	read func(*authReader, context.Context) (T, error),
) (answer T, err error) {
	cache := &s.conn.authCache
	if err := cache.mu.lock(ctx); err != nil {
		return answer, s.wrapError(ctx, err)
	}
	defer cache.mu.unlock()

	// After this linearizable read, the member's commit index includes every acknowledged change.
	if _, err := s.revision(ctx); err != nil {
		return answer, err
	}

	r := &authReader{session: s}
	r.before, err = s.status(ctx)
	if err != nil {
		return answer, err
	}
	if r.before.RaftIndex != cache.index {
		cache.index = r.before.RaftIndex
		cache.auth = nil
		cache.access = nil
	} else if *slot != nil {
		return **slot, nil
	}

	answer, err = read(r, ctx)
	if err != nil {
		return answer, err
	}
	// Cache the answer only if the log has grown by exactly the entries of these reads.
	if after, err := s.status(ctx); err == nil && after.RaftIndex == cache.index+r.entries.Load() {
		cache.index, *slot = after.RaftIndex, &answer
	}
	return answer, nil
}
