package source

import (
	"context"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// authCache holds the last answers that one connection has got about the users and roles of the
// source.
//
// etcd sends even a read of its users and roles through its Raft log. So each such read adds an
// entry, and costs every member an fsync. But an answer can only change with a new entry. So the
// cache remembers etcd's commit index. Its answers stay valid as long as the only new entries are
// those of the cache's own reads. Polling an idle etcd then writes nothing.
type authCache struct {
	// mu guards the fields below. It is held during the reads, so that no other read on this
	// connection adds an entry that the holder does not count.
	mu ctxMutex
	// validAtIndex is etcd's commit index up to which auth and access are known to be valid. auth
	// says whether etcd's authentication is on, and access has the users and roles. Each is nil if
	// it is not cached.
	validAtIndex uint64
	auth         *Auth
	access       *Access
	// lastSeenOn is the time at which this connection last saw that authentication was on. It is
	// zero if the last read did not find it on.
	lastSeenOn time.Time
}

// authReader reads etcd's users and roles, and counts in addedEntries the entries that its reads
// add to etcd's log. The embedded session is the connection to one member of etcd.
type authReader struct {
	*session
	statusBefore *pb.StatusResponse // the status of the member before the reads
	addedEntries atomic.Uint64
}

// countedCall sends a request that goes through etcd's log, as session.call does, and counts its
// entry if it succeeds.
func (r *authReader) countedCall(ctx context.Context, method string, request proto.Message, into response) error {
	err := r.call(ctx, method, request, into)
	if err == nil {
		r.addedEntries.Add(1)
	}
	return err
}

// cachedAuthRead returns the cached answer in slot, which points to the field auth or access of the
// connection's authCache. If that answer is missing or out of date, it calls read, which must send
// each request that goes through etcd's log with authReader.countedCall.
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

	// s.revision is a linearizable read. After it, the member's commit index includes every
	// acknowledged change.
	if _, err := s.revision(ctx); err != nil {
		return answer, err
	}

	r := &authReader{session: s}
	r.statusBefore, err = s.status(ctx)
	if err != nil {
		return answer, err
	}
	// RaftIndex is the commit index. If it has moved, anything may have changed.
	if r.statusBefore.RaftIndex != cache.validAtIndex {
		cache.validAtIndex = r.statusBefore.RaftIndex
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
	if after, err := s.status(ctx); err == nil && after.RaftIndex == cache.validAtIndex+r.addedEntries.Load() {
		cache.validAtIndex, *slot = after.RaftIndex, &answer
	}
	return answer, nil
}
