package link

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/state"
	"flotilla/mvcc"
)

// The backlog is the revisions that the source has and that the copy, the keyspace which follows
// it, lacks. The runner, r, keeps the copy up to date. It normally gets the backlog through a
// session, which is one watch at a member of the source. This file decides whether to catch up from
// a snapshot instead, and implements that.
//
// If a watch is behind, etcd sends it batches of watchBatch (1,000) revisions. For each batch, etcd
// reads the whole remaining backlog again, and applies no writes meanwhile. So the cost of a watch
// grows with the square of the backlog. A snapshot has the same revisions, blocks no writes, and
// costs the same for any backlog. If it is cheaper, the runner replays the backlog out of a
// snapshot. The keyspace stays the same group, so the watches of its clients go on. What the source
// writes meanwhile is the next, shorter backlog.
//
// A source that was restored from a backup may have another history than the copy. restoredf and
// errOtherRevision make the errors that say so.

// errLongBacklog ends a session, so that the runner can call replayBacklog.
var errLongBacklog = errors.New("the copy is so far behind that a snapshot costs the source less than a watch")

// sample counts the events and bytes of a few known revisions. watchCost scales it up to estimate
// the size of a backlog.
type sample struct{ revisions, events, bytes int64 }

// sampleOfCopy returns the sample of some consecutive events from the copy's history.
func sampleOfCopy(events []mvcc.Event) (s sample) {
	for _, e := range events {
		s.revisions = e.Revision - events[0].Revision + 1
		s.events++
		s.bytes += int64(len(e.KV))
	}
	return s
}

// sampleOfWatch returns the sample of the events in a response of the source's watch.
func sampleOfWatch(events []*mvccpb.Event) (s sample) {
	for _, e := range events {
		s.revisions = e.Kv.ModRevision - events[0].Kv.ModRevision + 1
		s.events++
		s.bytes += int64(len(e.Kv.Key) + len(e.Kv.Value))
	}
	return s
}

// watchCost estimates what etcd spends on sending a backlog of revisions through a watch. The unit
// is bytes of a snapshot, so the result can be compared with the size of etcd's database. The
// backlog is assumed to look like the sampled revisions, and is known to have at least minBytes.
func watchCost(backlog int64, sampled sample, minBytes int64) float64 {
	scale := float64(backlog) / float64(max(sampled.revisions, 1))
	events := scale * float64(max(sampled.events, 1))
	bytes := max(scale*float64(sampled.bytes), float64(minBytes))
	// etcd reads the first revisions of the backlog once, and the last ones once for every batch.
	// passes is the average. For 9,000 revisions, which are 9 batches, it is 5.
	passes := (float64(backlog)/watchBatch + 1) / 2
	// In one pass, an event costs as much as eventCost bytes of a snapshot, and each of its bytes
	// half a byte. Sending the events counts as sendPasses further passes.
	return (events*eventCost + bytes/2) * (passes + sendPasses)
}

// checkBacklog returns errLongBacklog if a snapshot would cost the source less than sending backlog
// revisions through a watch. That is never so for a single batch. Nor is it if the source is a
// flotilla cluster, which reads only the revisions that it sends.
func (s *session) checkBacklog(ctx context.Context, backlog int64, sampled sample) error {
	if backlog <= watchBatch || leaderStateOf(s.r.link()).Flotilla {
		return nil
	}
	size, inUse, err := s.member.DatabaseSize(ctx)
	if err != nil {
		return err
	}
	// Estimate the least size of the backlog. etcd's pages are at least half full, so the data that
	// the copy has already takes at most twice its size in etcd's database. The rest of the bytes
	// in use must belong to the backlog.
	minBacklogBytes := inUse - 2*s.r.machine.Summary().Size
	snapshotCost := float64(max(size, minSnapshotCost))
	if watchCost(backlog, sampled, minBacklogBytes) > snapshotCost {
		return errLongBacklog
	}
	return nil
}

// checkLiveBacklog calls checkBacklog for a running watch, which has just delivered events. It
// returns only errLongBacklog or nil.
//
// stalled says that this node has made no progress for a while. The last revision that it has seen
// at the source is then out of date, so it first asks the source for the current one (probe). The
// watch waits meanwhile. That costs etcd nothing, because etcd does no work for a watch that is
// not read.
func (s *session) checkLiveBacklog(ctx context.Context, events []*mvccpb.Event, stalled bool) error {
	if stalled && !leaderStateOf(s.r.link()).Flotilla {
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		_, _ = s.r.probe(limited, s.member) // probeLoop deals with a member that fails
	}
	// The backlog reaches from the last revision that the watch has delivered to the source's
	// highest known revision.
	_, revision, _ := s.r.lag.read(time.Now(), s.r.revision())
	err := s.checkBacklog(ctx, revision-s.deliveredThrough.Load(), sampleOfWatch(events))
	if errors.Is(err, errLongBacklog) {
		return err
	}
	return nil // ignore other errors: on a slow network, the answer may be stuck behind events
}

