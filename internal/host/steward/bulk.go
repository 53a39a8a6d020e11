package steward

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// bulkHolds keeps bulk plans from overriding other commands (DESIGN.md#work-follows-changes). For
// example, an operator moves group 7 to node 4, while a plan that was made a moment earlier is
// about to put it on node 5.
//
// A placement is a command of group 0 that says on which nodes a group is wanted. An ordinary
// placement names the version of the topology for which it was planned (IfVersion), and is refused
// if that has changed. A bulk plan places many groups at once, and its placements name no version.
// So a bulk placement could undo a command that entered the log after the plan was made. The leader
// of group 0 prevents that in two ways:
//
//   - It drops a bulk placement if the catalog shows that the group has been placed differently
//     since the plan was made (Outdated).
//   - A command that is on its way through the log is not in the catalog yet. So Vet notes such
//     commands here, and submitUnlessHeld holds back the bulk placements that would conflict with
//     them.
type bulkHolds struct {
	mu sync.Mutex
	// groupUntil contains the groups for which an ordinary placement was proposed lately. Bulk
	// placements of such a group are held back as long as it is in the map. The value is the time
	// after which expire may remove it.
	groupUntil map[wire.GroupID]time.Time
	// allUntil is the time until which all bulk placements are held back, after a change of a
	// node's state was proposed. Such a change names a version of the topology, and would be
	// refused again and again if bulk placements kept changing that version.
	allUntil time.Time
}

// Vet checks a command before it is queued for group 0's log. It refuses a command that is
// malformed, or that needs a higher upgrade level than the cluster has, since an older node could
// not read that. It also notes in s.bulkHolds the commands that bulk plans must not override.
func (s *Steward) Vet(command []byte) error {
	change, err := catalog.ParseChange(command)
	if err != nil {
		// VetChange returns the same parse error, with an explanation for the user.
		return catalog.VetChange(command)
	}
	if err := s.validateLevel(change); err != nil {
		return err
	}

	p := &s.bulkHolds
	// Refuse a new keyspace or a higher level that some node could not handle. Note the commands
	// for which bulk placements are held back.
	switch c := change.(type) {
	case catalog.CreateGroup:
		return s.vetNewKeyspace(c.Name)
	case catalog.BeginImport:
		return s.vetNewKeyspace(c.Name)
	case catalog.RaiseLevel:
		return s.validateRaise(c, goal{level: c.To, machine: c.Machine.Required})
	case catalog.PlaceGroup:
		// Note only ordinary placements. A bulk placement has no version, and must not take p.mu:
		// it comes here from submitUnlessHeld, which holds that lock.
		if c.IfVersion != 0 {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.groupUntil[c.ID] = time.Now().Add(bulkHoldTime)
		}
	case catalog.SetNodeState:
		p.mu.Lock()
		defer p.mu.Unlock()
		p.allUntil = time.Now().Add(bulkHoldTime)
	}
	return nil
}

// expire forgets the entries of p.groupUntil whose time is over. The caller must then wait for a
// barrier in group 0, so that the catalog shows those placements.
func (p *bulkHolds) expire(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.groupUntil, func(_ wire.GroupID, until time.Time) bool {
		return now.After(until)
	})
}

// Outdated reports whether group id has been placed differently since the bulk plan a was made. It
// compares the current catalog v with a.From, the catalog on which the plan was based. A group's
// Leader, Voters and Learners are the wanted ones, not its actual members.
func (a PlaceAll) Outdated(v *catalog.View, id wire.GroupID) bool {
	was, _ := a.From.FindGroup(id)
	g, _ := v.FindGroup(id)
	return g.Leader != was.Leader || !slices.Equal(g.Voters, was.Voters) || !slices.Equal(g.Learners, was.Learners)
}

// placeAll proposes a bulk plan in batches. Placements that are held back are not retried here,
// because the next plan covers their groups.
func (s *Steward) placeAll(ctx context.Context, a PlaceAll) error {
	for batch := range slices.Chunk(a.Commands, maxProposing) {
		s.bulkHolds.expire(time.Now())
		// The barrier waits until the catalog shows everything that group 0 has committed. That
		// includes the placements that expire has just forgotten, and those that earlier leaders
		// have accepted.
		err := s.cfg.Engine.Barrier(ctx, wire.MetadataGroup)
		if err != nil {
			return err
		}
		for _, wait := range s.submitUnlessHeld(ctx, PlaceAll{a.From, batch}) {
			err = cmp.Or(err, wait())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// submitUnlessHeld queues those placements of a that override no other command. For each of them it
// returns a function that waits for the result.
//
// submitUnlessHeld holds p.mu throughout. A conflicting command that arrives meanwhile waits for
// that lock in Vet, and so enters the log after these placements.
func (s *Steward) submitUnlessHeld(ctx context.Context, a PlaceAll) (waits []func() error) {
	p := &s.bulkHolds
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().Before(p.allUntil) {
		return nil
	}
	v := s.cfg.Meta.View()
	for _, c := range a.Commands {
		if _, held := p.groupUntil[c.ID]; !held && !a.Outdated(v, c.ID) {
			waits = append(waits, s.cfg.Meta.SubmitHere(ctx, c.Append(nil)))
		}
	}
	return waits
}
