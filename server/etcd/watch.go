package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/watch"
	"flotilla/server/internal/activity"
)

const (
	// watchQueueBytes bounds the responses that wait to be sent on one stream. Beyond it, the
	// stream's watches fall behind, and must later read their events from the history.
	watchQueueBytes = 2 << 20
	// A stream is stalled if its client takes no message for stallElectionTimeouts times the
	// election timeout. The keyspace limits the memory of its stalled streams, and charges
	// stalledBytes for each. That amount covers the message that the stream is sending, and its
	// queue.
	stallElectionTimeouts = 5
	stalledBytes          = 2 * watchQueueBytes
	// maxPostponedWeight decides what happens when the node has no capacity for a new watch (see
	// refuseForNow). A stream whose watches weigh no more than this is ended, so that its client
	// tries again. On a heavier stream, only the new watch is cancelled. A watch weighs 1, and more
	// if its keys are long.
	maxPostponedWeight = 1024
	// positionTTL is how long new watches of a stream may reuse the result of one linearizable read
	// of the keyspace's revisions (see positionFor).
	positionTTL = 100 * time.Millisecond
)

// errStalled ends a stalled stream. Its code, Unavailable, makes clients resume their watches.
var errStalled = status.Error(codes.Unavailable, "flotilla: too many watch streams of this keyspace are not being read")

// watchCall serves one Watch stream, on which a client creates and cancels any number of watches.
//
// The events come from the keyspace's feed (w.feed), which all its streams at this node share. The
// feed puts them into the queue of w.stream, which also holds the watches, and calls wake. Both
// fields come from the embedded meteredQueue, as does w.reservation, the memory of the queue.
// w.stream may be changed only under the feed's lock.
//
// Two goroutines share the work:
//   - receive reads the client's requests. For each, prepare does what may have to wait, such as
//     checking the rights and reading the keyspace's position.
//   - run carries out the prepared requests, and sends the queue. Since it does both, a client that
//     does not read cannot pile up answers.
//
// The file uses these words:
//   - A position is the keyspace's current revision, and the revision up to which it is compacted.
//   - A watch is behind if it has to read older events from the history before it gets new ones
//     from the feed.
//   - A client resumes a watch by creating it again, with a start revision, on a new stream.
//   - Auth is etcd's authentication with users and roles, which a keyspace can turn on or off.
type watchCall struct {
	*call
	*meteredQueue
	// requests carries the client's prepared requests from the goroutine of receive to that of run.
	requests chan func()
	woken    chan struct{}
	// stallTimer runs during a send. If it fires, countStalled charges the stream to the keyspace's
	// limit, and sends the charged amount on stallCharge.
	stallTimer  *time.Timer
	stallCharge chan int
	encoder     watch.Encoder
	// watchMemory reserves the memory of the watches themselves.
	watchMemory *budget.Reservation
	// weight is the amount that this stream's watches have added to the keyspace's count of
	// watches.
	weight int
	// lastPosition is the result of the last linearizable read, and lastPositionAt is when it came.
	// Only the goroutine of receive uses them.
	lastPosition   watch.Position
	lastPositionAt time.Time
	// authOffAt is when the keyspace last said that it has Auth off, so that no rights need to be
	// checked. Only the goroutine of receive uses it.
	authOffAt time.Time
}

// watch serves etcd's Watch. Its events come from the keyspace's keyspaces.Feed, which queues them
// and calls watchCall.wake.
func (c *call) watch() error {
	// The caller has to log in first, and the call has no keyspace.
	if c.loginError != nil {
		return c.refuseWatches()
	}
	// If the keyspace is a copy of another cluster's, refuse the stream while that copy is
	// incomplete or differs from its source.
	if err := c.watchWhileCopyServes(); err != nil {
		return err
	}

	feed, err := c.server.node.Feed(c.ctx, c.keyspace.id)
	if err != nil {
		return status.Errorf(codes.Unavailable, "flotilla: cannot watch at this node: %v", err)
	}
	defer feed.Release()
	c.recordFollowerOfWatch()

	w := &watchCall{
		call:        c,
		requests:    make(chan func()),
		woken:       make(chan struct{}, 1),
		stallCharge: make(chan int, 1),
	}
	w.encoder = watch.Encoder{
		AppendHeader:  w.appendHeader,
		FragmentBytes: c.maxMessageBytes(),
		Send:          w.sendDetectingStall,
	}
	w.meteredQueue = c.openQueue(feed, watchQueueBytes, w.wake)
	w.watchMemory = c.keyspace.tenant.Memory.ReservationFor(budget.Waiting)
	defer w.watchMemory.Close()
	defer w.reservation.Close()
	// w.stream.Close, below, normally takes the weight to 0. Any weight that a panic has left is
	// given back here.
	defer func() { c.keyspace.watches.add(-w.weight) }()
	defer w.change(w.stream.Close)
	// feed.Life is a context that ends if the feed fails. Wake run in that case, so that it ends
	// the stream.
	defer context.AfterFunc(feed.Life(), w.wake)()

	c.server.running.Go(func() {
		// io.EOF does not end the stream: watches outlive the client's last request.
		if err := c.server.guard.Do(c.keyspace.id, panicLabelRequest, w.receive); !errors.Is(err, io.EOF) {
			c.abort(err)
		}
	})
	return w.run()
}

