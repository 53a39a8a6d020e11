package link

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/syncutil"
)

const (
	// forwardBytes bounds the bytes of the requests that one node has in flight to one keyspace's
	// leader. Each request counts as at least minForward, so there are at most 256. That matters
	// because the number of calls between two nodes is limited. A keyspace whose source hangs must
	// leave most of those calls to other keyspaces.
	forwardBytes = 512 << 10
	minForward   = 2 << 10
	// renewalBytes is the same bound for keep-alives.
	renewalBytes = 128 << 10
	// maxInline is the largest request that is included in the call to the leader. Between nodes,
	// only replies can be sent in chunks. So the leader fetches a larger request, by calling this
	// node back.
	maxInline = 64 << 10
	// tryTimeout bounds one try of a repeatable request to the source. If one member of the source
	// hangs, there is then time left to ask another.
	tryTimeout = 3 * time.Second
	// A request that is blocked tries again after an eighth of the time that it has waited, within
	// these bounds.
	minRetryDelay = 2 * time.Millisecond
	maxRetryDelay = 250 * time.Millisecond
)

// ErrSwitched says that the keyspace no longer follows its source, and that the request is to run
// at the keyspace itself.
var ErrSwitched = errors.New("the keyspace no longer follows a source")

// blockedError says why a request cannot be served at the moment. The request has had no effect.
// The keyspace's clients read the text, so it names neither the source's addresses nor files.
type blockedError string

const (
	errBlockedBySwitch  = blockedError("the switch from its source is taking long")
	errBlockedByFence   = blockedError("its source is fenced by the alarm CORRUPT")
	errBlockedByLag     = blockedError("it has fallen behind its source")
	errBlockedByRestore = blockedError("its source was restored or replaced")
	errBlockedBySource  = blockedError("it has no working connection to its source")
)

func (e blockedError) Error() string {
	return "flotilla: the keyspace follows another cluster, and " + string(e) +
		": the request had no effect; see `flotilla keyspace show`"
}

// GRPCStatus makes the error a gRPC status.
func (e blockedError) GRPCStatus() *status.Status {
	return status.New(codes.Unavailable, e.Error())
}

// Forwarder serves the clients that one node has for a keyspace which follows a source. It is safe
// for concurrent use.
//
// Such a keyspace takes no writes of its own. If its link has Forward set, a client's write is sent
// to the source. The write comes back to the copy with the source's other changes.
//
// Following ends with a switch: the source is fenced, so that it refuses writes, and the keyspace
// takes over. A promotion is a switch while the source is unreachable.
//
// Any node may be cut off or paused while the others switch, and that includes the leader, which
// talks to the source. So the Forwarder trusts no node's view of the state of the link, and puts
// each request between two linearizable reads of the keyspace:
//
//  1. The first read checks the caller's rights, and that the keyspace follows (check).
//  2. The leader sends the request to the source (forward.go). It is sent again only if it has
//     certainly had no effect.
//  3. The second read checks that the copy has reached the revision of the request (confirm). A
//     lease request has no revision, so for it the read checks that no switch has missed
//     its effect.
//
// So an acknowledged write is in the copy. Every later read and watch sees it, and it survives the
// loss of the source. A request is called repeatable if it does no harm to carry it out twice.
type Forwarder struct {
	m     *Manager
	group *flotilla.Group
	// calls bounds the bytes of the requests in flight to the leader.
	calls *semaphore.Weighted
	// renewals is a separate bound for keep-alives, so that stalled writes let no lease expire.
	renewals *semaphore.Weighted
	// barrier lets concurrent calls of Barrier share one request for the source's revision.
	barrier *sharedBarrier
}

// Forwarder returns a Forwarder for the keyspace g. If g is a monotonic handle, whose reads never
// go back in time, even its serializable reads see the forwarded writes.
func (m *Manager) Forwarder(g *flotilla.Group) *Forwarder {
	return &Forwarder{
		m:        m,
		group:    g,
		calls:    semaphore.NewWeighted(forwardBytes),
		renewals: semaphore.NewWeighted(renewalBytes),
		barrier:  newSharedBarrier(),
	}
}

