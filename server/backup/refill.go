package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
)

// takeOverService asks a follower to ship a keyspace from a position on, because the leader's log
// no longer has those commands. The call fails if the follower lacks them too.
var takeOverService = peerrpc.NewService("backup.standin", peerrpc.Record[gossip](&codec), peerrpc.Empty)

// audits holds what a node knows from audits, in which the coordinator looks for objects that the
// bucket has lost (see audit.go). A result that shows something missing is also a piece of work:
// the group's leader ships the missing part again, in refill.
type audits struct {
	// wanted asks the leader of group 0 for an audit. losses counts how often an audit has found a
	// group incomplete that was complete before.
	wanted atomic.Bool
	losses atomic.Int64
	// damaged has the pieceID of each piece that sorting or the retention has found damaged.
	damaged sync.Map
	// lifecycle is from this node's last audit, or nil.
	lifecycle atomic.Pointer[lifecycleReport]

	mu      sync.Mutex
	results map[flotilla.GroupID]auditResult
	// failed says when each group was found incomplete. The entry stays until an audit finds the
	// group complete, whereas the group's result counts as complete as soon as the work is done.
	failed map[flotilla.GroupID]time.Time
	// incomplete names the groups that this node's last audit has found incomplete, sorted.
	incomplete []string
	// mixed names the keyspaces for which that audit has found two different histories in the
	// backup (ErrMixed). Unlike a gap, that is not repaired by shipping again.
	mixed []string
}

func (r *auditResult) asksForWork() bool { return r.Baseless || len(r.Holes) > 0 }

// reportDamage asks for an audit, in which the damaged piece counts as missing.
func (t *target) reportDamage(id pieceID) {
	if t.audits == nil {
		return
	}
	if _, known := t.audits.damaged.LoadOrStore(id, nil); !known {
		t.audits.wanted.Store(true)
	}
}

// isDamaged reports whether p was found damaged, or is too short to hold anything but a trailer.
func (a *audits) isDamaged(p piece) bool {
	_, found := a.damaged.Load(p.id())
	return found || p.object.Size <= int64(trailerBytes)
}

func (a *audits) setResult(r auditResult) {
	a.mu.Lock()
	defer a.mu.Unlock()
	r.Seen = max(r.Seen, a.results[r.Group].Seen)
	a.results[r.Group] = r
}

// record stores a result that comes from an audit.
func (a *audits) record(r auditResult) {
	a.setResult(r)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failed == nil {
		a.failed = map[flotilla.GroupID]time.Time{}
	}
	delete(a.failed, r.Group)
	if !r.isComplete() {
		a.failed[r.Group] = time.Now()
	}
}

// hasFailed reports whether the last audit has found a group incomplete. Another audit follows
// within sortInterval, so an older failure is ignored: this node has missed the newer result.
func (a *audits) hasFailed(g flotilla.GroupID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.failed[g]) < sortInterval
}

func (a *audits) of(g flotilla.GroupID) *auditResult {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.results[g]
	r.Holes = slices.Clone(r.Holes)
	return &r
}

// clearWork drops the work for a group. If something is still missing, the next audit asks again.
func (a *audits) clearWork(g flotilla.GroupID) { a.setResult(auditResult{Group: g}) }

func (a *audits) forget(gone func(flotilla.GroupID) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.results, func(g flotilla.GroupID, _ auditResult) bool { return gone(g) })
	maps.DeleteFunc(a.failed, func(g flotilla.GroupID, _ time.Time) bool { return gone(g) })
}

// setIncomplete records the groups that an audit has found incomplete, and reports whether any of
// them is new.
func (a *audits) setIncomplete(names []string) (changed bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, name := range names {
		if _, known := slices.BinarySearch(a.incomplete, name); !known {
			changed = true
			a.losses.Add(1)
		}
	}
	a.incomplete = names
	return changed
}

func (a *audits) incompleteGroups() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.incomplete
}

func (a *audits) setMixed(names []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mixed = names
}

func (a *audits) mixedKeyspaces() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mixed
}