var errWatchNeedsLogin = status.Error(codes.Unavailable, "flotilla: this watch stream has no valid token: log in and open another")

// refuseWatches serves the stream of a caller who has to log in first. As in etcd, each watch is
// cancelled with the reason, and the stream does not fail. The Java client, jetcd, logs in again
// after a cancelled watch, but gives up after a failed stream. The responses say nothing about any
// keyspace.
//
// The call is "unassigned", which means that it has no keyspace. Such calls share their limits with
// logins, so the stream must not stay open. It ends after the client's last request. Otherwise it
// ends after unassignedTimeout, with a code that makes clients open a new stream.
func (c *call) refuseWatches() error {
	c.auditRefusal("Watch", c.loginError)
	c.logRefusal(c.loginError)
	timeout := time.AfterFunc(unassignedTimeout, func() { c.abort(errWatchNeedsLogin) })
	defer timeout.Stop()
	refusal, err := encode(&pb.WatchResponse{
		Header:  &pb.ResponseHeader{MemberId: uint64(c.server.host.NodeID())},
		WatchId: watch.NoID, Created: true, Canceled: true, CancelReason: c.loginError.Error(),
	})
	for err == nil {
		err = c.refuseNextWatch(refusal)
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// refuseNextWatch reads one request, and answers it with refusal if it would create a watch.
func (c *call) refuseNextWatch(refusal encoded) error {
	// Release the memory of the previous request.
	c.memory.Shrink(0)
	message, err := c.transport.recv(c.maxMessageBytes(), func(size int, memory int64) error {
		if size > maxUnassignedBytes {
			return c.loginError
		}
		return c.awaitMemory(memory)
	})
	if err != nil {
		return err
	}
	var request pb.WatchRequest
	if err := decode(message, &request); err != nil {
		return err
	}
	if request.GetCreateRequest() == nil {
		return nil
	}
	return c.send(refusal)
}

// appendHeader appends the header of a response. It names the higher of two terms: the local
// replica's, and that of the replica which the feed reads, which may be at another node.
func (w *watchCall) appendHeader(dst []byte, revision int64) []byte {
	return w.appendHeaderOf(dst, revision, max(w.keyspace.group.Term(), w.feed.Term()))
}

func (w *watchCall) wake() { syncutil.Notify(w.woken) }

// change runs do under the feed's lock. It then updates the weight and the memory that are counted
// for the stream's watches, since do may have added or removed some.
func (w *watchCall) change(do func()) {
	w.feed.Do(func(*watch.Hub) {
		do()
		w.keyspace.watches.add(w.stream.Weight() - w.weight)
		w.weight = w.stream.Weight()
		w.watchMemory.Shrink(w.stream.Memory())
	})
}

func (w *watchCall) receive() error {
	for {
		message, err := w.recv()
		if err != nil {
			return err
		}
		var request pb.WatchRequest
		if err := decode(message, &request); err != nil {
			return err
		}
		select {
		case w.requests <- w.prepare(&request):
		case <-w.ctx.Done():
			return w.ctx.Err()
		}
	}
}

// prepare does the part of a request that may wait, and returns the rest as a function to run under
// the feed's lock. A request of an unknown kind does nothing.
func (w *watchCall) prepare(request *pb.WatchRequest) func() {
	switch r := request.RequestUnion.(type) {
	case *pb.WatchRequest_CreateRequest:
		return w.prepareCreate(watchRequest(r.CreateRequest))
	case *pb.WatchRequest_CancelRequest:
		position := w.afterOwnWrites(w.feed.LocalPosition())
		return func() { w.stream.Cancel(r.CancelRequest.WatchId, position) }
	case *pb.WatchRequest_ProgressRequest:
		position := w.afterOwnWrites(w.latestPosition())
		return func() { w.stream.RequestProgress(position) }
	}
	return func() {}
}

// prepareCreate is prepare for a request that creates the watch wanted.
func (w *watchCall) prepareCreate(wanted watch.Request) func() {
	position := w.positionFor(wanted)
	switch err := w.mayWatch(wanted); {
	case isRefusalOfCaller(err):
		return func() { w.stream.Refuse(err.Error(), position) }
	case err != nil:
		// The right could not be checked. End the stream with a code after which clients resume
		// their watches.
		w.abort(status.Error(codes.Unavailable, status.Convert(err).Message()))
		return func() {}
	}
	return func() { w.create(wanted, position) }
}

// positionFor returns the keyspace's position for a new watch.
//
// A watch with Start 0 or -1 begins at the current revision, and needs a new linearizable read to
// find it. A watch that names its start revision, as a resumed one does, misses no event even if
// the position is a little old. So it reuses a recent read. That matters when a client resumes its
// watches one after the other, since each read would cost a round trip.
func (w *watchCall) positionFor(r watch.Request) watch.Position {
	if r.Start <= 0 || time.Since(w.lastPositionAt) > positionTTL {
		w.lastPosition = w.latestPosition()
		w.lastPositionAt = time.Now()
	}
	here := w.feed.LocalPosition()
	return w.afterOwnWrites(watch.Position{
		Revision:  max(here.Revision, w.lastPosition.Revision),
		Compacted: max(here.Compacted, w.lastPosition.Compacted),
	})
}

// afterOwnWrites raises p to the revision of the latest write that this node has answered. The
// replica that p was read from may not have applied that write yet, for example just after a change
// of leader.
func (w *watchCall) afterOwnWrites(p watch.Position) watch.Position {
	p.Revision = max(p.Revision, w.keyspace.writtenRevision.Load())
	return p
}

// mayWatch fails unless the caller may read the keys of r. As in etcd, a watch is checked only when
// it is created. While Auth is off, the watches that are resumed within positionTTL share
// one check.
func (w *watchCall) mayWatch(r watch.Request) error {
	// Skip the check for a resumed watch if Auth was off a moment ago.
	if r.Start > 0 && time.Since(w.authOffAt) < positionTTL {
		return nil
	}
	if len(r.Key) == 0 {
		// An empty key stands for the lowest key.
		r.Key = []byte{0}
	}
	checked, err := w.permit(mvccwire.NeedRead, r.Key, r.End)
	// Audit a refusal here, because the stream continues and may end without an error.
	w.auditRefusal("Watch", err)
	// The keyspace had nothing to check, so later watches may skip the question.
	if !checked && err == nil {
		w.authOffAt = time.Now()
	}
	return err
}

func watchRequest(r *pb.WatchCreateRequest) watch.Request {
	return watch.Request{
		ID:             r.WatchId,
		Key:            r.Key,
		End:            r.RangeEnd,
		Start:          r.StartRevision,
		NoPut:          slices.Contains(r.Filters, pb.WatchCreateRequest_NOPUT),
		NoDelete:       slices.Contains(r.Filters, pb.WatchCreateRequest_NODELETE),
		PrevKV:         r.PrevKv,
		Fragment:       r.Fragment,
		ProgressNotify: r.ProgressNotify,
	}
}

// create adds the watch r to the stream, if the limit on watches and the memory budget allow it.
func (w *watchCall) create(r watch.Request, position watch.Position) {
	if all := &w.keyspace.watches; !all.fits(r.Weight()) {
		w.server.cfg.refused(w.keyspace.tenant.Meter, activity.Watches)
		why := fmt.Sprintf("flotilla: too many watches: a keyspace may have %d at one node, and fewer at a crowded one",
			all.limit)
		// If the keyspace's own limit is exceeded, refuse the watch. Otherwise only the node is
		// crowded, and the watch may succeed later.
		if int(all.amount.Load())+r.Weight() > all.limit {
			w.stream.Refuse(why, position)
		} else {
			w.refuseForNow(r, why, position)
		}
		return
	}

	if err := w.watchMemory.TryTake(r.Memory()); err != nil {
		w.server.cfg.refused(w.keyspace.tenant.Meter, activity.Memory)
		w.refuseForNow(r, "flotilla: too many watches: "+err.Error(), position)
		return
	}
	w.stream.Create(r, position)
}

// refuseForNow answers a watch for which the node has no capacity now. It does not cancel the
// watch, because clients take that as final. It ends the stream instead, so that the client resumes
// its watches later or at another node.
//
// A stream with very many watches is the exception. It is itself a cause of the shortage, and its
// client would create them all again and again. Such a stream stays open, and only its new watch is
// cancelled.
func (w *watchCall) refuseForNow(r watch.Request, why string, position watch.Position) {
	if w.stream.Weight()+r.Weight() > maxPostponedWeight {
		w.stream.Refuse(why, position)
		return
	}
	w.abort(overloadError{code: codes.Unavailable, text: why})
}

// run carries out requests and sends responses until the stream ends.
func (w *watchCall) run() error {
	interval := w.server.cfg.ProgressInterval
	// The jitter makes streams that began together drift apart.
	progress := time.NewTicker(interval + rand.N(interval/10+1))
	defer progress.Stop()
	sentAway := w.conn.sentAway
	var moved <-chan time.Time

	for {
		select {
		case <-w.woken:
			if err := w.flush(); err != nil {
				return err
			}
		case request := <-w.requests:
			// If an earlier request has aborted the stream, it got no answer. Answer no later
			// request, or the client would take that response for the earlier one.
			if err := w.ctx.Err(); err != nil {
				return err
			}
			w.change(request)
		case <-progress.C:
			// Tick queues progress notifications for the idle watches that have asked for them.
			w.change(w.stream.Tick)
		case <-sentAway:
			// Meanwhile the client hears that it is to leave, and a watch that has only just begun
			// gets its first responses.
			sentAway, moved = nil, time.After(idleTime)
		case <-moved:
			return w.endForResumption(errMoved, w.feed.Position)
		case <-w.server.closing:
			return w.endForResumption(rpctypes.ErrGRPCStopped, w.localPosition)
		case <-w.ctx.Done():
			return w.ctx.Err()
		}
	}
}

// flush sends the queue. If a watch is behind, flush then reads one batch of history for it, and
// wakes run to flush again.
func (w *watchCall) flush() error {
	from, behind, err := w.drain(w.encoder.Encode)
	if err != nil || !behind {
		return err
	}
	w.wake()
	return w.feed.CatchUpSending(w.ctx, w.stream, from, w.sendEvents)
}

// sendEvents sends a part of a revision that is too large for the queue. more says that another
// part follows. The transport may still hold the events after a send has returned, so it is given
// their memory reservation, to keep until they are written.
func (w *watchCall) sendEvents(
	watched *watch.Selection,
	events []byte,
	more bool,
	reservation *budget.Reservation,
) error {
	head := watched.AppendHead(w.appendHeader(nil, watched.Revision()), more)
	return w.detectStall(func() error { return w.sendAndWait(encoded{head, events}, reservation) })
}

func (w *watchCall) sendDetectingStall(message [][]byte) error {
	return w.detectStall(func() error { return w.send(message) })
}

// detectStall calls send. If that takes too long, the stream counts as stalled until it returns.
func (w *watchCall) detectStall(send func() error) error {
	timeout := stallElectionTimeouts * w.server.cfg.ElectionTimeout
	if w.stallTimer == nil {
		w.stallTimer = time.AfterFunc(timeout, w.countStalled)
	} else {
		w.stallTimer.Reset(timeout)
	}
	defer func() {
		// The timer has fired. Wait for countStalled, and take back what it has counted.
		if !w.stallTimer.Stop() {
			counted := <-w.stallCharge
			w.keyspace.stalled.add(-counted)
		}
	}()
	return send()
}

// countStalled runs when a send takes too long. It counts the stream in the keyspace's limit on
// stalled streams, or ends the stream if that limit is reached.
func (w *watchCall) countStalled() {
	if w.keyspace.stalled.take(stalledBytes) {
		w.stallCharge <- stalledBytes
		return
	}
	w.abort(errStalled)
	w.stallCharge <- 0
}
