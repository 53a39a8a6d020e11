package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link/linkwire"
	"flotilla/raft/wire"
)

// CatalogNode is a Node that shows its catalog. A *flotilla.Host is one.
type CatalogNode interface {
	Node
	View() *catalog.View
}

// Groups plans and directs the recovery of data groups at one survivor. It keeps no state.
type Groups struct {
	At CatalogNode
	// FirstOfKV is a command of package kv that changes no key. CheckKV, unless nil, fails for a
	// group with another machine, which that command could take out of service.
	FirstOfKV []byte
	CheckKV   func(context.Context, wire.GroupID) error
	// CompareBackup may be nil. So may PrepareBackup, which keeps the backup from burying a state
	// that is later than the survivors'. It reports whether the backup has begun a new life
	// for that.
	CompareBackup ops.CompareBackup
	PrepareBackup func(ctx context.Context, group wire.GroupID, keptUpTo wire.Index) (bool, error)
}

// groupPlan is the plan of one group.
type groupPlan struct {
	ops.GroupRecovery
	remains ops.Remains
	// err is why the group cannot be recovered in place.
	err error
	// coveredFrom, unless 0, is the index from which on a backup has every command that a
	// survivor has.
	coveredFrom wire.Index
	// faulty says that a survivor's replica does not work. A comparison then cannot tell what that
	// replica has.
	faulty bool
	// stalled is set for a group that needs no recovery by its members, but has no quorum of
	// replicas that work.
	stalled error
}

// result returns the plan as a client gets it.
func (p *groupPlan) result() ops.GroupRecovery {
	r := p.GroupRecovery
	if e, ok := errors.AsType[*wire.Error](p.err); ok && e.Detail != "" {
		r.Problem = e.Detail
	} else if p.err != nil {
		r.Problem = p.err.Error()
	}
	return r
}

// Plan returns a page of the groups that have no quorum without the nodes q.Gone and the removed
// ones. It changes nothing, and does not need group 0.
func (d Groups) Plan(ctx context.Context, q ops.LostGroups) (ops.GroupPlans, error) {
	var next wire.GroupID
	q.Groups = nil
	for g := range d.At.View().Live() {
		if len(q.Groups) == ops.MaxGroupsPerRequest {
			next = q.Groups[len(q.Groups)-1]
			break
		} else if g.ID > q.After {
			q.Groups = append(q.Groups, g.ID)
		}
	}

	plans, reply, err := d.plan(ctx, q)
	for _, p := range plans {
		if p.stalled != nil {
			p.Done = false
			p.From = ops.FromNothing
			p.err = p.stalled
		}
		if !p.Done {
			reply.Groups = append(reply.Groups, p.result())
		}
	}

	reply.Next = next
	if q.After != 0 {
		reply.OnlyInBackup = nil
	}
	return reply, err
}

// PlanOne returns the plan of a group of kv whose majority was removed, whatever the backup has, or
// why it cannot be recovered.
func (d Groups) PlanOne(ctx context.Context, id wire.GroupID) (ops.GroupRecovery, error) {
	switch g, found := d.At.View().FindGroup(id); {
	case id == wire.MetadataGroup:
		return ops.GroupRecovery{}, &wire.Error{
			Code:   wire.CodeConflict,
			Detail: "it holds the cluster's metadata: use `flotilla cluster recover`",
		}
	case !found || g.Deleted:
		return ops.GroupRecovery{}, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "the cluster has no such group",
		}
	case g.Name != "":
		return ops.GroupRecovery{}, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "it is a keyspace: use `flotilla cluster recover`",
		}
	}

	plans, _, err := d.plan(ctx, ops.LostGroups{Groups: []wire.GroupID{id}, WithoutBackup: true})
	if err != nil {
		return ops.GroupRecovery{}, inGroup(id, err)
	}
	return plans[0].GroupRecovery, inGroup(id, plans[0].err)
}

func inGroup(id wire.GroupID, err error) error {
	if e, ok := errors.AsType[*wire.Error](err); ok {
		e.Group = id
	}
	return err
}

// plan plans q.Groups as if the nodes were removed and the upgrade finalized. The reply has
// everything but its Groups.
func (d Groups) plan(ctx context.Context, q ops.LostGroups) (plans []*groupPlan, reply ops.GroupPlans, _ error) {
	v := d.At.View()
	gone := union(q.Gone, removedNodes(v))
	nodes := remainingNodes(v, gone)
	for i, answers := range askReplicas(ctx, d.At, nodes, replicasRequest{q.Groups, true}) {
		top := keyspaceLevel
		var unanswered []wire.NodeID
		for _, n := range nodes {
			a, answered := answers[n]
			top = min(top, a.Top)
			if !answered {
				unanswered = append(unanswered, n)
			}
		}
		if len(unanswered) > 0 {
			return nil, reply, silent(unanswered)
		}

		for n, a := range answers {
			a.Report.Level = max(a.Report.Level, top)
			a.Report.Removed = gone
			a.Report.Connected = nil
			answers[n] = a
		}
		p := planGroup(v, q.Groups[i], nodes, answers)
		plans = append(plans, p)
		reply.Finalizes = reply.Finalizes || !p.Done && p.Keyspace != "" && v.Level() < top && top == keyspaceLevel
	}

	lost := slices.DeleteFunc(slices.Clone(plans), func(p *groupPlan) bool { return p.Done })
	sideBySide(lost, func(p *groupPlan) {
		if p.Keyspace == "" && p.Source != wire.NoNode && p.err == nil && d.CheckKV != nil {
			ctx, cancel := context.WithTimeout(ctx, callTimeout)
			defer cancel()
			p.err = d.CheckKV(ctx, p.Group)
		}
	})
	d.compare(ctx, lost, &reply)
	for _, p := range lost {
		p.choose(v, q.WithoutBackup)
	}
	return plans, reply, nil
}

