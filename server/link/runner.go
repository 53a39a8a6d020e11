package link

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/fair"
	"flotilla/mvcc"
	"flotilla/server/keyspaces"
	"flotilla/server/link/source"
)

// runner does all the work of one link, in any state, at the keyspace's leader during one term. It
// runs the goroutines that the method tasks lists, and serves the calls that other nodes make about
// the link.
//
// The runner watches one member of the source at a time, in a session, and replays its revisions.
// Clients' writes may be forwarded to the source meanwhile. In a switch the copy takes over. The
// runner then fences the source: it raises an alarm there that stops all writes.
//
// Two runners of one link can exist at the same time, because a deposed leader's runner may still
// be at work. The keyspace's machine refuses the commands of that older runner.
type runner struct {
	m       *Manager
	id      flotilla.GroupID
	term    flotilla.Term
	group   *flotilla.Group
	machine *mvcc.Machine
	tenant  *keyspaces.Tenant
	log     *slog.Logger
	source  *source.Client
	// paused says that the keyspace is suspended. The runner then copies nothing, and only sees to
	// it that no aborted switch leaves the source fenced.
	paused bool
	// dialed has the link's settings as they were when the client in source was created.
	dialed linkwire.Source

	ctx    context.Context
	cancel context.CancelFunc
	// calls counts the calls from other nodes that the runner is serving (leaderService).
	calls sync.WaitGroup
	// configuring is a lock. It is held from reading the link's settings (its Source) until their
	// replacement is committed.
	configuring *fair.Gate
	// fencing is a lock. An attempt to switch holds it from before it commits the state Switching
	// until it ends. So any other holder that finds that state knows that the attempt was
	// abandoned.
	fencing *fair.Gate
	// raisedAgainAt is when the fence was last found lifted, and raised again. fencing guards it.
	raisedAgainAt time.Time
	// lastWrittenCache holds the last result of lastWritten: whether the fenced source, at this
	// revision, had writes that the keyspace lacks. fencing guards it.
	lastWrittenCache struct {
		revision int64
		written  bool
	}
	// comparing lets one comparison of copy and source run at a time, and has its progress. It is
	// safe for concurrent use.
	comparing compareProgress

	// Each of these is safe for concurrent use.

	problemSet problemSet
	// replacementExamined says that the runner has looked at what has replaced the source, and
	// that the link does not heal by itself (problemsToReport).
	replacementExamined atomic.Bool
	// sourceTakesNoWrites says that the source was last seen with a fence that is not this link's,
	// or as a follower of this keyspace.
	sourceTakesNoWrites atomic.Bool
	// writers finds the clients that still write to the source directly.
	writers  writerLog
	overdue  atomic.Int64 // the last revision for which a forwarded write has timed out waiting
	lag      lagMeter
	copying  copyProgress
	verified atomic.Pointer[session] // the last session whose source continued the copy's history
	// leases and users copy the source's leases, and its users and roles.
	leases leaseMirror
	users  userMirror
	// surveys has the voters' answers to whether they reach the source.
	surveys    surveyLog
	accessWake chan struct{} // wakes watchAccess, which may hand over the leadership
}

// task is work that has a goroutine for the lifetime of a runner. Its name appears in the report of
// a panic.
type task struct {
	name string
	run  func(context.Context)
}

func newRunner(ctx context.Context, m *Manager, id flotilla.GroupID, term flotilla.Term, paused bool) (_ *runner, err error) {
	r := &runner{
		m:       m,
		id:      id,
		term:    term,
		paused:  paused,
		group:   m.host.Group(id),
		machine: m.node.Store().Lookup(id),
		tenant:  m.node.Tenant(id),
	}
	if r.machine == nil {
		return nil, errors.New("its replica has left this node")
	}

	l := r.link()
	r.source, err = source.New(m.sourceConfig(id, l))
	if err != nil {
		return nil, err
	}

	r.dialed = l.Source
	r.log = m.log.With("keyspace", r.name(), "group", id)
	r.leases.gate = fair.NewGate(1)
	r.users.gate = fair.NewGate(1)
	r.comparing.gate = fair.NewGate(1)
	r.configuring = fair.NewGate(1)
	r.fencing = fair.NewGate(1)
	r.accessWake = make(chan struct{}, 1)
	r.lag.start(time.Now())
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r, nil
}

