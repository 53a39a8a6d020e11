package steward

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// precedence keeps bulk plans from overriding other commands, such as an operator's (ADR 0012).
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
//     commands here, and submit holds back the bulk placements that would conflict with them.
type precedence struct {
	mu sync.Mutex
	// groups contains the groups for which an ordinary placement was proposed lately. Bulk
	// placements of such a group are held back as long as it is in the map. The value is the time
	// after which expire may remove it.
	groups map[wire.GroupID]time.Time
	// nodes is the time until which all bulk placements are held back, after a change of a node's
	// state was proposed. Such a change names a version of the topology, and would be refused again
	// and again if bulk placements kept changing that version.
	nodes time.Time
}

// Vet checks a command before it is queued for group 0's log. It refuses a command that is
// malformed, or that needs a higher upgrade level than the cluster has, since an older node could
// not read that. It also notes in s.precedence the commands that bulk plans must not override.
func (s *Steward) Vet(command []byte) error {
	change, err := catalog.ParseChange(command)
	if err != nil {
		// VetChange returns the same parse error, with an explanation for the user.
		return catalog.VetChange(command)
	}
	if err := s.validateLevel(change); err != nil {
		return err
	}

	p := &s.precedence
	// validateName refuses a new keyspace unless all nodes can host keyspaces. validateRaise
	// refuses to raise the level unless all nodes know the new level. yieldFor is the time for
	// which bulk placements are held back.
	switch c := change.(type) {
	case catalog.CreateGroup:
		return s.validateName(c.Name)
	case catalog.BeginImport:
		return s.validateName(c.Name)
	case catalog.Upgrade:
		return s.validateRaise(c, level.Tenants)
	case catalog.RaiseLevel:
		return s.validateRaise(c, c.To)
	case catalog.PlaceGroup:
		// Note only ordinary placements. A bulk placement has no version, and must not take p.mu:
		// it comes here from submit, which holds that lock.
		if c.IfVersion != 0 {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.groups[c.ID] = time.Now().Add(yieldFor)
		}
	case catalog.SetNodeState:
		p.mu.Lock()
		defer p.mu.Unlock()
		p.nodes = time.Now().Add(yieldFor)
	}
	return nil
}

// expire forgets the entries of p.groups whose time is over. The caller must then wait for a
// barrier in group 0, so that the catalog shows those placements.
func (p *precedence) expire(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.groups, func(_ wire.GroupID, until time.Time) bool {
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
		s.precedence.expire(time.Now())
		// The barrier waits until the catalog shows everything that group 0 has committed. That
		// includes the placements that expire has just forgotten, and those that earlier leaders
		// have accepted.
		err := s.cfg.Engine.Barrier(ctx, wire.MetadataGroup)
		if err != nil {
			return err
		}
		for _, wait := range s.submit(ctx, PlaceAll{a.From, batch}) {
			err = cmp.Or(err, wait())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// submit queues those placements of a that override no other command. For each of them it returns a
// function that waits for the result.
//
// submit holds p.mu throughout. A conflicting command that arrives meanwhile waits for that lock in
// Vet, and so enters the log after these placements.
func (s *Steward) submit(ctx context.Context, a PlaceAll) (waits []func() error) {
	p := &s.precedence
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().Before(p.nodes) {
		return nil
	}
	v := s.cfg.Meta.View()
	for _, c := range a.Commands {
		if _, placing := p.groups[c.ID]; !placing && !a.Outdated(v, c.ID) {
			waits = append(waits, s.cfg.Meta.SubmitHere(ctx, c.Append(nil)))
		}
	}
	return waits
}
