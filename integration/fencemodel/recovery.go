package fencemodel

import (
	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
)

// This file checks the recovery of group 0, after the loss of its majority, by trying every order
// of events in a small model (recoveryState).

// RecoveryCode is the product's code that the model calls for its decisions. Tests replace parts of
// it with faulty versions, to show that the check finds them.
type RecoveryCode struct {
	// Next plans the next step of the recovery from the survivors' reports.
	Next func(gone []wire.NodeID, reports []recovery.Report) (recovery.Step, error)
	// Apply returns the epoch that results from applying the recovery's command at the given epoch.
	Apply func(epoch.Epoch, catalog.Recover) epoch.Epoch
	// Forgetful is a fault: at a restart, a survivor forgets that it must refuse the lost node.
	Forgetful bool
}

// RealRecovery is the product's code, without faults.
var RealRecovery = RecoveryCode{
	Next: recovery.Next,
	Apply: func(e epoch.Epoch, c catalog.Recover) epoch.Epoch {
		return apply(Disk{Epoch: e}, catalog.Command{Index: 1, Term: 1, Data: c.Append(nil)}).Epoch
	},
}

// One node, lostNode, stands for the whole lost majority, and is the only voter of group 0. The
// survivors have the ids 1 to nodes. The lost node keeps running, and raises its epoch up to
// maxLostEpoch. Each of its log entries raises the epoch by one, so in this model the index of an
// entry equals its epoch.
const (
	lostNode     = nodes + 1
	maxLostEpoch = 3
)

// recoveryState is one state of the model in integration/model/recovery.pml.
//
// Three survivors have lost the majority of group 0, which may still run and send them messages
// (frames). Each survivor has a fence, an epoch.Holder, with two epochs: the one that it has
// applied, and the highest that it has observed in a frame. A frame carries both of its sender's,
// as an epoch.Stamp. The fence refuses a frame whose observed epoch is below the receiver's applied
// one.
//
// The recovery first makes each survivor "shut out" the lost node, that is, refuse its frames
// whatever their epoch. It then keeps the log of one survivor, and raises the epoch beyond those of
// the lost node.
type recoveryState struct {
	survivors [nodes]survivor
	// lostEpoch is the epoch of the lost node. keptEpoch is the epoch of the last entry in the log
	// that the recovery keeps. recoveredEpoch is the epoch after the recovery, or 0 until then.
	lostEpoch, keptEpoch, recoveredEpoch epoch.Epoch
}

// survivor is a surviving node. fence has the two epochs of its fence. shutOut says that it refuses
// the lost node.
type survivor struct {
	fence   epoch.Stamp
	shutOut bool
}

// ExploreRecovery tries every order of these events: the lost node raises its epoch, a survivor
// receives its frame, a survivor restarts, and the recovery takes a step. It returns the number of
// states, and the first property of integration/model/recovery.pml that is broken, or nil.
func ExploreRecovery(code RecoveryCode) (states int, violation *Violation) {
	return search(func(s recoveryState) []recoveryState { return s.successors(&code) }, recoveryState.violation)
}

// successors returns the states that one step can lead to.
func (s recoveryState) successors(code *RecoveryCode) (all []recoveryState) {
	// The lost node goes on, and raises its epoch.
	if s.lostEpoch < maxLostEpoch {
		next := s
		next.lostEpoch++
		all = append(all, next)
	}
	for n := range s.survivors {
		all = append(all, s.survivorSteps(code, n)...)
	}
	return append(all, s.recoverySteps(code)...)
}

// with returns a copy of s in which survivor n is replaced by member.
func (s recoveryState) with(n int, member survivor) recoveryState {
	s.survivors[n] = member
	return s
}

