package flotilla

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/internal/cluster/peek"
	"flotilla/internal/util/pipeline"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Group is one Raft group as seen from this node, whether a replica is hosted here or not. All
// methods are safe for concurrent use. Get a Group from Host.Group, since the zero value does
// not work.
//
// A Group is only a handle, and each call finds its own way to the group. If this node has a
// replica that is in service, the call goes to that replica, which forwards it to the leader if
// needed. Otherwise the call looks up the group's members in the catalog, and asks them one by one.
// It turns to the next member only if the last one certainly did nothing, so a command is never
// applied twice.
//
// A handle that Monotonic has made also remembers the highest log index that it has seen, so that
// its serializable reads never go back in time.
type Group struct {
	host *Host
	id   GroupID
	seen *watermark // the highest index and term observed; nil unless made by Monotonic
}

// Group returns a handle on group id. It does not check that the group exists.
func (h *Host) Group(id GroupID) *Group { return &Group{host: h, id: id} }

// Groups returns the ids of all groups of the cluster that were not deleted, group 0 first.
func (h *Host) Groups() []GroupID {
	var ids []GroupID
	for g := range h.catalog.View().Live() {
		ids = append(ids, g.ID)
	}
	return ids
}

// GroupFor returns the group that key is routed to.
func (h *Host) GroupFor(key []byte) *Group {
	return h.Group(h.catalog.View().Routing.Of(key))
}

// ID is the group's id.
func (g *Group) ID() GroupID { return g.id }

// Propose replicates the command data, has the group's state machine apply it, and returns the
// result. If another node is the leader, the command is forwarded to it. A command may have 4 MiB.
// A leader of version 0.5 or older refuses more than 1 MiB and 64 KiB with CodeTooLarge.
//
// At a node with a replica, the command survives that leader: if the leader crashes, hangs or is
// cut off, Propose waits for the election, and the command is applied once. The result may then
// come from the local machine. This needs upgrade level 6. Below it, and without a replica, Propose
// waits only for an orderly hand-over.
//
// Propose has no timeout of its own. But it stops waiting if no leader is elected within a few
// election timeouts, or most voters are unreachable. From then on it fails immediately with
// CodeNoLeader, as it does before a group's first election. Use ProposeWait to wait longer.
//
// Errors are *Error. Only after CodeUnknownOutcome may the command have been applied. Propose it
// again only if that is harmless or your machine detects repeats.
//
// Propose copies data, so the caller may reuse it when Propose has returned, even with an error.
// The caller may keep and change the result.
func (g *Group) Propose(ctx context.Context, data []byte) (Result, error) {
	began := time.Now()
	result, err := g.propose(ctx, data)
	return result, g.finishProposal(ctx, began, result, err)
}

func (g *Group) propose(ctx context.Context, data []byte) (Result, error) {
	if g.inService() {
		return g.host.engine.Propose(ctx, g.id, data)
	}
	return g.proposeElsewhere(ctx, data)
}

// ProposeWait is Propose for a caller that would rather wait than be refused. While the command is
// refused for a reason that may pass, such as an election or a full queue, it is proposed again,
// until ctx ends or the node stops. It is never repeated after it may have been applied, so
// CodeUnknownOutcome remains the caller's to handle. If ctx ends, the error is the last refusal.
func (g *Group) ProposeWait(ctx context.Context, data []byte) (Result, error) {
	for delay := time.Millisecond; ; delay = min(2*delay, g.host.cfg.Heartbeat) {
		result, err := g.Propose(ctx, data)
		refused, _ := errors.AsType[*Error](err)
		if refused == nil || refused.Ambiguous() || !refused.Retryable() || g.host.Err() != nil {
			return result, err
		}
		// sleep also returns an error if ctx ends. That case is handled below.
		if ended := g.sleep(ctx, delay, err); CodeOf(ended) == CodeStopped {
			return result, ended
		}
		// Return a copy of the last refusal, with the end of ctx as a further cause.
		if ctx.Err() != nil {
			last := *refused
			last.Cause = errors.Join(refused.Cause, context.Cause(ctx))
			return result, &last
		}
	}
}

// proposeElsewhere proposes data through another member, because no replica is in service here.
func (g *Group) proposeElsewhere(ctx context.Context, data []byte) (Result, error) {
	return tryOtherMembers(g, func(to NodeID) (Result, error) { return g.proposeAt(ctx, to, data) })
}