// replayBacklog replays the revisions that the copy lacks out of a snapshot of the source, and
// takes the users and roles from the snapshot too. Before it replays anything, it checks that the
// snapshot continues the copy's history (backlogReplay).
func (r *runner) replayBacklog(ctx context.Context) error {
	return r.withSnapshot(ctx, func(snapshot io.Reader, revision int64) error {
		reservation := r.tenant.Memory.Reservation()
		defer reservation.Close()
		reservation.Count(maxQueuedBytes)
		b := &backlogReplay{r: r, replayer: newReplayer(r)}
		r.log.Info("a keyspace catches up from a snapshot of its source",
			"revision", r.revision(), "source_revision", revision)
		users, err := r.m.node.ReadSnapshot(ctx, r.id, snapshot, 0, func(head state.Head, record state.Record) error {
			return b.add(ctx, head, record)
		})
		if err == nil {
			err = b.finish(ctx, revision)
		}
		if err == nil {
			err = r.replayUsers(ctx, users)
		}
		if err != nil {
			return fmt.Errorf("catch up from the source's snapshot: %w", err)
		}
		return nil
	})
}

// backlogReplay replays the records of a snapshot. Each record is one event, and they come in the
// order of their revisions:
//
//	... skipped ... | overlapStart ... copyRevision | copyRevision+1 ... lastBuffered
//	                  must equal the copy's events    replayed into the copy
//
// The middle part has revisions that the copy has already. If they equal the copy's own events
// (overlap), the source continues the copy's history.
type backlogReplay struct {
	r *runner
	// copyRevision is the revision of the copy at the start. Records before overlapStart are
	// skipped; that field is 0 until the method begin has run. lastBuffered is the last revision
	// that was buffered for replay, or copyRevision if there is none yet.
	copyRevision, overlapStart, lastBuffered int64
	// compacted is the source's compact revision.
	compacted int64
	// overlap has the copy's last events that the snapshot has yet to repeat.
	overlap []mvcc.Event

	// events are the events that wait for flush, and bytes is their size in memory.
	events   []*mvccpb.Event
	bytes    int
	replayer *replayer
}

// begin loads the copy's last events, which the snapshot must repeat. If a compaction has removed
// them, the history cannot be checked. begin then fails with errNeedsSnapshot, which asks for a
// whole new copy in place of a replay.
func (b *backlogReplay) begin(head state.Head) (err error) {
	b.copyRevision, b.compacted = b.r.revision(), head.Compacted
	b.overlap, err = b.r.lastEvents(b.copyRevision, head.Compacted)
	if err != nil {
		return err
	}
	if len(b.overlap) == 0 {
		return errNeedsSnapshot
	}
	b.overlapStart, b.lastBuffered = b.overlap[0].Revision, b.copyRevision
	return nil
}

// add takes the snapshot's next record. It skips, verifies or buffers the record, depending on its
// revision.
func (b *backlogReplay) add(ctx context.Context, head state.Head, record state.Record) error {
	if b.overlapStart == 0 {
		if err := b.begin(head); err != nil {
			return err
		}
	}
	if record.Revision < b.overlapStart {
		return nil
	}

	e := &mvccpb.Event{Kv: new(mvccpb.KeyValue)}
	if err := proto.Unmarshal(record.KV, e.Kv); err != nil {
		return fmt.Errorf("decode revision %d: %w", record.Revision, err)
	}
	if record.Deleted {
		e.Type = mvccpb.DELETE
		e.Kv.ModRevision = record.Revision
	}

	// The snapshot must first repeat the events in overlap exactly, and then go on without a gap.
	// Anything else means that the source has another history than the copy.
	switch {
	case len(b.overlap) > 0 && sameEvent(b.overlap[0], e):
		b.overlap = b.overlap[1:]
		return nil
	case len(b.overlap) > 0:
		return errOtherRevision(min(b.overlap[0].Revision, record.Revision))
	case record.Revision <= b.copyRevision:
		return errOtherRevision(record.Revision)
	case record.Revision > b.lastBuffered+1:
		return restoredf("its revision %d comes right after %d", record.Revision, b.lastBuffered)
	}

	// Flush between two revisions if possible, and inside one only if it is very large.
	startsRevision := record.Revision > b.lastBuffered
	if (startsRevision && b.bytes >= maxQueuedBytes/2) || b.bytes >= maxQueuedBytes {
		if err := b.flush(ctx); err != nil {
			return err
		}
	}

	b.events = append(b.events, e)
	b.bytes += eventBytes + len(record.KV)
	b.lastBuffered = record.Revision
	return nil
}

// flush replays the buffered events into the copy. It is called only after the snapshot has
// repeated all events in overlap.
func (b *backlogReplay) flush(ctx context.Context) error {
	// Compact first, to free space if the quota is full.
	if err := b.r.compactTo(ctx, b.compacted); err != nil {
		return err
	}
	b.r.received(b.events)
	b.replayer.newLeases = b.r.unknownLeases(ctx, b.r.source, b.events)
	err := b.replayer.add(ctx, b.events)
	b.events, b.bytes = nil, 0
	if err != nil {
		return err
	}
	return b.replayer.commit(ctx)
}

// finish replays the remaining events, after the snapshot's last record. revision is one that the
// source had reached before it made the snapshot, so the snapshot's history must reach it too.
func (b *backlogReplay) finish(ctx context.Context, revision int64) error {
	if b.overlapStart == 0 { // a compaction has left no record at all
		return errNeedsSnapshot
	}
	if len(b.overlap) > 0 || b.lastBuffered < revision {
		return restoredf("it has revision %d, but its history ends before that", revision)
	}
	if err := b.flush(ctx); err != nil {
		return err
	}
	return b.replayer.flush(ctx)
}
