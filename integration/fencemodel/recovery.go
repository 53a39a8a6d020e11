package fencemodel

import (
	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/recovery"
	"flotilla/raft/wire"
)

// RecoveryCode is the code that ExploreRecovery drives: the recovery of group 0 after the loss of
// its majority. Tests plant faults in it.
type RecoveryCode struct {
	// Next plans the next step of the recovery from the survivors' reports.
	Next func(gone []wire.NodeID, reports []recovery.Report) (recovery.Step, error)
	// Apply returns the epoch after the command.
	Apply func(epoch.Epoch, catalog.Recover) epoch.Epoch
	// Forgetful makes a survivor forget at a restart that it has shut the lost node out.
	Forgetful bool
}

// RealRecovery is the code as it is.
var RealRecovery = RecoveryCode{
	Next: recovery.Next,
	Apply: func(e epoch.Epoch, c catalog.Recover) epoch.Epoch {
		return apply(Disk{Epoch: e}, catalog.Command{Index: 1, Term: 1, Data: c.Append(nil)}).Epoch
	},
}

// The lost node is the only voter, and stands for a majority. Each of its entries raises the epoch,
// so an epoch is also an index.
const (
	lostNode   = nodes + 1
	lostEpochs = 3
)

// recoveryState is one state of the world of docs/internals/model/recovery.pml.
type recoveryState struct {
	survivors [nodes]survivor
	// lost is the epoch of the lost node. kept is the last epoch that the recovery keeps. recovered
	// is the epoch after the recovery, or 0 until then.
	lost, kept, recovered epoch.Epoch
}

// survivor is a surviving node: the epochs in its fence, and whether it refuses the lost node.
type survivor struct {
	fence   epoch.Stamp
	shutOut bool
}

// ExploreRecovery visits every order in which three survivors can receive frames from a lost
// majority that goes on, restart, and take the steps of a recovery. It returns the number of
// states, and the first property of docs/internals/model/recovery.pml that is broken.
func ExploreRecovery(code RecoveryCode) (states int, violation *Violation) {
	return search(func(s recoveryState) []recoveryState { return s.successors(&code) }, recoveryState.violation)
}

// successors returns the states that one step can lead to.
func (s recoveryState) successors(code *RecoveryCode) (all []recoveryState) {
	addWith := func(n int, v survivor) {
		next := s
		next.survivors[n] = v
		all = append(all, next)
	}
	// The lost node goes on, and raises its epoch.
	next := s
	if s.lost < lostEpochs {
		next.lost++
		all = append(all, next)
	}

	for n, v := range s.survivors {
		// The survivor restarts.
		addWith(n, survivor{epoch.NewHolder(v.fence.Applied).Stamp(), v.shutOut && !code.Forgetful})
		// It admits a frame of the lost node, and may apply an entry from it.
		if f := v.holder(); !v.shutOut && f.Admit(epoch.Stamp{Observed: s.lost, Applied: s.lost}) == nil {
			addWith(n, survivor{fence: f.Stamp()})
			f.Apply(min(v.fence.Applied+1, s.lost))
			addWith(n, survivor{fence: f.Stamp()})
		}
		// It applies the recovery, if that has happened.
		f := v.holder()
		f.Apply(s.recovered)
		addWith(n, survivor{f.Stamp(), v.shutOut})
	}

	// The recovery takes its next step.
	step, _ := code.Next([]wire.NodeID{lostNode}, s.reports()) // a refusal has no step
	for _, id := range step.ShutOutAt {
		addWith(int(id-1), survivor{s.survivors[id-1].fence, true})
	}
	if step.Leader != wire.NoNode && s.recovered == 0 {
		s.kept = s.survivors[step.Leader-1].fence.Applied
		s.recovered = code.Apply(s.kept, step.Order.Command)
		all = append(all, s)
	}
	return all
}

// holder rebuilds the survivor's fence.
func (v survivor) holder() *epoch.Holder {
	f := epoch.NewHolder(v.fence.Applied)
	_, _ = f.Observe(v.fence.Observed) // the fence has accepted this epoch before
	return f
}

func (s recoveryState) reports() (reports []recovery.Report) {
	for n, v := range s.survivors {
		r := recovery.Report{
			Node:      wire.NodeID(n + 1),
			Members:   wire.Membership{Voters: []wire.NodeID{lostNode}},
			Last:      wire.Index(v.fence.Applied),
			Observed:  v.fence.Observed,
			Expected:  []wire.NodeID{1, 2, 3, lostNode},
			Connected: []wire.NodeID{1, 2, 3},
		}
		if v.shutOut {
			r.ShutOut = []wire.NodeID{lostNode}
		}
		reports = append(reports, r)
	}
	return reports
}

// violation returns the property that does not hold in s, or "".
func (s recoveryState) violation() string {
	if s.recovered == 0 {
		return ""
	}
	for _, v := range s.survivors {
		f := v.holder()
		f.Apply(s.recovered)
		switch {
		case v.fence.Applied > s.kept && v.fence.Applied != s.recovered:
			return "OneHistory"
		case f.Admit(epoch.Stamp{Observed: s.lost}) == nil:
			return "LostAreStale"
		case f.Admit(v.fence) != nil && v.holder().Admit(f.Stamp()) != nil, f.Administrable() != nil:
			return "Administrable"
		}
	}
	return ""
}