// proposeAt sends a proposal to another node, and waits for the outcome. That node may lose the
// leadership without ever answering, and there is no local replica that would notice. So once the
// proposal has taken an election timeout, a watchdog asks the node at that interval whether it
// still leads. The watchdog gives a former leader two election timeouts to report the outcome, as a
// local replica would, and then ends the wait.
func (g *Group) proposeAt(ctx context.Context, to NodeID, data []byte) (Result, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(g.host.cfg.ElectionTimeout, func() { g.cancelIfDeposed(ctx, to, cancel) })
	defer watchdog.Stop()
	return g.host.engine.ProposeAt(ctx, to, g.id, data)
}

// cancelIfDeposed is the watchdog of proposeAt. Until ctx ends, it asks leader once per election
// timeout whether it still leads. It calls cancel after maxUnconfirmed checks in a row have failed.
func (g *Group) cancelIfDeposed(ctx context.Context, leader NodeID, cancel context.CancelCauseFunc) {
	const maxUnconfirmed = 3 // the third check comes two election timeouts after the first
	unconfirmed := 0
	for ctx.Err() == nil {
		if g.host.engine.LeadsAt(ctx, leader, g.id) == nil {
			unconfirmed = 0
		} else {
			unconfirmed++
		}
		if unconfirmed >= maxUnconfirmed {
			cancel(errors.New("the leader was replaced, and has not reported the outcome"))
		}
		_ = syncutil.Sleep(ctx, g.host.cfg.ElectionTimeout)
	}
}

// finishProposal is called at the end of each proposal. It counts the outcome in the node's
// statistics, and returns the error for the caller. A handle from Monotonic also remembers the
// index of an applied command, so that its later reads see the command.
func (g *Group) finishProposal(ctx context.Context, began time.Time, result Result, err error) error {
	switch {
	case err == nil:
		g.seen.raise(result.Index, result.Term)
		g.host.proposalsApplied.Add(1)
		g.host.commitTimes.Observe(time.Since(began))
	case CodeOf(err) == CodeUnknownOutcome:
		g.host.proposalsUnknown.Add(1)
	default:
		g.host.proposalsNotApplied.Add(1)
	}
	return g.confirmUnknown(ctx, err)
}

// Query has the group's state machine answer request, linearizably: the answer reflects every
// command that was acknowledged anywhere before the call. If the replica here is missing, out of
// service, or new and still catching up, another member answers. Query copies request, and the
// caller may keep and change the answer.
//
// An error is an *Error, or the machine's own. If the machine is on another node, its error keeps
// its text, and errors.Is finds the errors in it by their type and text, but errors.As does not.
// Below upgrade level 6 it becomes CodeInternal. Of an *Error, only the Cause is lost.
func (g *Group) Query(ctx context.Context, request []byte) ([]byte, error) {
	response, err := g.query(ctx, request)
	return response, g.confirmUnknown(ctx, err)
}

func (g *Group) query(ctx context.Context, request []byte) ([]byte, error) {
	entry, _ := peek.Group(g.host.catalog.View(), g.id)
	s, here := g.host.engine.GroupStatus(g.id)
	// The local replica answers if it is in service, and has applied the index at which it joined
	// the group (SinceOf). Before that it is still catching up. After the query, recordLocalRead
	// makes a handle from Monotonic remember how far the replica has come.
	if here && s.Err == nil && s.Applied >= entry.SinceOf(g.host.identity.NodeID) {
		defer g.recordLocalRead()
		return g.host.engine.Query(ctx, g.id, request)
	}
	return tryOtherMembers(g, func(to NodeID) ([]byte, error) {
		return g.queryAt(ctx, to, request, linearizableRead)
	})
}

// QueryStale answers request from this node's replica, however far behind that is. If no replica is
// in service here, it works like Query, except that any voter answers if the group has no leader.
// QuerySerializable is similar, but also avoids a local replica that is unhealthy or is still
// replaying its log.
func (g *Group) QueryStale(ctx context.Context, request []byte) ([]byte, error) {
	if g.inService() {
		defer g.recordLocalRead()
		response, err := g.host.engine.QueryStale(ctx, g.id, request)
		return response, g.confirmUnknown(ctx, err)
	}
	return g.queryAnywhere(ctx, request)
}

// Wait blocks until this node's replica has applied the group's log up to index. It also waits for
// a replica that is being created.
func (g *Group) Wait(ctx context.Context, index Index) error {
	if err := g.awaitReplica(ctx); err != nil {
		return err
	}
	w, err := g.host.engine.Watch(g.id)
	if err != nil {
		return err
	}
	return w.Wait(ctx, index)
}

