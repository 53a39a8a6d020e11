package hostsim

import (
	"math/rand/v2"
	"time"

	"flotilla/raft/wire"
)

// Membership is the part of a plan about nodes and groups that come and go. If Managed is set,
// stewards place the groups as in the product, and Plan.ChangeInterval is how often an operator
// moves one. Otherwise members change at random, bypassing the catalog.
type Membership struct {
	Managed bool
	// Spare counts the data groups that may be made, and deleted, while the cluster runs.
	Spare int
	// These are mean times between faults. JoinInterval is for nodes that join, LeaveInterval for
	// nodes that are removed, LossInterval for nodes that lose their disk or are removed by force,
	// and GroupInterval for groups that are created or deleted.
	JoinInterval, LeaveInterval, LossInterval, GroupInterval time.Duration
	// StaleDirs is the rate of lost data directories that run once more after their node was
	// admitted with another one.
	StaleDirs int
	// Reverts is the rate of losses in which the disk goes back in time instead.
	Reverts int
}

// drawMembership uses its own random source, so that changing it does not change the rest of a
// seed's plan.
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

// groups is one more than the highest id of a group in this run.
func (p *Plan) groups() wire.GroupID { return wire.GroupID(p.Groups + p.Spare + p.Imported + 1) }
