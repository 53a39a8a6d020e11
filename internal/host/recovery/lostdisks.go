package recovery

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// A node that starts on an empty data directory waits if the cluster needs its old one for a
// majority (internal/host/DESIGN.md#empty-directories). This file gives that old directory up, once
// the operator has said that its disk is lost (--lost-disk). Unlike a node that is gone, the node
// stays a member:
//
//  1. Every survivor durably refuses the old directory. It may hold entries that the survivors are
//     about to replace, so no catalog, however new, may let it back in.
//  2. If group 0 has no quorum without it, the survivors elect a leader as in any recovery.
//  3. Group 0 admits the directory with which the node has been asking, and the node joins.
//
// The catalog then lists the node's replicas as lost, and the data groups are recovered as usual.

// diskLevel is the upgrade level that step 1 needs. A cluster that has lost its quorum below the
// minimum serving level may lack it. A directory is then given up only if group 0 has its quorum,
// and so has only one history.
var diskLevel, _ = level.OfFormat(givenUpFile, 1)

// maxGivenUp bounds the directories that a survivor refuses. Beyond it the oldest are forgotten,
// which the catalog still refuses as replaced.
const maxGivenUp = 1024

// diskReport is what a survivor knows of lost disks. It has a call of its own, because most
// recoveries do not need it.
type diskReport struct {
	// Waiting has the admissions that the survivor has refused to the nodes that wait.
	Waiting []catalog.AdmitNode `max:"nodes"`
	// GivenUp has the directories that it refuses for good.
	GivenUp []wire.Directory `max:"nodes"`
}

// DisksOrder instructs a survivor to refuse the old directories of Admissions, or to propose
// Admissions. Like a NodesOrder, it is ignored from the epoch Expires on.
type DisksOrder struct {
	Admissions []catalog.AdmitNode `max:"nodes"`
	Expires    epoch.Epoch
}

var (
	disksService  = peerrpc.NewService("flotilla.recovery.disks", peerrpc.Empty, peerrpc.Record[diskReport](&codec))
	giveUpService = peerrpc.NewService("flotilla.recovery.give-up", peerrpc.Record[DisksOrder](&codec), peerrpc.Empty)
	admitService  = peerrpc.NewService("flotilla.recovery.admit", peerrpc.Record[DisksOrder](&codec), peerrpc.Empty)
)

// errNotWaiting is the cause of the refusal for a named node that neither waits nor runs.
var errNotWaiting = errors.New("the node is not asking to join")