// survivorSteps returns the states that one step of survivor n can lead to.
func (s recoveryState) survivorSteps(code *RecoveryCode, n int) (all []recoveryState) {
	member := s.survivors[n]

	// The survivor restarts. It keeps its applied epoch, and forgets what it has only observed.
	restarted := epoch.NewHolder(member.fence.Applied)
	staysShut := member.shutOut && !code.Forgetful
	all = append(all, s.with(n, survivor{fence: restarted.Stamp(), shutOut: staysShut}))

	// The survivor admits a frame of the lost node, unless it has shut that node out.
	receiver := member.holder()
	lostStamp := epoch.Stamp{Observed: s.lostEpoch, Applied: s.lostEpoch}
	if !member.shutOut && receiver.Admit(lostStamp) == nil {
		all = append(all, s.with(n, survivor{fence: receiver.Stamp()}))
		// The frame may also bring the lost node's next entry, which the survivor applies.
		receiver.Apply(min(member.fence.Applied+1, s.lostEpoch))
		all = append(all, s.with(n, survivor{fence: receiver.Stamp()}))
	}

	// The survivor applies the recovery. Before the recovery, s.recoveredEpoch is 0 and this
	// changes nothing.
	recovered := member.holder()
	recovered.Apply(s.recoveredEpoch)
	return append(all, s.with(n, survivor{fence: recovered.Stamp(), shutOut: member.shutOut}))
}

// recoverySteps returns the states that one step of the recovery can lead to.
func (s recoveryState) recoverySteps(code *RecoveryCode) (all []recoveryState) {
	// The recovery takes its next step. If the plan is refused, step is empty and nothing happens.
	step, _ := code.Next([]wire.NodeID{lostNode}, s.reports())
	// One of the survivors that the plan names shuts the lost node out.
	for _, id := range step.ShutOutAt {
		n := int(id - 1)
		all = append(all, s.with(n, survivor{fence: s.survivors[n].fence, shutOut: true}))
	}
	// Once the plan names a leader, that survivor's log is kept, and the recovery's command is
	// applied on top of it.
	if step.Leader != wire.NoNode && s.recoveredEpoch == 0 {
		s.keptEpoch = s.survivors[step.Leader-1].fence.Applied
		s.recoveredEpoch = code.Apply(s.keptEpoch, step.Order.Command)
		all = append(all, s)
	}
	return all
}

// holder returns a new fence with the survivor's two epochs.
func (member survivor) holder() *epoch.Holder {
	f := epoch.NewHolder(member.fence.Applied)
	_, _ = f.Observe(member.fence.Observed) // cannot fail: the fence has accepted this epoch before
	return f
}

// reports returns what each survivor would tell the recovery about itself. Survivor n has the node
// id n+1.
func (s recoveryState) reports() (reports []recovery.Report) {
	for n, member := range s.survivors {
		r := recovery.Report{
			Node:      wire.NodeID(n + 1),
			Members:   wire.Membership{Voters: []wire.NodeID{lostNode}},
			Last:      wire.Index(member.fence.Applied),
			Observed:  member.fence.Observed,
			Expected:  []wire.NodeID{1, 2, 3, lostNode},
			Connected: []wire.NodeID{1, 2, 3},
		}
		if member.shutOut {
			r.ShutOut = []wire.NodeID{lostNode}
		}
		reports = append(reports, r)
	}
	return reports
}

// violation returns the property that does not hold in s, or "". The properties apply once the
// recovery has happened:
//   - OneHistory: no survivor has applied an entry of the lost node that the recovery did not keep.
//   - LostAreStale: a survivor that has applied the recovery refuses the lost node's frames.
//   - Administrable: a survivor that has applied the recovery can still exchange frames, in at
//     least one direction, with one that has not. It also accepts administrative requests, which it
//     would refuse if it had observed a higher epoch than it has applied.
func (s recoveryState) violation() string {
	if s.recoveredEpoch == 0 {
		return ""
	}
	for _, member := range s.survivors {
		// fence is the survivor's fence as it will be once it has applied the recovery.
		fence := member.holder()
		fence.Apply(s.recoveredEpoch)
		switch {
		case member.fence.Applied > s.keptEpoch && member.fence.Applied != s.recoveredEpoch:
			return "OneHistory"
		case fence.Admit(epoch.Stamp{Observed: s.lostEpoch}) == nil:
			return "LostAreStale"
		case fence.Admit(member.fence) != nil && member.holder().Admit(fence.Stamp()) != nil:
			// The fences from before and after the recovery refuse each other's frames.
			return "Administrable"
		case fence.Administrable() != nil:
			return "Administrable"
		}
	}
	return ""
}
