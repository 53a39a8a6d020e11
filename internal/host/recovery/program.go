package recovery

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// patience is how long Program.Recover waits for a step that makes no progress.
const patience = time.Minute

// Program directs a whole recovery for a program that embeds flotilla. It takes the steps of
// `flotilla cluster recover` that need no backup, so it refuses a cluster that may have one.
type Program struct {
	At CatalogNode
	// CatchUp brings the catalog of At up to date.
	CatchUp func(context.Context) error
	// HasKeyspaces says that the node runs keyspaces, and so may ship to a backup.
	HasKeyspaces bool
}

// Outcome is the result of Program.Recover.
type Outcome struct {
	// Recovered has the groups that have gone on from a survivor, and Failed those that do not
	// serve. Both are sorted by id.
	Recovered, Failed []ops.GroupRecovery
	// Unknown has the groups of which a survivor keeps a replica that the catalog does not know.
	Unknown []wire.GroupID
}

// Recover gives up the lost nodes and disks, and recovers group 0 and all other groups. It returns
// nil only if each group has then committed an entry. An error with CodeUnsafe or CodeBadRequest
// means that nothing has changed.
func (p Program) Recover(ctx context.Context, lost ops.LostNodes) (Outcome, error) {
	lost = ops.LostNodes{Nodes: union(lost.Nodes), Disks: union(lost.Disks), WithQuorum: true}
	var out Outcome
	plan, err := p.check(ctx, lost)
	if err != nil {
		return out, rewordError(err)
	}

	if !plan.Done {
		done, err := Run(ctx, p.At, lost)
		if err != nil {
			return out, rewordError(err)
		}
		if !plan.KeptQuorum {
			out.Recovered = append(out.Recovered, ops.GroupRecovery{Source: plan.Source, KeptUpTo: done.KeptUpTo})
		}
		plan.Unknown = done.Unknown
	}
	out.Unknown = plan.Unknown

	groups, err := p.recoverGroups(ctx, lost)
	if err != nil {
		return out, rewordError(begunError(err))
	}
	for _, g := range groups {
		if !g.Done {
			g.Problem = reword(g.Problem)
			out.Failed = append(out.Failed, *g)
		} else if g.From == ops.FromSurvivor {
			out.Recovered = append(out.Recovered, *g)
		}
	}
	return out, incompleteError(ctx, out.Failed)
}

// check returns the plan for group 0, or the reason to refuse the whole recovery.
func (p Program) check(ctx context.Context, lost ops.LostNodes) (ops.Recovery, error) {
	if err := p.checkNoBackup(); err != nil {
		return ops.Recovery{}, err
	}
	plan, err := p.planCatalog(ctx, lost)
	if err != nil {
		return plan, err
	}

	answers := askReplicas(ctx, p.At, plan.Survivors, replicasRequest{Groups: []wire.GroupID{wire.MetadataGroup}})[0]
	if unanswered := nodesWithoutAnswer(plan.Survivors, answers); len(unanswered) > 0 {
		return plan, noAnswerError(unanswered)
	}
	if err := checkUpgraded(plan.Survivors, answers); err != nil {
		return plan, err
	}
	if plan.Done || !plan.KeptQuorum {
		return plan, nil
	}
	return plan, p.checkStalled(ctx, lost, &plan)
}

// planCatalog returns the plan for group 0. If nothing is named as lost, that group must work.
func (p Program) planCatalog(ctx context.Context, lost ops.LostNodes) (ops.Recovery, error) {
	if len(lost.Nodes)+len(lost.Disks) > 0 {
		return Plan(ctx, p.At, lost)
	}
	if err := p.catchUp(ctx); err != nil {
		return ops.Recovery{}, refusal("group 0 has no leader (%v): start what can come back, and name what is lost", err)
	}
	return ops.Recovery{Done: true, Survivors: remainingNodes(p.At.View(), nil)}, nil
}

// checkNoBackup refuses a cluster whose groups must be compared with a backup. Only the command has
// the key with which to read that.
func (p Program) checkNoBackup() error {
	v := p.At.View()
	mayHaveBackup := p.HasKeyspaces || !v.Backup().IsZero()
	for g := range v.Live() {
		mayHaveBackup = mayHaveBackup || g.Name != ""
	}
	if mayHaveBackup {
		return refusal("the cluster runs keyspaces, whose backup may have later writes than the survivors: " +
			"use `flotilla cluster recover`, which also recovers the program's own groups")
	}
	return nil
}

