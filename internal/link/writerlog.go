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
	// maxUnmatched bounds each list of a writerLog. It exceeds the writes that can await their
	// answers after their events have come.
	maxUnmatched = 512
	// maxUnmatchedKey is how much of a key an unmatchedWrite keeps.
	maxUnmatchedKey = 512
)

// unmatchedWrite is a revision of the source that no forwarded write accounts for.
type unmatchedWrite struct {
	revision int64
	at       time.Time
	// key is that of its first put, or without one of its first delete.
	key []byte
}

// ownRenewal is when this leader last granted or renewed a lease, and for how many seconds.
type ownRenewal struct {
	at  time.Time
	ttl int64
}

// writerLog compares what the source has done with what this leader has asked of it. The zero value
// is ready.
//
// The events of a forwarded write and its answer come in any order. The first to come is kept, and
// the second removes it.
type writerLog struct {
	mu sync.Mutex
	// since is when the log began, and is zero before. Revisions up to baseline are older.
	since    time.Time
	baseline int64
	// latest is the last revision whose events have come. early has the later ones that forwarded
	// writes have made.
	latest int64
	early  map[int64]struct{}
	// puts and deletes have the latest unmatched writes, oldest first. A revision without a put may
	// be the expiry of a lease.
	puts, deletes []unmatchedWrite
	// displaced is the last unmatched write for which puts had no space.
	displaced unmatchedWrite
	// unknownAt is when a forwarded write last ended without an answer.
	unknownAt time.Time
	// renewals loses its expired leases whenever it has grown to sweepAt.
	renewals map[int64]ownRenewal
	sweepAt  int
	// underWay has a channel for each request at the source. It is closed once the outcome is
	// recorded.
	underWay map[chan struct{}]struct{}
}

func (w *writerLog) begin(baseline int64, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since, w.baseline = now, baseline
}

// sending records that a request goes to the source. The caller calls done when it has recorded the
// outcome.
func (w *writerLog) sending() (done func()) {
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

// awaitSent waits for the requests that are under way now.
func (w *writerLog) awaitSent(ctx context.Context) error {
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

// recordEvents takes whole revisions from the stream. After a reconnection it may get some again.
func (w *writerLog) recordEvents(events []*mvccpb.Event, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(events) > 0 {
		informative := events[0]
		revision := events[0].Kv.ModRevision
		for ; len(events) > 0 && events[0].Kv.ModRevision == revision; events = events[1:] {
			if informative.Type != mvccpb.Event_PUT && events[0].Type == mvccpb.Event_PUT {
				informative = events[0]
			}
		}
		if _, forwarded := w.early[revision]; !forwarded && revision > w.latest {
			w.addLocked(informative, now)
		}
		delete(w.early, revision)
		w.latest = max(w.latest, revision)
	}
}

func (w *writerLog) addLocked(e *mvccpb.Event, now time.Time) {
	s := unmatchedWrite{e.Kv.ModRevision, now, bytes.Clone(e.Kv.Key[:min(len(e.Kv.Key), maxUnmatchedKey)])}
	if e.Type != mvccpb.Event_PUT {
		w.deletes = append(w.deletes[len(w.deletes)/maxUnmatched:], s)
		return
	}
	w.puts = append(w.puts, s)
	if len(w.puts) > maxUnmatched {
		w.displaced, w.puts = w.puts[0], w.puts[1:]
	}
}

// recordForwarded records that a forwarded write has made revision.
func (w *writerLog) recordForwarded(revision int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if revision > w.latest {
		if w.early == nil {
			w.early = map[int64]struct{}{}
		}
		w.early[revision] = struct{}{}
		return
	}
	same := func(s unmatchedWrite) bool { return s.revision == revision }
	w.puts, w.deletes = slices.DeleteFunc(w.puts, same), slices.DeleteFunc(w.deletes, same)
}

func (w *writerLog) recordUnknown(now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unknownAt = now
}

// recordRenewal records that the source has given a lease ttl seconds at our request. 0 says that
// the lease is gone.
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
	w.renewals[lease] = (ownRenewal{now, ttl})
	if len(w.renewals) >= w.sweepAt {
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

// unmatchedWrites is a part of a writerLog.
type unmatchedWrites struct {
	since, unknownAt time.Time
	puts, deletes    []unmatchedWrite
}

// observed returns the unmatched writes since from, up to a revision.
func (w *writerLog) observed(from time.Time, through int64) unmatchedWrites {
	w.mu.Lock()
	defer w.mu.Unlock()
	outside := func(s unmatchedWrite) bool {
		return s.revision <= w.baseline || s.revision > through || s.at.Before(from)
	}
	o := unmatchedWrites{
		w.since,
		w.unknownAt,
		slices.DeleteFunc(slices.Clone(w.puts), outside),
		slices.DeleteFunc(slices.Clone(w.deletes), outside),
	}
	if len(o.puts) == 0 && w.displaced.revision > w.baseline && !w.displaced.at.Before(from) {
		o.puts = append(o.puts, w.displaced)
	}
	return o
}