func abbreviateNames(names []string) string {
	const maxCount = 4
	if len(names) > maxCount {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxCount], ", "), len(names)-maxCount)
	}
	return strings.Join(names, ", ")
}

// refill adds to the pack what an audit has found missing of a keyspace: the commands if the log
// still has them, and otherwise a base.
func (s *Shipper) refill(p *pack, t *target, due dueKeyspace) error {
	result := s.audits.of(due.group.ID)
	at, known, _ := s.tracker.position(due.group.ID)
	if !known || !result.asksForWork() {
		return nil
	}
	defer func() { s.audits.setResult(*result) }()

	// A hole is a range of log indexes (From, To] that the bucket lacks. Fill the holes in order,
	// until this keyspace has used its share of the pack, which is when p.bytesLeft has come down
	// to floor.
	for floor := max(p.bytesLeft-maxShareBytes, 0); len(result.Holes) > 0; {
		if p.bytesLeft <= floor {
			p.more = true
			return nil
		}

		h := &result.Holes[0]
		commands, last, err := s.host.Group(at.Group).Commands(h.From, h.To, p.bytesLeft-floor)
		// The log cannot fill this hole. If the newest state needs it, ship a base instead.
		if err != nil || last == h.From || !allTimed(commands) {
			result.Baseless = result.Baseless || h.Needed
			result.Holes = result.Holes[1:]
			continue
		}

		// h.Before and h.After are the revisions at the two ends of the hole.
		e := extent{
			Kind:     kindChanges,
			Group:    at.Group,
			Name:     at.Name,
			From:     h.From,
			To:       last,
			Revision: h.Before,
			First:    h.Time,
			Last:     h.Time,
		}
		h.From = last
		if last == h.To {
			e.Revision, result.Holes = h.After, result.Holes[1:]
		}

		content := encodeChanges(&e, commands, nil)
		if err := p.addSmall(e, s.parentHashAt(e.Group, e.From), content); err != nil {
			return err
		}
		p.bytesLeft = p.bytesLeft - len(content)
		p.positions = append(p.positions, at)
	}

	// No base is needed if one was shipped after the audit.
	result.Baseless = result.Baseless && at.BaseAt <= result.BaseAt
	if result.Baseless {
		return s.addBase(p, t, due, at, false)
	}
	return nil
}

// findTakeOver reports whether another replica has the commands after a position, and will ship
// them. A leader that was just rebuilt from a snapshot lacks those commands, and starting from a
// new base would leave a gap.
func (s *Shipper) findTakeOver(t *target, due dueKeyspace, at position) bool {
	ctx, cancel := context.WithTimeout(s.ctx, gossipTimeout)
	defer cancel()
	request := gossip{Series: t.settings.Series, Positions: []position{at}}
	for a := range takeOverService.Each(ctx, s.host, s.reachedMembers(&due.group), request) {
		if a.Err == nil {
			// The local position may be outdated too.
			s.fetchPositions(ctx, t, []flotilla.GroupID{at.Group})
			return true
		}
	}
	return false
}

func (s *Shipper) serveTakeOver(_ context.Context, _ flotilla.NodeID, g gossip) (none peerrpc.None, _ error) {
	refusal := &flotilla.Error{Code: flotilla.CodeConflict, Detail: "the replica here lacks those commands too"}
	if g.Series != s.followSeries() || len(g.Positions) != 1 {
		return none, refusal
	}

	s.tracker.merge(g.Series, g.Positions)
	at, _, _ := s.tracker.position(g.Positions[0].Group)
	// The leader's position is outdated, and those commands are shipped already.
	if at.Index > g.Positions[0].Index {
		return none, nil
	}

	m := s.node.Store().Lookup(at.Group)
	if m == nil {
		return none, refusal
	}

	latest, _ := m.Latest()
	// Read a little, to see whether the log here continues from the position.
	if _, last, err := s.host.Group(at.Group).Commands(at.Index, latest, 1); err != nil || last == at.Index {
		return none, refusal
	}
	s.tracker.takeOver(at.Group, time.Now().UnixMilli())
	return none, nil
}
