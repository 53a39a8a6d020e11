package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/record"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

const (
	// stepInterval is the wait between two steps.
	stepInterval = 100 * time.Millisecond
	// callTimeout is how long a node may take to answer before it counts as unreachable.
	callTimeout = 5 * time.Second
	// refusalTimeout is how long a reason to refuse the recovery must persist before it is
	// reported. For example, a node that has just died still looks connected for a moment.
	refusalTimeout = 2 * time.Second
	// minLevelTimeout is how long Run waits for a cluster to rise to level.MinServing.
	minLevelTimeout = 10 * time.Second
)

var codec = record.Codec{Limits: record.Limits{"nodes": 4096, "spent": 1 << 62}, SkipUnknown: true}

var (
	reportService  = peerrpc.NewService("flotilla.recovery.report", peerrpc.Empty, peerrpc.Record[Report](&codec))
	groupsService  = peerrpc.NewService("flotilla.recovery.groups", peerrpc.Empty, peerrpc.Record[groupList](&codec))
	shutOutService = peerrpc.NewService(
		"flotilla.recovery.shut-out", peerrpc.Record[NodesOrder](&codec), peerrpc.Empty,
	)
	removeService = peerrpc.NewService(
		"flotilla.recovery.remove", peerrpc.Record[NodesOrder](&codec), peerrpc.Empty,
	)
	leadService = peerrpc.NewService("flotilla.recovery.lead", peerrpc.Record[Order](&codec), peerrpc.Empty)
)

// Serve registers the handlers with which s answers the calls that Plan, Run and Groups make to
// each survivor.
func (s *Survivor) Serve(server peerrpc.Server) {
	type none = peerrpc.None
	reportService.Serve(server, func(context.Context, wire.NodeID, none) (Report, error) {
		return s.Report(), nil
	})
	groupsService.Serve(server, func(context.Context, wire.NodeID, none) (groupList, error) {
		return s.groups(), nil
	})
	shutOutService.Serve(server, func(_ context.Context, _ wire.NodeID, o NodesOrder) (none, error) {
		return none{}, s.ShutOut(o)
	})
	removeService.Serve(server, func(ctx context.Context, _ wire.NodeID, o NodesOrder) (none, error) {
		return none{}, s.remove(ctx, o)
	})
	leadService.Serve(server, func(_ context.Context, _ wire.NodeID, o Order) (none, error) {
		return none{}, s.Lead(o)
	})
	s.serveDataGroups(server)
	s.serveDisks(server)
}

// Node is the survivor that directs a recovery, by calling all survivors including itself. A
// *flotilla.Host implements it.
type Node interface {
	peerrpc.Caller
	NodeID() wire.NodeID
}

// Plan returns what Run would do, or the error with which Run would refuse. It changes nothing.
func Plan(ctx context.Context, director Node, q ops.LostNodes) (ops.Recovery, error) {
	q.Nodes, q.Disks = union(q.Nodes), union(q.Disks)
	step, reports, err := decide(ctx, director, q)
	if err != nil {
		return ops.Recovery{}, err
	}
	return summarize(ctx, director, q, reports, step.Done)
}

// Run recovers group 0 after the nodes q.Nodes were lost permanently. The other nodes are the
// survivors. If the recovery has been done already, Run only describes the result. An error is a
// *wire.Error, and after any error Run may be called again, at any survivor.
//
// Run keeps no state between its steps. It repeatedly collects a report from each survivor, derives
// the next Step from the reports, and carries it out:
//  1. Every survivor shuts out the lost nodes, which means that it refuses their connections.
//  2. One survivor is ordered to lead group 0, and removes the lost nodes from it. If group 0 still
//     has its quorum, it removes them by ordinary commits instead (Step.Remove).
//
// It also gives up the directories of the nodes q.Disks, and returns once those nodes have joined.
//
// A cluster below level.MinServing rises to it by itself once the lost nodes are removed. Run waits
// a while for that, so that the data groups are planned by the rules under which they are
// recovered, and so that the catalog can list the lost nodes (canListGone).
func Run(ctx context.Context, director Node, q ops.LostNodes) (ops.Recovery, error) {
	// Sort the nodes, and drop duplicates.
	q.Nodes, q.Disks = union(q.Nodes), union(q.Disks)
	begun := false            // a step has been carried out
	removedByCommit := false  // some step was a Step.Remove, so group 0 has kept its quorum
	forced := false           // some step was a forced election
	var minLevelDue time.Time // when the wait for level.MinServing ends, once it has begun
	for {
		step, reports, err := decide(ctx, director, q)
		removedByCommit = removedByCommit || step.Remove
		forced = forced || step.Leader != wire.NoNode
		if begun && errors.Is(err, errNotWaiting) && ctx.Err() == nil {
			continue // the node was admitted, and is starting
		}
		if err != nil && !begun {
			return ops.Recovery{}, err // nothing has been changed
		}
		if step.Done && minLevelDue.IsZero() {
			minLevelDue = minLevelDeadline(ctx)
		}
		awaitsMinLevel := slices.ContainsFunc(reports, isBelowMinLevel) && time.Now().Before(minLevelDue)
		if step.Done && !awaitsMinLevel {
			// Tests can crash the process at this point.
			crashpoint.Here(crashpoint.RecoveryCatalogBack)
			q.WithQuorum = q.WithQuorum && !forced
			sum, err := summarize(ctx, director, q, reports, true)
			sum.KeptQuorum = sum.KeptQuorum || removedByCommit
			return sum, err
		}
		if err != nil {
			return ops.Recovery{}, begunError(err)
		}

		stepErr := runStep(ctx, director, q.Nodes, &step)
		sleepErr := syncutil.Sleep(ctx, stepInterval)
		if err := cmp.Or(stepErr, sleepErr); err != nil {
			return ops.Recovery{}, begunError(err)
		}
		begun = true
	}
}

