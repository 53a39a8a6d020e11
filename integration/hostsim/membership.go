package hostsim

import (
	"math/rand/v2"
	"time"

	"flotilla/raft/wire"
)

// Membership is the part of a Plan, the settings of one simulated run, that says how nodes and
// groups come and go.
type Membership struct {
	// Managed says that stewards place the replicas, as in the product. Plan.ChangeInterval is then
	// how often the simulated operator moves a group. Otherwise the members of groups change at
	// random, bypassing the catalog.
	Managed bool
	// Spare counts the data groups that may be made, and deleted, while the cluster runs.
	Spare int
	// These are mean times between faults, and 0 means never. JoinInterval is for nodes that join,
	// LeaveInterval for nodes that are removed, LossInterval for nodes that lose their disk or are
	// removed by force, and GroupInterval for groups that are created or deleted.
	JoinInterval, LeaveInterval, LossInterval, GroupInterval time.Duration
	// StaleDirs says how many of a thousand lost data directories the simulation keeps. A node may
	// run from such an old directory once more, after the cluster has admitted it with a new one.
	StaleDirs int
	// Reverts says in how many of a thousand losses the simulation tries to put the disk back to an
	// earlier state, instead of wiping it.
	Reverts int
}

// drawMembership fills p.Membership with random values. It leaves a run unmanaged if the run has no
// faults or fewer than three replicas, and in 350 of a thousand other cases. It has its own random
// source, so that a change here does not alter the rest of a seed's plan.
func (p *Plan) drawMembership() {
	r := rand.New(rand.NewPCG(p.Seed, 0xa0761d6478bd642f))
	if p.FaultFree || p.Replicas < 3 || chance(r, 350) {
		return
	}
	p.Managed = true
	p.JoinInterval = intervalOrNever(r, 30*time.Second, 4*time.Minute)
	p.LeaveInterval = intervalOrNever(r, 40*time.Second, 4*time.Minute)
	if chance(r, 700) {
		p.LossInterval = between(r, 30*time.Second, 4*time.Minute)
	}
	p.GroupInterval = intervalOrNever(r, 20*time.Second, 3*time.Minute)
	if p.GroupInterval > 0 {
		p.Spare = 1 + r.IntN(4)
	}
	p.StaleDirs = pick(r, 0, 300, 700)
	p.Reverts = pick(r, 0, 300, 700)
}

// groups returns the number of group ids in this run, including that of group 0. That is one more
// than the highest id.
func (p *Plan) groups() wire.GroupID { return wire.GroupID(p.Groups + p.Spare + p.Imported + 1) }