// sourceConfig returns the configuration of the client for a link's source. The memory for the
// source's answers counts in the keyspace's account.
func (m *Manager) sourceConfig(id flotilla.GroupID, l linkwire.Link) source.Config {
	return source.Config{
		Endpoints:   l.Endpoints,
		Credentials: l.Credentials,
		ClusterID:   l.ClusterID,
		Tenant:      leaderStateOf(l).Tenant,
		Account:     m.node.Tenant(id).Memory,
		Follower:    m.host.View().HistoryHash(),
		Dial:        m.dial,
	}
}

func (r *runner) tasks() []task {
	forFence := []task{
		{"watching the link's settings", r.watchSettings},
		{"watching the fence", r.watchFence},
		{"asking the voters about the source", r.watchVoters},
		{"watching the leader's access to the source", r.watchAccess},
	}
	if r.paused {
		return forFence
	}
	return append(forFence,
		task{"following the source", r.follow},
		task{"observing the source's writers", r.observeWriters},
		task{"watching the source's identity", r.watchSource},
		task{"deleting replaced copies", r.discardReplaced},
	)
}

// run runs the tasks, and returns when the runner has ended. A panic in one task ends the runner,
// because all tasks share its state.
func (r *runner) run() {
	var tasks sync.WaitGroup
	for _, t := range r.tasks() {
		tasks.Go(func() {
			err := r.m.node.Guard().RunWithBackoff(r.id, t.name, func() error {
				t.run(r.ctx)
				return nil
			})
			if err != nil {
				r.cancel()
			}
		})
	}
	tasks.Wait()
}

// watchSettings ends the runner when the link's endpoints or credentials change. The node then
// starts a new runner, which dials with the new settings.
func (r *runner) watchSettings(ctx context.Context) {
	r.awaitLink(ctx, func(l linkwire.Link) bool {
		unchanged := slices.Equal(l.Endpoints, r.dialed.Endpoints) && l.Credentials == r.dialed.Credentials
		return l.State != linkwire.None && !unchanged
	})
	// The call that made the change holds configuring. Wait for it, so that it gets its answer
	// before the runner ends.
	if r.configuring.Acquire(ctx, 1) == nil {
		defer r.configuring.Release(1)
	}
	r.cancel()
}

func (r *runner) name() string        { return r.m.host.View().NameOf(r.id) }
func (r *runner) link() linkwire.Link { return r.machine.Link() }
func (r *runner) revision() int64     { return r.machine.Summary().Revision }

// linkChanged returns a channel that the next change of the link closes. Take it before reading
// the link.
func (r *runner) linkChanged() <-chan struct{} { return r.m.node.LinkChanged(r.id) }

// awaitLink reports whether the link has met a condition before ctx ended.
func (r *runner) awaitLink(ctx context.Context, met func(linkwire.Link) bool) bool {
	for ctx.Err() == nil {
		changed := r.linkChanged()
		if met(r.link()) {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return false
}

// change commits a change of the link, and returns the link afterwards. The change counts only in
// the runner's term.
func (r *runner) change(ctx context.Context, c linkwire.Change) (linkwire.Link, error) {
	l, _, err := r.m.node.ChangeLink(ctx, r.id, r.term, c)
	return l, err
}

// diverge commits that the copy differs from its source.
func (r *runner) diverge(ctx context.Context, kind Kind, detail string) error {
	r.log.Error("a keyspace differs from its source", "cause", kind, "detail", detail)
	_, err := r.change(ctx, r.link().Divergence(string(kind), detail))
	return err
}

// awaitRevision waits until the local replica has reached the given revision.
func (r *runner) awaitRevision(ctx context.Context, revision int64) error {
	if err := r.m.node.AwaitRevision(ctx, r.id, revision); err != nil {
		return r.withProblem(fmt.Errorf("the copy is at revision %d, and the source at %d: %w",
			r.revision(), revision, err))
	}
	return nil
}

// catchUp waits until the copy has all that the source had acknowledged before the call, and
// returns the source's revision.
func (r *runner) catchUp(ctx context.Context) (revision int64, err error) {
	err = r.withMember(ctx, func(ctx context.Context, member *source.Client) (err error) {
		revision, err = r.catchUpWith(ctx, member)
		return err
	})
	return revision, err
}

// catchUpWith is catchUp with one member of the source.
func (r *runner) catchUpWith(ctx context.Context, member *source.Client) (int64, error) {
	revision, err := r.probe(ctx, member)
	if err != nil {
		return 0, err
	}
	return revision, r.awaitRevision(ctx, revision)
}
