package link

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/fair"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc"
	"flotilla/server/link/source"
)

// This file brings the changes of the source to the copy. s.r is the runner, which does this work
// at the keyspace's leader. A session is one watch of the runner at one member of the source. Two
// of its goroutines are here. receive reads the watch, and puts the events into s.queue. replay
// takes them from there, and proposes them to the keyspace, at the revisions that they have at the
// source.
//
// The source may have been restored from a backup, and then has other events under the same
// revisions. So receive checks the history before it queues anything. The watch begins a few
// revisions early, and must repeat the copy's last events (checkOverlap).
// If those are compacted, the keys are compared instead (checkLineage). s.historyChecked is closed
// once the check has passed.
//
// leaderStateOf returns what the keyspace's leaders have found out about the source, and stored in
// the link: whether the source is a flotilla cluster, and whether it was found restored.

// receive reads the watch, checks the source's history, and queues the new revisions. It returns
// errNeedsSnapshot if the source has compacted revisions that the copy lacks. It returns
// errLongBacklog if the copy lacks so many that a snapshot is the cheaper way to get them.
func (s *session) receive(ctx context.Context) error {
	compacted, err := s.member.CompactRevision(ctx)
	if err != nil {
		return err
	}

	last := s.r.revision()
	if compacted > last {
		return errNeedsSnapshot
	}

	known, err := s.r.lastEvents(last, compacted)
	if err != nil {
		return err
	}
	// If the source was found restored earlier, its history probably still differs from the copy's.
	// Confirm that with a single read, which is cheaper than opening a watch.
	if leaderStateOf(s.r.link()).Restored != "" {
		if err := s.checkLastPut(ctx, known); err != nil {
			return err
		}
	}

	// The backlog is the number of revisions that the copy lacks. checkBacklog estimates their size
	// from that of the copy's last events, in known.
	if err := s.checkBacklog(ctx, s.startRevision-last, sampleOfCopy(known)); err != nil {
		// To replay a long backlog from a snapshot, the history must be checked against the known
		// events. Without any, take a whole new copy, whose keys are checked instead.
		if errors.Is(err, errLongBacklog) && len(known) == 0 {
			return errNeedsSnapshot
		}
		return err
	}

	return s.watchAndRelay(ctx, known, last, compacted)
}

// watchAndRelay opens the watch, checks the source's history, and then queues what the watch
// delivers. known are the copy's last events, which the watch must repeat. last is the copy's
// revision, and compacted is the source's compact revision.
func (s *session) watchAndRelay(ctx context.Context, known []mvcc.Event, last, compacted int64) error {
	from := last + 1
	if len(known) > 0 {
		from = known[0].Revision
	}

	s.deliveredThrough.Store(from - 1)
	watch, err := s.member.Watch(ctx, from)
	if err != nil {
		return err
	}
	defer watch.Close()
	// A source that is in the middle of a large response is neither unreachable nor lost.
	watch.OnBytes(func() { s.r.lag.recordContact(time.Now()) })
	s.watch.Store(watch)

	var events []*mvccpb.Event
	if len(known) > 0 {
		events, err = s.checkOverlap(ctx, watch, known)
	} else {
		err = s.r.checkLineage(ctx, s.readKeys, s.startRevision, compacted)
	}
	if err == nil {
		err = s.r.compactTo(ctx, compacted) // before any replay, to free space if the quota is full
	}
	if err != nil {
		return err
	}
	close(s.historyChecked)
	return s.relay(ctx, watch, last, events)
}

// relay queues the given events, and then everything that the watch delivers. Before it queues a
// response, it checks that no revision is missing. last is the revision before the first of events.
func (s *session) relay(ctx context.Context, watch *source.Watch, last int64, events []*mvccpb.Event) (err error) {
	// A watch that has caught up gets one revision in each response. So a response with several
	// revisions is a sign that the watch is behind. wasBehind says that the previous response had
	// several, and is assumed at the start. pushed is when the previous response was queued.
	wasBehind, pushed := true, time.Now()
	for ; err == nil; events, err = s.next(watch) {
		if len(events) == 0 {
			continue
		}
		through, gap := consecutive(last, events)
		behind := through > last+1
		// etcd serves a watch that is behind from its history, and version 3.4 then silently leaves
		// out the deletes at the compact revision.
		mayLackDeletes := (behind || wasBehind) && !leaderStateOf(s.r.link()).Flotilla
		hasGap := gap != 0
		if hasGap || mayLackDeletes {
			if err := s.checkUncompacted(ctx, last+1); err != nil {
				return err
			}
		}
		if hasGap {
			// No compaction explains the gap, so it comes from a restore.
			return restoredf("its revision %d comes right after %d", gap, through)
		}

		s.r.received(events)
		if err := s.queue.push(ctx, events); err != nil {
			return err
		}
		// If the watch is behind, or nothing was queued for long, a snapshot may have become
		// cheaper than reading on.
		if stalled := time.Since(pushed) > watchStall; behind || stalled {
			if err := s.checkLiveBacklog(ctx, events, stalled); err != nil {
				return err
			}
		}
		last, wasBehind, pushed = through, behind, time.Now()
	}
	return err
}