// Send forwards a command or query to the source, and returns the answer in the form that the
// keyspace's machine would give. The command's op must be one for which the function Forwards
// returns true, and ctx must have a deadline. During a switch, Send holds the request back until
// the switch ends, or at most until shortly before that deadline. Errors are ErrSwitched, a
// mvccwire.Refusal, a *flotilla.Error or a gRPC status.
func (f *Forwarder) Send(ctx context.Context, command []byte) ([]byte, error) {
	q, err := readClientRequest(command)
	if err != nil {
		return nil, err
	}

	var reply forwardReply
	err = retryWhileBlocked(ctx, func() (err error) {
		err = f.check(ctx, q)
		if err == nil {
			reply, err = f.askLeader(ctx, q)
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	// rejection is nil if the source has carried out the request.
	rejection := status.Error(codes.Code(reply.Code), reply.Text)
	// The source is compacted at the requested revision, by this request or an earlier one. Compact
	// the copy too before the client hears of it.
	if q.op == mvccwire.OpCompact && (rejection == nil || errors.Is(rejection, rpctypes.ErrGRPCCompacted)) {
		if retryUntilDone(ctx, func() error { return f.compactCopy(ctx, q) }) != nil {
			return nil, rpctypes.ErrGRPCTimeout
		}
	}
	if rejection != nil {
		return nil, rejection
	}

	switch err := retryUntilDone(ctx, func() error { return f.confirm(ctx, q, &reply) }); {
	case err == nil:
		return machineAnswer(reply.Revision, reply.Response), nil
	case q.repeatable:
		return nil, err
	}
	// The source has carried out the write, but the copy has not confirmed it. Return a timeout,
	// because any other error would tell the client that the write had no effect.
	return nil, rpctypes.ErrGRPCTimeout
}

// check returns nil if q may go to the source now.
func (f *Forwarder) check(ctx context.Context, q clientRequest) error {
	// Two kinds of request first wait until the copy has caught up with the source (Barrier):
	//   - A compaction, which could otherwise remove revisions that the copy has yet to fetch. The
	//     copy would then need a new snapshot.
	//   - A user's request that names a lease. The user's right to the lease depends on the keys
	//     that are attached to it now.
	if q.op == mvccwire.OpCompact || (q.hasUser && q.namesLease) {
		if _, err := f.Barrier(ctx); err != nil {
			return err
		}
	}
	// The query MayWrite checks the command's form and the caller's rights, and runs nothing.
	l, _, err := f.readLink(ctx, linkwire.MayWrite(q.command))
	switch {
	case err != nil:
		return err
	case l.State == linkwire.Switching && l.Forward && !q.repeatable:
		return errBlockedBySwitch
	}
	return Refusal(l)
}

// Refusal returns nil if a keyspace with the link l forwards requests, and ErrSwitched if it serves
// them itself. Otherwise it returns the error with which the keyspace refuses them. It refuses
// while its first copy is incomplete (Copying), after it has come to differ from the source
// (Diverged), and if forwarding is off.
func Refusal(l linkwire.Link) error {
	switch {
	case !l.Follows():
		return ErrSwitched
	case l.State == linkwire.Copying:
		return mvccwire.ErrCopying
	case l.State == linkwire.Diverged:
		return mvccwire.ErrDiverged
	case !l.Forward:
		return mvccwire.ErrFollowing
	}
	return nil
}

// readLink runs a linearizable query whose answer is the link. It also returns the keyspace's
// revision.
func (f *Forwarder) readLink(ctx context.Context, query []byte) (l linkwire.Link, revision int64, _ error) {
	reply, err := f.group.Query(ctx, query)
	if err != nil {
		return l, 0, asNotApplied(err)
	}
	answer, err := mvccwire.ReadAnswer(reply)
	if err == nil {
		l, err = linkwire.Read(answer.Message)
	}
	return l, answer.Revision, err
}

// askLeader has the leader send q to the source once.
func (f *Forwarder) askLeader(ctx context.Context, q clientRequest) (forwardReply, error) {
	weight := int64(min(max(len(q.message), minForward), maxInline))
	calls := f.calls
	if q.op == mvccwire.OpLeaseRenew {
		calls = f.renewals
	}
	if calls.Acquire(ctx, weight) != nil {
		return forwardReply{}, rpctypes.ErrGRPCRequestTooManyRequests
	}
	defer calls.Release(weight)

	request := forwardRequest{Op: q.op, Size: int64(len(q.message)), Message: q.message}
	if len(q.message) > maxInline {
		// The message is too large for the call. Store it under a random ticket, with which the
		// leader fetches it from this node.
		request.Message, request.Node, request.Ticket = nil, f.m.host.NodeID(), rand.Uint64()
		f.m.largeRequests.Store(request.Ticket, q.message)
		defer f.m.largeRequests.Delete(request.Ticket)
	}

	reply, err := forwardService.call(ctx, f.m, f.group.ID(), request)
	switch {
	case errors.Is(err, ErrNoLink):
		// The link has gone. Report the request as blocked, so that Send tries again and check
		// finds out what has become of the link.
		return reply, errBlockedBySwitch
	case reply.Blocked != "":
		return reply, reply.Blocked
	case q.repeatable:
		return reply, asNotApplied(err)
	}
	return reply, err
}

// compactCopy compacts the copy as q has compacted the source, so that no read gets a revision
// which the client knows to be gone.
func (f *Forwarder) compactCopy(ctx context.Context, q clientRequest) error {
	revision := numberIn(q.message, etcdfield.CompactionRequestRevision)
	_, err := f.m.node.Replay(ctx, f.group.ID(), 0, linkwire.Compact(revision))
	// If the keyspace has switched meanwhile, it takes no replayed commands. Propose the client's
	// own command instead. A refusal of that is ignored, since it means that the keyspace is
	// already compacted that far.
	if errors.Is(err, mvccwire.ErrLinkChanged) {
		_, err = f.m.node.Propose(ctx, f.group, q.command)
	} else if errors.Is(err, mvccwire.ErrFutureRevision) {
		return errBlockedByLag
	}
	return asNotApplied(err)
}

// confirm is the second linearizable read. It returns nil if the keyspace has the effect of q, so
// that the client may be given the source's reply.
func (f *Forwarder) confirm(ctx context.Context, q clientRequest, reply *forwardReply) error {
	l, revision, err := f.readLink(ctx, linkwire.InfoQuery())
	if err != nil {
		return err
	}
	if !q.changesKeys { // a lease request need not wait, and gets the copy's revision
		reply.Revision = revision
	}

	if l.Follows() {
		if revision < reply.Revision {
			return errBlockedByLag
		}
		// The keyspace has the write's revision. The effect of a lease request is safe too, because
		// a later switch copies and renews all leases.
		return nil
	}

	// The keyspace has switched since the request was sent.
	if q.repeatable {
		return ErrSwitched // the caller runs the request at the keyspace itself
	}
	if switchKeptEffect(l, q, reply.Revision) {
		return nil
	}
	// The keyspace may lack the request's effect, so the client must treat the outcome as unknown.
	return rpctypes.ErrGRPCTimeout
}

// switchKeptEffect reports whether a keyspace that has stopped following is known to have the
// effect of q, which the source has carried out at the given revision. l is the keyspace's link.
func switchKeptEffect(l linkwire.Link, q clientRequest, revision int64) bool {
	if l.State != linkwire.Switched {
		return false
	}
	if q.changesKeys {
		// l.Final is the last revision that the keyspace took from the source.
		return revision <= l.Final
	}
	// The source took the lease request before the fence, and a planned switch copies the leases
	// after the fence. A promotion cannot copy them, and so may have missed the request.
	return !l.Promoted
}

// asNotApplied turns an error that reports an unknown outcome into one that reports no effect
// (CodeNotApplied), so that the operation is retried. It is only for operations that can safely be
// repeated.
func asNotApplied(err error) error {
	if flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome {
		return &flotilla.Error{Code: flotilla.CodeNotApplied, Detail: err.Error()}
	}
	return err
}

// retryWhileBlocked repeats try while it returns a blockedError. Waiting for a leader of the
// keyspace is left to the caller.
func retryWhileBlocked(ctx context.Context, try func() error) error {
	return repeatWhile(ctx, isBlocked, try)
}

// retryUntilDone is like retryWhileBlocked, but also retries while the keyspace is unavailable, for
// example without a leader. It is for the steps after the source has answered, when the caller can
// no longer repeat the whole request.
func retryUntilDone(ctx context.Context, try func() error) error {
	return repeatWhile(ctx, func(err error) bool {
		e, ok := errors.AsType[*flotilla.Error](err)
		return (ok && e.Retryable()) || isBlocked(err)
	}, try)
}

func isBlocked(err error) bool {
	_, blocked := errors.AsType[blockedError](err)
	return blocked
}

// repeatWhile calls try until it returns nil or an error that is not retryable. It gives up when
// nine tenths of the time to the deadline of ctx have passed. The refusal then reaches the client
// in time, and tells it that the request had no effect, which a timeout would not.
func repeatWhile(ctx context.Context, retryable func(error) bool, try func() error) error {
	began := time.Now()
	deadline, _ := ctx.Deadline()
	for {
		err := try()
		waited := time.Since(began)
		delay := min(max(waited/8, minRetryDelay), maxRetryDelay)
		maxWait := deadline.Sub(began) / 10 * 9
		if !retryable(err) || waited+delay > maxWait || syncutil.Sleep(ctx, delay) != nil {
			return err
		}
	}
}
