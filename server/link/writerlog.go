package link

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	// maxUnmatched is the greatest length of the lists puts and deletes of a writerLog. A forwarded
	// write whose event arrives before its answer is in a list only until the answer comes. There
	// are always fewer such writes than this, so they alone never fill a list.
	maxUnmatched = 512
	// maxUnmatchedKey is how many bytes of a key an unmatchedWrite keeps.
	maxUnmatchedKey = 512
)

// unmatchedWrite is a revision of the source that no forwarded write accounts for. at is when its
// events arrived.
type unmatchedWrite struct {
	revision int64
	at       time.Time
	// key is the key of the revision's first put, or of its first delete if it has no put.
	key []byte
}

// ownRenewal is when this leader last granted or renewed a lease, and for how many seconds.
type ownRenewal struct {
	at  time.Time
	ttl int64
}

// writerLog helps to find clients that still write to the source directly (writers.go). Clients
// that have already moved to the copy write to the source too, because the keyspace's leader
// forwards their requests. The log tells the two kinds of writes apart. The zero value is ready.
//
// The leader watches the source, and so gets the events of all writes. It sees a forwarded write a
// second time, in the source's answer. The two may come in either order, and are matched by their
// revision:
//
//   - If the answer comes first, the revision is kept in answeredEarly, and the events are then
//     ignored.
//   - If the events come first, the write is added to puts or deletes, and the answer removes it.
//
// A write that stays in puts or deletes is unmatched, and is probably a direct one.
type writerLog struct {
	mu sync.Mutex
	// since is when the log began, or zero until then. baseline is the source's revision at that
	// time. Revisions up to it are ignored, because this log cannot know whether they were
	// forwarded.
	since    time.Time
	baseline int64
	// latest is the last revision whose events have come. answeredEarly has the revisions of
	// forwarded writes whose answers have come before their events.
	latest        int64
	answeredEarly map[int64]struct{}
	// puts and deletes have the latest unmatched writes, oldest first. puts has the revisions with
	// at least one put, and deletes the others. They are kept apart because a revision without a
	// put may be the expiry of a lease, which needs no client.
	puts, deletes []unmatchedWrite
	// displaced is the last unmatched write that was dropped from puts for lack of space.
	displaced unmatchedWrite
	// unknownAt is when a forwarded write last ended without an answer. If the source has applied
	// that write, it stays unmatched, and looks like a direct one.
	unknownAt time.Time
	// renewals has the leases that this leader has granted or renewed, by lease id. Expired ones
	// are removed whenever the map's size reaches sweepAt.
	renewals map[int64]ownRenewal
	sweepAt  int
	// underWay has a channel for each forwarded request that waits for the source. The channel is
	// closed once the request's answer, or the lack of one, is recorded in this log.
	underWay map[chan struct{}]struct{}
}

// begin starts the log at the source's revision baseline.
func (w *writerLog) begin(baseline int64, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since, w.baseline = now, baseline
}

// trackRequest records that a forwarded request is being sent to the source. The caller calls done
// when it has recorded the outcome.
func (w *writerLog) trackRequest() (done func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.underWay == nil {
		w.underWay = map[chan struct{}]struct{}{}
	}
	ended := make(chan struct{})
	w.underWay[ended] = struct{}{}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.underWay, ended)
		close(ended)
	}
}

