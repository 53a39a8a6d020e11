package source

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// authCache has a connection's last answers about the source's users and roles.
//
// etcd answers reads of those through its log, so each read adds an entry and costs every member an
// fsync. But an answer can only change with a new entry. So the cache remembers etcd's commit
// index, and its answers stay valid while the log has gained no other entries than those of the
// cache's own reads. Polling an idle etcd then writes nothing.
type authCache struct {
	// mu guards the fields below. It is held during the reads, so that no other read on this
	// connection adds an entry that the holder does not count.
	mu ctxMutex
	// index is etcd's commit index up to which auth and access are known to hold. auth says whether
	// Auth is on, and access has the users and roles. Each is nil if it is not cached.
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

// cachedAuthRead returns the cached answer in slot, which points to the field auth or access of the
// connection's authCache. If that answer is missing or out of date, it calls read, which must send
// each request that goes through etcd's log with authReader.logged.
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
	// RaftIndex is the commit index. If it has moved, anything may have changed.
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