// next waits for the watch's next response, and returns its events. It also records the progress
// for the goroutines that monitor the session. While s.listening is set, a silence is the source's
// doing, and not that of a full queue.
func (s *session) next(watch *source.Watch) ([]*mvccpb.Event, error) {
	s.listening.Store(true)
	defer s.listening.Store(false)
	events, err := watch.Next()
	if err != nil {
		return nil, err
	}
	s.responses.Add(1)
	s.deliveredThrough.Store(events[len(events)-1].Kv.ModRevision)
	s.r.lag.recordContact(time.Now())
	syncutil.Notify(s.activity)
	return events, nil
}

// consecutive checks that events continue revision last without a gap. through is the last revision
// that does. gap is the first revision that does not, or 0.
func consecutive(last int64, events []*mvccpb.Event) (through, gap int64) {
	for i, e := range events {
		if revision := e.Kv.ModRevision; revision == last+1 {
			last = revision
		} else if revision != last || i == 0 {
			// Further events of the same revision are fine. But a response holds whole revisions,
			// so its first event must begin a new one.
			return last, revision
		}
	}
	return last, 0
}

// checkUncompacted fails if the source's compact revision is revision or higher.
func (s *session) checkUncompacted(ctx context.Context, revision int64) error {
	compacted, err := s.member.CompactRevision(ctx)
	if err == nil && compacted >= revision {
		return &source.Error{
			Kind:      source.Compacted,
			Endpoint:  s.member.String(),
			Compacted: compacted,
			Err:       errors.New("the source has compacted revisions that the watch still needs"),
		}
	}
	return err
}

// received takes note of a response before its events are replayed. It records which leases the new
// keys use, and which writes the source has had.
func (r *runner) received(events []*mvccpb.Event) {
	r.leases.recordUses(events)
	r.writers.recordEvents(events, time.Now())
}

// replay proposes the queued revisions in batches. All that arrive during one proposal go into
// the next.
func (s *session) replay(ctx context.Context) error {
	replayer := newReplayer(s.r)
	for {
		batch, err := s.queue.take(ctx)
		if err != nil {
			return err
		}
		began := time.Now()
		if err := s.replayBatch(ctx, replayer, batch); err != nil {
			return err
		}
		s.r.setProblem(replaying, nil)
		// Pause to collect a larger batch. Do not pause if someone waits for the replay: a client
		// whose write the link has forwarded to the source, or a switch, in which the keyspace
		// takes over from the source.
		if l := s.r.link(); !l.Forward && l.State == linkwire.Following {
			_ = syncutil.Sleep(ctx, replayInterval-time.Since(began))
		}
	}
}

func (s *session) replayBatch(ctx context.Context, replayer *replayer, batch []queuedEvents) error {
	defer s.queue.release(batch)
	responses := make([][]*mvccpb.Event, len(batch))
	for i, response := range batch {
		responses[i] = response.events
	}
	replayer.newLeases = s.r.unknownLeases(ctx, s.member, responses...)
	for _, events := range responses {
		if err := replayer.add(ctx, events); err != nil {
			return err
		}
	}
	return replayer.flush(ctx)
}

func keyValueOf(kv *mvccpb.KeyValue) mvccwire.KeyValue {
	return mvccwire.KeyValue{
		Key:            kv.Key,
		Value:          kv.Value,
		CreateRevision: kv.CreateRevision,
		ModRevision:    kv.ModRevision,
		Version:        kv.Version,
		Lease:          kv.Lease,
	}
}

// replayCommands commits commands of package linkwire in order. They share the node fairly with
// other keyspaces, as clients' writes do.
func (r *runner) replayCommands(ctx context.Context, commands ...[]byte) error {
	for _, command := range commands {
		if err := r.replayCommand(ctx, command); err != nil {
			return err
		}
	}
	return nil
}

func (r *runner) replayCommand(ctx context.Context, command []byte) error {
	ctx, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	// The lane limits how many writes the keyspace has in progress. Skip it if the link forwards
	// clients' writes to the source, because those clients wait for this very command.
	lane, weight := &r.tenant.Share.Writes, fair.Weight(len(command))
	if !r.link().Forward {
		if err := lane.Enter(ctx, weight); err != nil {
			return err
		}
		defer lane.Leave(weight)
	}
	_, err := r.m.node.Replay(ctx, r.id, r.term, command)
	return err
}