// Snapshot makes this node's replica write a snapshot of all that it has applied, and returns its
// index when it is durable. If there is such a snapshot already, nothing is written. Errors are
// *Error. The code is CodeUnknownGroup if there is no replica here, CodeBadRequest if the machine
// is no Snapshotter, and CodeStorage if writing has failed.
//
// The file need not stay. That of a large keyspace is removed at the next snapshot, and that of a
// large Durable machine with StateSize 30 election timeouts after its last use. Use Export for a
// copy to keep.
func (g *Group) Snapshot(ctx context.Context) (Index, error) {
	if err := g.awaitReplica(ctx); err != nil {
		return 0, err
	}
	s, err := g.host.engine.MakeSnapshot(ctx, g.id)
	return s.Index, err
}

// hasLocalReplica reports whether a replica of the group is hosted here.
func (g *Group) hasLocalReplica() bool {
	_, here := g.host.engine.GroupStatus(g.id)
	return here
}

// inService reports whether a replica of the group is hosted here and is not out of service.
func (g *Group) inService() bool {
	c := g.host.engine.Condition(g.id)
	return c != multiraft.Absent && c != multiraft.OutOfService
}

// tryOtherMembers calls ask for the other members of the group one by one, beginning with those in
// this node's zone. If a refusal names the leader, it asks that node next. It goes on to another
// node only after an error which proves that the request had no effect. If all refuse while the
// leadership is changing hands, it starts over, for an election timeout at most. If there is no
// other member, it returns the error of the local replica.
func tryOtherMembers[T any](g *Group, ask func(NodeID) (T, error)) (T, error) {
	for delay, waited := time.Millisecond, time.Duration(0); ; delay = min(2*delay, g.host.cfg.Heartbeat) {
		out, leaderChanging, err := askMembers(g, ask)
		waited += delay
		if !leaderChanging || waited > g.host.cfg.ElectionTimeout || syncutil.Sleep(g.host.ctx, delay) != nil {
			return out, err
		}
	}
}

// askMembers is one round of tryOtherMembers, in which each member is asked once at most.
// leaderChanging is true if all members have refused, and the leadership seems to be changing
// hands. The sign of that is that one node names another as the leader, although that other node
// has already answered that it does not lead, or that it is stopping.
func askMembers[T any](g *Group, ask func(NodeID) (T, error)) (out T, leaderChanging bool, err error) {
	// This error is returned only if there is no other member to ask.
	err = &Error{Code: CodeUnknownGroup, Group: g.id, Detail: "the cluster has no such group"}
	if s, _ := g.host.engine.GroupStatus(g.id); s.Err != nil {
		err = s.Err
	}

	view := g.host.catalog.View()
	entry, _ := view.FindGroup(g.id)
	const notAsked Code = 0
	// refusals has the error code of each node that was asked. This node is entered from the start,
	// so that it is skipped.
	refusals := map[NodeID]Code{g.host.identity.NodeID: CodeUnknownGroup}
	var staleEpoch error // the last refusal with CodeStaleEpoch
	members := g.host.nearFirst(view, slices.Concat(entry.Members.Voters, entry.Members.Learners))
	// entry.Members are the members as last reported to the catalog. entry.Voters are the nodes
	// that the catalog wants as voters. Those are asked last, because they may have become members
	// since that report.
	for _, id := range append(members, entry.Voters...) {
		// Ask the member, then the leader that its refusal names, and so on.
		for id != wire.NoNode && refusals[id] == notAsked {
			out, err = ask(id)
			if !retryableElsewhere(err) {
				return out, false, err
			}
			refused, _ := errors.AsType[*Error](err)
			refusals[id] = refused.Code
			if refused.Code == CodeStaleEpoch {
				staleEpoch = err
			}
			id = refused.Leader
			if refusals[id] == CodeStaleEpoch {
				// The leader has refused already. Its reason says more than a follower's pointer.
				err = staleEpoch
			}
			namedLeaderRefused := refusals[id] == CodeNotLeader || refusals[id] == CodeStopped
			if namedLeaderRefused {
				leaderChanging = true
			}
		}
	}
	return out, leaderChanging, err
}

// retryableElsewhere reports whether the request that failed with err may be sent to another
// member: it has certainly had no effect, and another member may answer differently.
func retryableElsewhere(err error) bool {
	refused, ok := errors.AsType[*Error](err)
	return ok && !refused.Ambiguous() && (refused.Retryable() || refused.Code == CodeUnknownGroup)
}

// TransferLeader hands the leadership of a group to another of its voters. It counts as
// administration of the cluster, which a node refuses while it knows that its catalog is out of
// date. The error is then a *epoch.BehindError, and the call may be retried.
func (g *Group) TransferLeader(ctx context.Context, to NodeID) error {
	return g.host.Admin().TransferLeader(ctx, g.id, to)
}