// serveDisks registers this survivor's handlers for the calls above.
func (s *Survivor) serveDisks(server peerrpc.Server) {
	type none = peerrpc.None
	disksService.Serve(server, func(context.Context, wire.NodeID, none) (r diskReport, _ error) {
		if s.Waiting != nil {
			r.Waiting = s.Waiting()
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		r.GivenUp = s.GivenUp
		return r, nil
	})
	giveUpService.Serve(server, func(_ context.Context, _ wire.NodeID, o DisksOrder) (none, error) {
		return none{}, s.giveUp(o)
	})
	admitService.Serve(server, func(ctx context.Context, _ wire.NodeID, o DisksOrder) (none, error) {
		return none{}, s.admit(ctx, o)
	})
}

// dueAdmissions returns the admissions of o that are still to be acted on. There are none if o is
// late. A node that is connected has got its directory back, or has joined with the new one.
func (s *Survivor) dueAdmissions(o DisksOrder) []catalog.AdmitNode {
	v := s.View()
	if v.Epoch >= o.Expires {
		return nil
	}
	running := union(s.Connected(), []wire.NodeID{v.Identity.NodeID})
	return slices.DeleteFunc(slices.Clone(o.Admissions), func(c catalog.AdmitNode) bool {
		return slices.Contains(running, c.ID)
	})
}

// giveUp has this node permanently refuse the directories that the admissions of o replace.
func (s *Survivor) giveUp(o DisksOrder) error {
	due := s.dueAdmissions(o)
	s.mu.Lock()
	defer s.mu.Unlock()
	added := notGivenUp(due, s.GivenUp)
	if len(added) == 0 {
		return nil
	}

	all := slices.Concat(s.GivenUp, added)
	all = all[max(0, len(all)-maxGivenUp):]
	if err := s.StoreGivenUp(all); err != nil {
		return refusal("node %d cannot store which disks are lost (%v): fix its disk, and repeat the command",
			s.View().Identity.NodeID, err)
	}
	s.GivenUp = all
	return nil
}

// admit proposes the admissions of o, without asking whether the groups keep their majorities. The
// catalog refuses one that another admission has overtaken, and the next reports show that.
func (s *Survivor) admit(ctx context.Context, o DisksOrder) error {
	for _, c := range s.dueAdmissions(o) {
		command, err := catalog.Encode(c)
		if err != nil {
			return refusal("%v", err)
		}
		if _, err := s.Propose(ctx, command); err != nil {
			return err
		}
	}
	return nil
}

// notGivenUp returns the directories that admissions replace, and that are not in givenUp.
func notGivenUp(admissions []catalog.AdmitNode, givenUp []wire.Directory) (missing []wire.Directory) {
	for _, c := range admissions {
		old := wire.Directory{Node: c.ID, Generation: c.Old}
		if c.Old != 0 && !slices.Contains(givenUp, old) {
			missing = append(missing, old)
		}
	}
	return missing
}

// addDiskReports completes reports with what their nodes know of lost disks.
func addDiskReports(ctx context.Context, director Node, reports []Report) {
	_, survivors := merge(reports)
	answers := gather(ctx, director, disksService, survivors, peerrpc.None{})
	for i := range reports {
		reports[i].disks = answers[reports[i].Node]
	}
}

// absentDisks returns the nodes of q.Disks that no survivor is connected to. The others have a
// directory that the cluster accepts, so a node that runs is never given up.
func absentDisks(q ops.LostNodes, reports []Report) []wire.NodeID {
	merged, survivors := merge(reports)
	return without(q.Disks, union(survivors, merged.Connected, merged.Removed, q.Nodes))
}

// nextWithDisks is NextOrRemove for a recovery that also gives up the disks of the nodes q.Disks.
func nextWithDisks(q ops.LostNodes, reports []Report) (Step, error) {
	merged, survivors := merge(reports)
	if err := checkKnown(q.Disks, &merged); err != nil {
		return Step{}, err
	}
	absent := absentDisks(q, reports)
	admissions, err := admissionsOf(absent, reports)
	if err != nil {
		return Step{}, err
	}
	if merged.Level < diskLevel && !isMajority(survivors, &merged.Members) {
		return Step{}, refusal("group 0 has no quorum, and the upgrade to flotilla %s is not finalized: "+
			"name the nodes in --gone instead, and let new ones join", diskLevel.Release())
	}

	// The nodes that wait take no part, so the survivors need no answer from them.
	reports = slices.Clone(reports)
	for i := range reports {
		reports[i].Expected = without(reports[i].Expected, absent)
	}
	step, err := NextOrRemove(q.Nodes, reports)
	if err != nil {
		return Step{}, err
	}

	var stillAccepting []wire.NodeID
	for i := range reports {
		if merged.Level >= diskLevel && len(notGivenUp(admissions, reports[i].disks.GivenUp)) > 0 {
			stillAccepting = append(stillAccepting, reports[i].Node)
		}
	}
	order := DisksOrder{Admissions: admissions, Expires: merged.Epoch + 1}
	switch {
	case len(stillAccepting) > 0:
		return Step{GiveUpAt: stillAccepting, Disks: order}, nil
	case step.Done && len(absent) > 0:
		return Step{Admit: true, Disks: order}, nil
	}
	// A command that names only removed nodes would count as the repetition of an earlier recovery.
	step.Order.Command.Gone = without(step.Order.Command.Gone, merged.Removed)
	return step, nil
}

// admissionsOf returns the admissions that the given nodes wait for, or a refusal if one of them
// does not wait. It leaves out a node that was admitted already, and has yet to join.
func admissionsOf(nodes []wire.NodeID, reports []Report) (admissions []catalog.AdmitNode, _ error) {
	// A survivor whose catalog lags may not know the node's latest directory, so it comes last.
	newestFirst := slices.SortedStableFunc(slices.Values(reports), func(a, b Report) int {
		return cmp.Compare(b.Applied, a.Applied)
	})
	var waiting []catalog.AdmitNode
	for i := range newestFirst {
		waiting = append(waiting, newestFirst[i].disks.Waiting...)
	}

	for _, n := range nodes {
		i := slices.IndexFunc(waiting, func(c catalog.AdmitNode) bool { return c.ID == n })
		if i < 0 {
			return nil, &wire.Error{
				Code:  wire.CodeUnsafe,
				Cause: errNotWaiting,
				Detail: "--lost-disk names " + ops.NodePhrase([]wire.NodeID{n}) + ", which is not asking to join: " +
					"start it on an empty directory, or name it in --gone if it is gone for good",
			}
		}
		if c := waiting[i]; c.Old != c.Generation {
			admissions = append(admissions, c)
		}
	}
	return admissions, nil
}

// runDiskStep is runStep for the fields GiveUpAt and Admit.
func runDiskStep(ctx context.Context, director Node, step *Step) error {
	for a := range giveUpService.Each(ctx, director, step.GiveUpAt, step.Disks) {
		if wire.CodeOf(a.Err) == wire.CodeUnsafe {
			return a.Err
		}
	}
	if step.Admit {
		_, err := admitService.Call(ctx, director, director.NodeID(), step.Disks)
		if wire.CodeOf(err) == wire.CodeUnsafe {
			return err
		}
	}
	return nil
}

// withLostDisks returns v as it will be once the directories of the given nodes are given up.
func withLostDisks(v *catalog.View, nodes []wire.NodeID) *catalog.View {
	if len(nodes) == 0 {
		return v
	}
	after := *v
	after.Groups = slices.Clone(v.Groups)
	for g := range after.Live() {
		g.Lost = union(g.Lost, intersection(nodes, g.Members.Members()))
	}
	return &after
}