func isBelowMinLevel(r Report) bool { return r.Level < level.MinServing }

// minLevelDeadline returns when a wait for the minimum serving level ends that begins now. It
// leaves half of the time of ctx for the summary.
func minLevelDeadline(ctx context.Context) time.Time {
	wait := minLevelTimeout
	if end, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(end)/2)
	}
	return time.Now().Add(wait)
}

// begunError tells the operator that cause has interrupted a recovery, which must be continued.
// It is no refusal, even if cause is one, because the lost nodes may be shut out already.
func begunError(cause error) error {
	return &wire.Error{
		Code:   wire.CodeUnknownOutcome,
		Detail: fmt.Sprintf("the recovery has begun, and continues when you repeat the command: %v", cause),
	}
}

// runStep carries out a step. It returns an error only if a survivor refuses its order, with the
// code CodeUnsafe. It ignores other failures, because the next reports will show what is left
// to do.
func runStep(ctx context.Context, director Node, gone []wire.NodeID, step *Step) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := runDiskStep(ctx, director, step); err != nil {
		return err
	}
	// Tell the survivors in ShutOutAt, if there are any, to refuse the lost nodes' connections.
	for a := range shutOutService.Each(ctx, director, step.ShutOutAt, step.NodesOrder(gone)) {
		if wire.CodeOf(a.Err) == wire.CodeUnsafe {
			return a.Err
		}
	}
	if step.Remove {
		_, err := removeService.Call(ctx, director, director.NodeID(), step.NodesOrder(gone))
		if wire.CodeOf(err) == wire.CodeUnsafe {
			return err
		}
	}
	// Order the chosen survivor to take the leadership of group 0.
	if step.Leader != wire.NoNode {
		if _, err := leadService.Call(ctx, director, step.Leader, step.Order); wire.CodeOf(err) == wire.CodeUnsafe {
			return err
		}
	}
	return nil
}

// decide collects the survivors' reports, and returns the next step together with the reports. It
// waits while any survivor is still starting. If the reports give a reason to refuse the recovery,
// it keeps asking, and returns that refusal only after refusalTimeout.
func decide(ctx context.Context, director Node, q ops.LostNodes) (Step, []Report, error) {
	gone, nextStep := q.Nodes, Next
	if q.WithQuorum {
		nextStep = NextOrRemove
	}
	if len(q.Disks) > 0 {
		nextStep = func(_ []wire.NodeID, reports []Report) (Step, error) {
			addDiskReports(ctx, director, reports)
			return nextWithDisks(q, reports)
		}
	} else if len(gone) == 0 {
		return Step{}, nil, &wire.Error{Code: wire.CodeBadRequest, Detail: "name the nodes that are gone for good"}
	}

	var refused error
	for since := time.Now(); ; {
		reports := collectReports(ctx, director, gone)
		if merged, _ := merge(reports); len(reports) > 0 && !merged.Starting && ctx.Err() == nil {
			var step Step
			step, refused = nextStep(gone, reports)
			if refused == nil || time.Since(since) >= refusalTimeout {
				return step, reports, refused
			}
		}
		if err := syncutil.Sleep(ctx, stepInterval); err != nil {
			return Step{}, nil, cmp.Or[error](refused, &wire.Error{
				Code:   wire.CodeTimeout,
				Cause:  err,
				Detail: "the survivors have not all reported",
			})
		}
	}
}

// collectReports asks this node for its report, then every node that a report names, and so on.
// Nodes that do not answer are left out.
func collectReports(ctx context.Context, director Node, gone []wire.NodeID) (reports []Report) {
	var asked []wire.NodeID
	for toAsk := []wire.NodeID{director.NodeID()}; len(toAsk) > 0; {
		for _, r := range gather(ctx, director, reportService, toAsk, peerrpc.None{}) {
			reports = append(reports, r)
		}
		merged, _ := merge(reports)
		asked = union(asked, toAsk)
		// Go on with the survivors that the merged reports name, and that were not asked yet.
		toAsk = without(requiredNodes(gone, &merged), asked)
	}
	slices.SortFunc(reports, func(a, b Report) int { return cmp.Compare(a.Node, b.Node) })
	return reports
}

// gather calls service at each of the nodes, and returns the replies that arrive within
// callTimeout. If a node rejects the call because this node has not yet learned of the latest
// leadership of group 0 (its epoch is stale), gather calls it again.
func gather[Request, Reply any](
	ctx context.Context,
	director Node,
	service peerrpc.Service[Request, Reply],
	nodes []wire.NodeID,
	q Request,
) map[wire.NodeID]Reply {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	replies := map[wire.NodeID]Reply{}
	for {
		var again []wire.NodeID
		for a := range service.Each(ctx, director, nodes, q) {
			if a.Err == nil {
				replies[a.Node] = a.Reply
			} else if wire.CodeOf(a.Err) == wire.CodeStaleEpoch {
				again = append(again, a.Node)
			}
		}
		nodes = again
		if len(nodes) == 0 || syncutil.Sleep(ctx, stepInterval) != nil {
			return replies
		}
	}
}