// Proposal is a command that Group.ProposeAsync has begun. Its methods are safe for concurrent use.
type Proposal struct {
	done   chan struct{}
	result Result
	err    error
}

// Done returns a channel that is closed when the outcome is known, so that Result does not block.
func (p *Proposal) Done() <-chan struct{} { return p.done }

// Result waits for the outcome and returns what Group.Propose would have returned. It need not
// be called.
func (p *Proposal) Result() (Result, error) {
	<-p.done
	return p.result, p.err
}

// ProposeAsync is like Propose, but returns without waiting for the outcome. It copies data before
// it returns. ctx applies to the whole proposal. If too many bytes of commands are waiting already,
// the proposal fails with CodeOverloaded.
//
// While the group's leader stays, commands are applied in the order of the calls, at any node.
// Below upgrade level 6 that is certain only at the leader. Any command may fail while later ones
// succeed. If a command depends on another, wait for that one's Result.
func (g *Group) ProposeAsync(ctx context.Context, data []byte) *Proposal {
	began := time.Now()
	var wait func() (Result, error)
	if status, _ := g.host.engine.GroupStatus(g.id); status.Leader == g.host.identity.NodeID {
		wait = g.host.engine.Submit(ctx, g.id, data)
	} else {
		wait = g.joinPipeline(ctx, bytes.Clone(data))
	}
	p := &Proposal{done: make(chan struct{})}
	go func() {
		defer close(p.done)
		result, err := wait()
		p.result, p.err = result, g.finishProposal(ctx, began, result, err)
	}()
	return p
}

// joinPipeline gives the command data its place among the group's commands that travel to another
// node. It returns the function that sends the command in its turn, and waits for the outcome.
func (g *Group) joinPipeline(ctx context.Context, data []byte) (wait func() (Result, error)) {
	member := g.host.pipelines.Join(uint64(g.id))
	return func() (Result, error) {
		defer member.Leave()
		member.AwaitTurn(ctx)
		return g.propose(pipeline.With(ctx, member), data)
	}
}

// awaitReplica blocks while this node is to have a replica of the group and has not created it yet.
func (g *Group) awaitReplica(ctx context.Context) error {
	for delay := time.Millisecond; !g.hasLocalReplica(); delay = min(2*delay, g.host.cfg.Heartbeat) {
		if err := g.catchUpIfUnknown(ctx); err != nil {
			return err
		}
		if entry, _ := g.host.catalog.View().FindGroup(g.id); !entry.Hosted(g.host.identity.NodeID) {
			break
		}
		if err := g.sleep(ctx, delay, errors.New("the local replica has not been created yet")); err != nil {
			return err
		}
	}
	return nil
}

// sleep waits for d, between two attempts of a call. If ctx ends first, it returns CodeNoLeader
// with lastErr, the error of the last attempt, as a cause. If the node stops, it returns
// CodeStopped.
func (g *Group) sleep(ctx context.Context, d time.Duration, lastErr error) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return &Error{
			Code:  CodeNoLeader,
			Group: g.id,
			Cause: errors.Join(context.Cause(ctx), lastErr),
		}
	case <-g.host.ctx.Done():
		return &Error{Code: CodeStopped, Group: g.id}
	}
}

// catchUpIfUnknown brings the catalog here up to date if it has never heard of the group, which
// another node may have just created.
func (g *Group) catchUpIfUnknown(ctx context.Context) error {
	if _, found := g.host.catalog.View().FindGroup(g.id); found {
		return nil
	}
	if err := g.host.meta.CatchUp(ctx); err != nil {
		return &Error{
			Code:   CodeOf(err),
			Group:  g.id,
			Cause:  err,
			Detail: "this node does not know the group and cannot ask whether it exists",
		}
	}
	return nil
}

// confirmUnknown double-checks an error with CodeUnknownGroup, because callers take that code as
// final. A node gives that code whenever it has no replica of the group. confirmUnknown returns the
// error only if the cluster really has no such group. If the replicas are only being created or
// moved, it returns a retryable error instead. Other errors pass unchanged.
func (g *Group) confirmUnknown(ctx context.Context, err error) error {
	if err == nil || CodeOf(err) != CodeUnknownGroup {
		return err
	}
	if err := g.catchUpIfUnknown(ctx); err != nil {
		return err
	}
	if !g.inCatalog() {
		return err
	}
	return &Error{
		Code:   CodeNoLeader,
		Group:  g.id,
		Detail: "its replicas are being created or moved: try again",
	}
}

// inCatalog reports whether this node's catalog has the group, and does not list it as deleted.
func (g *Group) inCatalog() bool {
	entry, found := peek.Group(g.host.catalog.View(), g.id)
	return found && !entry.Deleted
}