// awaitTracked waits until the outcomes of all requests that are under way now have been recorded.
func (w *writerLog) awaitTracked(ctx context.Context) error {
	w.mu.Lock()
	requests := slices.Collect(maps.Keys(w.underWay))
	w.mu.Unlock()
	for _, ended := range requests {
		select {
		case <-ended:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// recordEvents records events from the watch of the source. All events of a revision must come in
// the same call. After a reconnection the watch may repeat a revision, which is then ignored.
func (w *writerLog) recordEvents(events []*mvccpb.Event, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(events) > 0 {
		// Consume the events of one revision. The revision is represented by its first put, or by
		// its first event if it has no put.
		representative := events[0]
		revision := events[0].Kv.ModRevision
		for ; len(events) > 0 && events[0].Kv.ModRevision == revision; events = events[1:] {
			if representative.Type != mvccpb.Event_PUT && events[0].Type == mvccpb.Event_PUT {
				representative = events[0]
			}
		}
		if _, forwarded := w.answeredEarly[revision]; !forwarded && revision > w.latest {
			w.addLocked(representative, now)
		}
		delete(w.answeredEarly, revision)
		w.latest = max(w.latest, revision)
	}
}

// addLocked appends the write of e to puts or deletes. If that list is full, it drops the oldest
// element.
func (w *writerLog) addLocked(e *mvccpb.Event, now time.Time) {
	write := unmatchedWrite{e.Kv.ModRevision, now, bytes.Clone(e.Kv.Key[:min(len(e.Kv.Key), maxUnmatchedKey)])}
	if e.Type != mvccpb.Event_PUT {
		if len(w.deletes) >= maxUnmatched {
			w.deletes = w.deletes[1:]
		}
		w.deletes = append(w.deletes, write)
		return
	}
	w.puts = append(w.puts, write)
	if len(w.puts) > maxUnmatched {
		w.displaced, w.puts = w.puts[0], w.puts[1:]
	}
}

// recordForwarded records the source's answer to a forwarded write, which has created revision.
func (w *writerLog) recordForwarded(revision int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if revision > w.latest {
		if w.answeredEarly == nil {
			w.answeredEarly = map[int64]struct{}{}
		}
		w.answeredEarly[revision] = struct{}{}
		return
	}
	same := func(write unmatchedWrite) bool { return write.revision == revision }
	w.puts = slices.DeleteFunc(w.puts, same)
	w.deletes = slices.DeleteFunc(w.deletes, same)
}

// recordUnknown records that a forwarded write has ended without an answer.
func (w *writerLog) recordUnknown(now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unknownAt = now
}

// recordRenewal records that the source has granted or renewed a lease for ttl seconds, at this
// leader's request. A ttl of 0 says that the lease is gone.
func (w *writerLog) recordRenewal(lease, ttl int64, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if ttl <= 0 {
		delete(w.renewals, lease)
		return
	}
	if w.renewals == nil {
		w.renewals = map[int64]ownRenewal{}
	}
	w.renewals[lease] = ownRenewal{now, ttl}
	if len(w.renewals) >= w.sweepAt {
		// Forget the leases that expired more than a minute ago. Sweep again when the map has
		// doubled, which keeps the cost per renewal constant.
		maps.DeleteFunc(w.renewals, func(_ int64, r ownRenewal) bool {
			return now.Sub(r.at.Add(time.Minute)).Seconds() > float64(r.ttl)
		})
		w.sweepAt = 2 * len(w.renewals)
	}
}

// renewedAt returns when this leader last granted or renewed a lease, or the zero time.
func (w *writerLog) renewedAt(lease int64) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.renewals[lease].at
}

// unmatchedWrites is an excerpt of a writerLog. Its fields mean the same as there.
type unmatchedWrites struct {
	since, unknownAt time.Time
	puts, deletes    []unmatchedWrite
}

// unmatchedSince returns the unmatched writes that were seen at or after the given time, and whose
// revision is no higher than the given one.
func (w *writerLog) unmatchedSince(from time.Time, through int64) unmatchedWrites {
	w.mu.Lock()
	defer w.mu.Unlock()
	outside := func(write unmatchedWrite) bool {
		return write.revision <= w.baseline || write.revision > through || write.at.Before(from)
	}
	o := unmatchedWrites{
		since:     w.since,
		unknownAt: w.unknownAt,
		puts:      slices.DeleteFunc(slices.Clone(w.puts), outside),
		deletes:   slices.DeleteFunc(slices.Clone(w.deletes), outside),
	}
	// A direct write may have been pushed out of puts by newer writes. So if no put is left to
	// report, report the last one that was dropped, provided that it is recent enough.
	if len(o.puts) == 0 && w.displaced.revision > w.baseline && !w.displaced.at.Before(from) {
		o.puts = append(o.puts, w.displaced)
	}
	return o
}