// planGroup is NextGroup for a group that may be deleted by now, with what the furthest replica
// has said.
func planGroup(
	v *catalog.View,
	id wire.GroupID,
	nodes []wire.NodeID,
	answers map[wire.NodeID]ReplicaReport,
) *groupPlan {
	g, found := v.FindGroup(id)
	if !found || g.Deleted || id == wire.MetadataGroup {
		return &groupPlan{GroupRecovery: ops.GroupRecovery{Group: id, Done: true}}
	}

	p := new(groupPlan)
	p.GroupRecovery, p.err = NextGroup(&g, nodes, answers)
	if p.Done {
		p.stalled = whyStalled(&g, answers)
	}

	p.coveredFrom = lastCommand(p.Survivors, answers)
	p.faulty = slices.ContainsFunc(p.Survivors, func(n wire.NodeID) bool {
		return answers[n].Report.Fault != ""
	})
	a := answers[p.Source]
	p.Revision, p.Follows, p.Switching = a.Revision, linkwire.Link{
		State: a.Link,
	}.Follows(), a.Link == linkwire.Switching
	p.remains = ops.Remains{
		Group:    id,
		Keyspace: g.Name,
		Source:   p.Source,
		LastTerm: a.Report.LastTerm,
		Last:     a.Report.Last,
		Applied:  a.Applied,
	}
	return p
}

// lastCommand returns an index after which none of the survivors has a command, or 0 if one of them
// cannot tell.
func lastCommand(survivors []wire.NodeID, answers map[wire.NodeID]ReplicaReport) (last wire.Index) {
	for _, n := range survivors {
		a := answers[n]
		if a.Top < keyspaceLevel || a.LastCommand == 0 && a.Report.Fault != "" {
			return 0
		}
		last = max(last, a.LastCommand)
	}
	return last
}

// whyStalled names a replica that does not work, if a group that has lost a voter needs it for its
// quorum. No election is forced then: that replica may have the last writes, and repairing it loses
// nothing.
func whyStalled(g *catalog.Group, answers map[wire.NodeID]ReplicaReport) (why error) {
	var working []wire.NodeID
	hasLost := false
	for _, n := range g.Members.Voters {
		switch a, remains := answers[n]; {
		case a.Closed:
			return nil
		case !remains:
			hasLost = true
		case a.Report.Fault != "":
			why = refusal("its quorum needs the replica at node %d, which does not work (%.200s): fix that",
				n, a.Report.Fault)
		default:
			working = append(working, n)
		}
	}

	if !hasLost || isMajority(working, &g.Members) {
		return nil
	}
	return why
}

// compare adds what the backup has to the plans and to the reply.
func (d Groups) compare(ctx context.Context, plans []*groupPlan, reply *ops.GroupPlans) {
	if d.CompareBackup == nil {
		return
	}
	remains := make([]ops.Remains, len(plans))
	for i, p := range plans {
		remains[i] = p.remains
	}

	// a bucket that hangs leaves time for the answer, and for a recovery without it
	if end, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(end)*2/3)
		defer cancel()
	}

	compared, err := d.CompareBackup(ctx, remains)
	if err != nil {
		reply.BackupError = cmp.Or(err.Error(), "unknown error")
		return
	}

	for _, p := range plans {
		p.Backup = compared.Copies[p.Group]
	}
	reply.OnlyInBackup = compared.OnlyInBackup
}

// minBump is less than any recovery adds to a revision that the lost replicas had: the clock counts
// that many revisions a second.
const minBump = 100_000

// isNewerThanEarlierLife reports whether the keyspace was recovered without its copy in an earlier
// life, and has not been shipped since. That copy may still have the longer log, but the survivors
// have the later writes.
func (p *groupPlan) isNewerThanEarlierLife() bool {
	b := &p.Backup
	return b.Earlier && b.Group == p.Group && b.Doubt == "" && !p.Follows && p.Revision > b.Revision+minBump
}

// prefersBackup reports whether the backup is to replace the group. A restore deletes the
// survivors' replicas, so it must be known to have all that they have committed.
func (p *groupPlan) prefersBackup() bool {
	covered := p.coveredFrom > 0 && p.Backup.Index >= p.coveredFrom
	if p.Backup.Ahead && (!p.faulty || covered || p.Backup.Group != p.Group) {
		return true
	}
	// it cannot be elected, and loses nothing by a restore
	return covered && p.err != nil && p.Keyspace != ""
}

// choose decides what a group without a quorum comes back from.
func (p *groupPlan) choose(v *catalog.View, withoutBackup bool) {
	if p.isNewerThanEarlierLife() {
		p.Backup = ops.BackupCopy{}
	}
	switch {
	case p.prefersBackup() && !withoutBackup:
		p.From, p.err = ops.FromBackup, nil
	case p.err != nil:
		p.From = ops.FromNothing
	case p.Source != wire.NoNode:
		p.From = ops.FromSurvivor
	case p.Keyspace != "":
		p.From, p.err = ops.FromNothing, refusal(
			"no replica is left: use `flotilla keyspace restore %s` with a backup or a file, "+
				"or give it up with `flotilla keyspace delete %[1]s --unsafe-force`",
			p.Keyspace,
		)
	case slices.Contains(v.Routing.Shards[:], p.Group):
		p.From = ops.FromEmpty
	default:
		p.From, p.err = ops.FromNothing, &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(
			"no replica is left, and no keys are routed to it: give it up with `flotilla group delete %d --unsafe-force`",
			p.Group,
		)}
	}
}
