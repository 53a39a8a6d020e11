package recovery

import (
	"context"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/kvwire"
	"flotilla/internal/format/level"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A group that is no keyspace runs the machine of package kv, or one of the program's own. The
// former begins its recovered term with a command that raises its revision. The latter must get no
// command that the program has not proposed. This file tells the two apart
// (DESIGN.md#a-programs-own-machines).

// machineType returns the type of the machine of this node's replica of a data group.
func (s *Survivor) machineType(id wire.GroupID) machinestate.MachineType {
	if s.Machine == nil || s.View().NameOf(id) != "" {
		return machinestate.UnknownMachine
	}
	return s.Machine(id)
}

// ownMachineError refuses a query or a command that is meant for the machine of package kv.
func ownMachineError(id wire.GroupID) error {
	return &wire.Error{
		Code:   wire.CodeBadRequest,
		Group:  id,
		Detail: "this program's state machine is not the one from package kv, so it stores no keys",
	}
}

// Query has a state machine answer a request.
type Query func(ctx context.Context, request []byte) ([]byte, error)

// CheckKV returns nil if query, which reaches a machine of the group id, gets an answer in the
// format of package kv. If the machine is another, the error has CodeBadRequest.
func CheckKV(ctx context.Context, id wire.GroupID, query Query) error {
	answer, err := query(ctx, kvwire.AppendGet(nil, []byte{0}))
	// These errors say nothing about the machine, so pass them on. Any other failure means that the
	// machine did not understand the query.
	if wire.IsTransient(err) || wire.CodeOf(err) == wire.CodeUnknownOutcome || (err != nil && ctx.Err() != nil) {
		return err
	}
	if err == nil {
		_, _, err = kvwire.DecodeValue(answer)
	}
	if err != nil {
		return ownMachineError(id)
	}
	return nil
}

// FirstOfKV returns the command with which a recovered group of package kv begins. It changes no
// key, and raises the revision to that of the clock.
func FirstOfKV(now time.Time) []byte {
	return kvwire.AppendRaise(nil, kvwire.Revision(revisions.Fresh(0, now)))
}

// reportedType returns the type that some replica of a group has reported.
func reportedType(answers map[wire.NodeID]ReplicaReport) (t machinestate.MachineType) {
	for _, a := range answers {
		t = max(t, a.Machine)
	}
	return t
}

// findMachine sets p.ownMachine, for a group that has a source and is no keyspace. If it cannot
// tell, it sets p.err.
func (gs Groups) findMachine(ctx context.Context, p *groupPlan) {
	if t := reportedType(p.answers); t == machinestate.OwnMachine || t == machinestate.KVMachine {
		p.ownMachine = t == machinestate.OwnMachine
		return
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	askSource := func(ctx context.Context, request []byte) ([]byte, error) {
		return queryService.Call(ctx, gs.At, p.Source, replicaQuery{p.Group, request})
	}
	err := CheckKV(ctx, p.Group, askSource)
	p.ownMachine = wire.CodeOf(err) == wire.CodeBadRequest
	if !p.ownMachine {
		p.err = err
	}
}

// HasOwnMachine reports whether a replica of the group shows by its type that the machine is the
// program's own. It waits until the group has a leader, or ctx ends.
func HasOwnMachine(ctx context.Context, at CatalogNode, id wire.GroupID) bool {
	q := replicasRequest{Groups: []wire.GroupID{id}, Describe: true}
	for {
		answers := askReplicas(ctx, at, remainingNodes(at.View(), nil), q)[0]
		for _, a := range answers {
			if a.Report.Leads {
				return reportedType(answers) == machinestate.OwnMachine
			}
		}
		if syncutil.Sleep(ctx, stepInterval) != nil {
			return false
		}
	}
}

// checkUpgraded returns an error if one of the nodes cannot begin a term without a command.
func checkUpgraded(nodes []wire.NodeID, answers map[wire.NodeID]ReplicaReport) error {
	var old []wire.NodeID
	for _, n := range nodes {
		if answers[n].Top < level.Version11 {
			old = append(old, n)
		}
	}
	if len(old) == 0 {
		return nil
	}
	return refusal("a program's own state machines are recovered only if all survivors run flotilla %s or later: "+
		"upgrade %s and repeat the command; the upgrade need not be finalized",
		level.Version11.Release(), ops.NodePhrase(old))
}
