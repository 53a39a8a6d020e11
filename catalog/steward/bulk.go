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

// precedence records the commands that bulk plans yield to, and until when. Bulk placements require
// no topology version, so the leader of group 0 checks them as they enter its log (ADR 0012).
type precedence struct {
	mu     sync.Mutex
	groups map[wire.GroupID]time.Time // placements that may not be applied yet
	// a change of a node's state, which needs the topology's version to stand still
	nodes time.Time
}

// Vet validates a command of group 0 (catalog.VetChange), refuses one that some node could not
// read, and makes bulk plans yield to it. Call it before a command is queued for group 0's log.
func (s *Steward) Vet(command []byte) error {
	change, err := catalog.ParseChange(command)
	if err != nil {
		return catalog.VetChange(command)
	}
	if err := s.validateLevel(change); err != nil {
		return err
	}

	p := &s.precedence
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
		if c.IfVersion != 0 { // a bulk placement has none, and comes here with p.mu held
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

// expire forgets old placements. A barrier must follow, so that the catalog shows them.
func (p *precedence) expire(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.groups, func(_ wire.GroupID, until time.Time) bool {
		return now.After(until)
	})
}

// Outdated reports whether v places a group otherwise than the view that a was planned on.
func (a PlaceAll) Outdated(v *catalog.View, id wire.GroupID) bool {
	was, _ := a.From.FindGroup(id)
	g, _ := v.FindGroup(id)
	return g.Leader != was.Leader || !slices.Equal(g.Voters, was.Voters) || !slices.Equal(g.Learners, was.Learners)
}

// placeAll proposes a bulk plan in batches. The next plan covers the groups that it leaves out.
func (s *Steward) placeAll(ctx context.Context, a PlaceAll) error {
	for batch := range slices.Chunk(a.Commands, maxProposing) {
		s.precedence.expire(time.Now())
		// it also applies what earlier leaders accepted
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

// submit queues the placements that override no other. It holds the lock, so a command that has not
// been validated comes after them.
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