// checkStalled refuses to give up a node for nothing: no group would come back, and that node may
// have the only intact replica of one (DESIGN.md#recovery-in-place).
func (p Program) checkStalled(ctx context.Context, lost ops.LostNodes, plan *ops.Recovery) error {
	groups, err := p.planGroups(ctx, lost, ops.LostGroups{Gone: lost.Nodes, Disks: plan.LostDisks})
	if err != nil || slices.ContainsFunc(groups, func(g ops.GroupRecovery) bool { return g.Problem == "" }) {
		return err
	}
	v := p.At.View()
	named, alreadyLost := union(lost.Nodes, plan.LostDisks), union(plan.ShutOut, removedNodes(v))
	for _, g := range groups {
		row, _ := v.FindGroup(g.Group)
		if nodes := g.StalledVoters(row.Members.Voters, named, alreadyLost); len(nodes) > 0 {
			return stalledError(&g, nodes)
		}
	}
	return nil
}

// planGroups returns all pages of the plan for the data groups.
func (p Program) planGroups(ctx context.Context, lost ops.LostNodes, q ops.LostGroups) ([]ops.GroupRecovery, error) {
	var groups []ops.GroupRecovery
	for {
		page, err := Groups{At: p.At}.Plan(ctx, q)
		if err != nil {
			return nil, err
		}
		groups = append(groups, page.Groups...)
		q.After = page.Next
		if page.Next == 0 {
			break
		}
	}

	v := p.At.View()
	givenUp := union(lost.Nodes, lost.Disks, removedNodes(v))
	for i := range groups {
		g := &groups[i]
		if g.Source == wire.NoNode && len(g.Survivors) == 0 {
			g.Problem = adviceWithoutSurvivor(v, g)
		}
		row, _ := v.FindGroup(g.Group)
		g.RequireOldMachinesOff(row.Members.Voters, givenUp)
	}
	return groups, nil
}

// recoverGroups recovers the data groups, once group 0 is back. It returns all of them, sorted.
func (p Program) recoverGroups(ctx context.Context, lost ops.LostNodes) ([]*ops.GroupRecovery, error) {
	if err := p.catchUp(ctx); err != nil {
		return nil, err
	}
	// The catalog that check has seen may have lacked the first keyspace.
	if err := p.checkNoBackup(); err != nil {
		return nil, err
	}
	v := p.At.View()
	planned, err := p.planGroups(ctx, lost, ops.LostGroups{})
	if err != nil {
		return nil, err
	}
	p.keepPassedOver(ctx, planned)

	// The groups that have a quorum take part too. An interrupted call may have left one before its
	// last step, and only a commit shows that a group serves.
	plans := map[wire.GroupID]*ops.GroupRecovery{}
	for i := range planned {
		plans[planned[i].Group] = &planned[i]
	}
	var all, pending []*ops.GroupRecovery
	for row := range v.Live() {
		if row.ID == wire.MetadataGroup {
			continue
		}
		g := cmp.Or(plans[row.ID], &ops.GroupRecovery{Group: row.ID})
		all = append(all, g)
		if g.Problem == "" {
			pending = append(pending, g)
		}
	}

	var running sync.WaitGroup
	for batch := range slices.Chunk(pending, ops.MaxGroupsPerRequest) {
		running.Go(func() { p.recoverInPlace(ctx, batch) })
	}
	running.Wait()
	return all, nil
}

// keepPassedOver has the nodes set aside, in one folder each, all that the plans pass over. That
// includes the files of a group without a survivor, which the caller may go on to replace.
func (p Program) keepPassedOver(ctx context.Context, plans []ops.GroupRecovery) {
	var inPlace, replaced []wire.GroupID
	for _, g := range plans {
		switch {
		case len(g.SetAsideAt) == 0:
		case g.From == ops.FromSurvivor:
			inPlace = append(inPlace, g.Group)
		case g.Source == wire.NoNode:
			replaced = append(replaced, g.Group)
		}
	}
	// A group that goes on needs no report, because the nodes try again before they act on it.
	for _, failed := range keepAhead(ctx, p.At, inPlace, replaced) {
		i := slices.IndexFunc(plans, func(g ops.GroupRecovery) bool { return g.Group == failed.Group })
		if plans[i].Problem != "" {
			plans[i].Problem = "its files may be the last copy, so neither delete nor replace it yet: " + failed.Problem
		}
	}
}

// recoverInPlace sets Done or Problem in each of the groups.
func (p Program) recoverInPlace(ctx context.Context, groups []*ops.GroupRecovery) {
	ops.RecoverInPlace(groups, patience, func(ids []wire.GroupID) (ops.GroupPlans, bool, error) {
		if ctx.Err() != nil {
			return ops.GroupPlans{}, false, context.Cause(ctx)
		}
		bounded, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		reply, err := Groups{At: p.At}.Recover(bounded, ops.LostGroups{Groups: ids})
		return reply, false, err
	})
}

// catchUp waits until the catalog is up to date. Group 0 may be in the middle of an election.
func (p Program) catchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		err := p.CatchUp(ctx)
		if err == nil || syncutil.Sleep(ctx, stepInterval) != nil {
			return err
		}
	}
}
