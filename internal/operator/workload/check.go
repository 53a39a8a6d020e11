package workload

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/util/syncutil"
)

// Checked counts the keys and events that Check found correct.
type Checked struct{ Keys, Events int64 }

// Check verifies that the cluster has kept the writes that it acknowledged during Play, the method
// that runs the load.
//
// The load consists of tenants. Each tenant's keys are numbered, and divided among resources, which
// are the ranges of keys that watches observe. During Play, a tenant records two things:
//   - For each key, its version: the revision and checksum of its latest acknowledged write.
//   - For each resource, a summary of its writes: their count, the latest revision and a digest.
//
// Check reads all keys back, and waits for the last events. Each key must hold its latest
// acknowledged write. Each watch must have got every acknowledged write of its resource, once and
// in order. A write that failed may still have been applied, so it makes its key and its resource
// "uncertain": the write may be there or not.
//
// The error is an ErrWrong if that does not hold, or if an answer during Play was wrong. Any other
// error means that the check is incomplete.
func (l *Load) Check(ctx context.Context) (Checked, error) {
	var keys, events atomic.Int64
	// Check the keys of all tenants before any watch. The check stops at its first error, and a
	// watch at a lost server causes one. That must not leave any keys unchecked.
	err := l.forTenants(ctx, func(t *tenant, ctx context.Context) error {
		return t.checkKeys(ctx, &keys)
	})
	if err == nil {
		err = l.forTenants(ctx, func(t *tenant, ctx context.Context) error {
			return t.checkWatches(ctx, &events)
		})
	}

	for _, t := range l.tenants {
		// Report a wrong answer in preference to any other error.
		if first := t.firstWrongAnswer.Load(); first != nil {
			err = fmt.Errorf("%s: %w", t.Name, *first)
			break
		}
	}
	return Checked{keys.Load(), events.Load()}, err
}

// checkKeys reads all of the tenant's keys, and compares them with the acknowledged writes.
func (t *tenant) checkKeys(ctx context.Context, checked *atomic.Int64) error {
	// Count the keys that must exist. They are the tenant's fixed set of keys (t.stored), and those
	// in t.created, which the load creates and deletes. A version with revision 0 means that the
	// key need not exist. Each expected key that is read is subtracted below.
	missing := len(t.stored)
	for _, v := range t.created {
		if v.revision != 0 {
			missing++
		}
	}

	// The largest value in the tenant's mix of requests decides how many keys fit in a page.
	largest := t.mix.ValueBytes
	for _, r := range t.mix.Requests {
		largest = max(largest, r.Bytes)
	}
	// In every key a digit follows the prefix, and ':' is the character after '9'.
	prefix := t.prefix
	all := &pb.RangeRequest{
		Key:      []byte(prefix + "0"),
		RangeEnd: []byte(prefix + ":"),
		Limit:    int64(1 + checkPageBytes/(largest+len(t.key(0)))),
	}
	err := pages(ctx, t.readAnywhere, all, func(page *pb.RangeResponse) error {
		for _, kv := range page.Kvs {
			want := t.lastAcknowledgedOf(kv.Key)
			if err := t.checkStored(kv, want); err != nil {
				return err
			}
			if want.revision != 0 {
				missing--
			}
		}
		checked.Add(int64(len(page.Kvs)))
		return nil
	})
	if err == nil && missing != 0 {
		return t.wrongAnswer("keys are missing: %d", missing)
	}
	return err
}

// lastAcknowledgedOf returns the last acknowledged write of a key, which ends in its number. It
// returns the zero version if the key is not one of the load's.
func (t *tenant) lastAcknowledgedOf(key []byte) version {
	number := key[bytes.LastIndexByte(key, '/')+1:]
	n, err := strconv.ParseUint(string(number), 10, 31)
	if err != nil {
		return version{}
	}
	return t.lastAcknowledged(int(n))
}

// checkStored returns an error unless kv holds the acknowledged write. If the key is uncertain, kv
// may also hold a later write, which has seemed to fail.
func (t *tenant) checkStored(kv *mvccpb.KeyValue, acknowledged version) error {
	if kv.ModRevision > acknowledged.revision && !acknowledged.uncertain {
		return t.wrongAnswer("%s has revision %d, which this load did not write or has deleted",
			kv.Key, kv.ModRevision)
	}
	return t.checkNotBefore(kv, acknowledged)
}

// readAnywhere is like read, but tries several of the tenant's connections. The keys are most worth
// checking after a server was lost, and the connections to that server then fail.
func (t *tenant) readAnywhere(ctx context.Context, request *pb.RangeRequest) (r *pb.RangeResponse, err error) {
	for range min(len(t.Conns), checkTries) {
		r, err = t.read(ctx, request)
		if err == nil {
			break
		}
	}
	return r, err
}

// checkNotBefore returns an error unless kv holds the acknowledged write or a later one.
func (t *tenant) checkNotBefore(kv *mvccpb.KeyValue, acknowledged version) error {
	switch got := versionOf(kv.Key, kv.Value, kv.ModRevision); {
	case got.revision < acknowledged.revision:
		return t.wrongAnswer("%s has revision %d, but revision %d was acknowledged",
			kv.Key, got.revision, acknowledged.revision)
	case got.revision == acknowledged.revision && got.checksum != acknowledged.checksum:
		return t.wrongAnswer("%s has another value than was written at revision %d", kv.Key, got.revision)
	}
	return nil
}

func (t *tenant) checkWatches(ctx context.Context, checked *atomic.Int64) error {
	for _, s := range t.streams {
		for i := range s.watches {
			if err := s.checkWatch(ctx, i, checked); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkWatch compares the events of watch i with the acknowledged writes of its resource. Each
// failed write may have added one event.
func (s *stream) checkWatch(ctx context.Context, i int, checked *atomic.Int64) error {
	t, resource := s.tenant, s.watches[i].resource
	// want summarizes the acknowledged writes, and seen the events. uncertain is the number of
	// failed writes. The two summaries must be equal if their counts are, that is, if no failed
	// write has added an event.
	want := t.written[resource]
	uncertain := t.failedWrites[resource]
	seen, err := s.await(ctx, i, want.latest)
	switch name, _ := t.keyRange(resource); {
	case err != nil:
		return fmt.Errorf("the watch of %s has %d events for %d writes: %w", name, seen.count, want.count, err)
	case seen.count < want.count || seen.count > want.count+uncertain:
		return t.wrongAnswer("the watch of %s got %d events for %d writes", name, seen.count, want.count)
	case seen.count == want.count && seen != want:
		return t.wrongAnswer("the events of %s differ from the writes", name)
	}
	checked.Add(seen.count)
	return nil
}

// await waits until watch i has reached a revision, and returns the summary of its events. It gives
// up if the stream gets no event for the load's Timeout. If the stream has failed (s.broken), the
// error is that failure.
func (s *stream) await(ctx context.Context, i int, revision int64) (summary, error) {
	timeout := s.tenant.load.cfg.Timeout
	for began := time.Now(); ; {
		s.mu.Lock()
		seen := s.watches[i].seen
		broken := s.broken
		silence := min(time.Since(s.lastEvent), time.Since(began))
		s.mu.Unlock()
		if seen.latest >= revision {
			return seen, nil
		}
		if silence > timeout {
			return seen, cmp.Or(broken, fmt.Errorf("no more came in %v", timeout))
		}
		if err := syncutil.Sleep(ctx, eventPoll); err != nil {
			return seen, err
		}
	}
}
