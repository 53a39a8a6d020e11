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
	"flotilla/quictransport/peerrpc"
	"flotilla/server/backup/internal/records"
)

// takeOverService asks a follower to ship a keyspace in place of the leader, whose log no longer
// has the commands after the keyspace's position. The call fails if the follower lacks them too.
var takeOverService = peerrpc.NewService("backup.standin", peerrpc.Record[gossip](&codec), peerrpc.Empty)

// audits holds the results of the backup's audits, as far as this node knows them.
//
// To ship is to upload to the backup's bucket. A keyspace's backup consists of bases, which are
// full copies, and of the commands after them. A piece is one stored part of it. The keyspace's
// position says up to which log index it is shipped.
//
// A bucket may lose or damage objects. So the leader of group 0 audits it (see audit.go), and gives
// each group an auditResult. A group is complete if the bucket has all that its newest state needs.
// The result lists runs of missing commands (Holes), and says whether a new base is needed
// (Baseless). Such a result is also the list of work for the group's leader. That node ships the
// missing parts again, in refill, and removes them from its copy of the result.
type audits struct {
	*Node
	positions *Positions

	// wanted is set to ask for an audit, and is acted on while this node leads group 0. losses
	// counts how often an audit has found a group incomplete that was complete before.
	wanted atomic.Bool
	losses atomic.Int64
	// unsealed says that the last sorting has found no sealed inventory.
	unsealed atomic.Bool
	// damaged is the set of the pieceIDs of damaged pieces. They are found by the bucket's
	// maintenance, which moves pieces into their keyspaces' folders and removes expired ones.
	damaged sync.Map
	// lifecycle is what this node's last audit has found out about the bucket's lifecycle rules,
	// or nil.
	lifecycle atomic.Pointer[lifecycleReport]

	mu      sync.Mutex
	results map[flotilla.GroupID]auditResult
	// failed says when an audit found each group incomplete. The entry stays until another audit
	// finds the group complete. The entry in results cannot tell that, because refill removes the
	// missing parts from it as soon as it has shipped them.
	failed map[flotilla.GroupID]time.Time
	// incomplete names the groups that this node's last audit has found incomplete, sorted.
	incomplete []string
	// mixed names the keyspaces for which this node's last audit has found two different histories
	// in the backup (ErrMixed). Unlike a hole, that is not repaired by shipping again.
	mixed []string
}

// asksForWork reports whether r lists anything that must be shipped again.
func (r *auditResult) asksForWork() bool { return r.Baseless || len(r.Holes) > 0 }

// reportDamage notes that a piece is damaged. If that is new, it asks for an audit, in which the
// piece counts as missing.
func (a *audits) reportDamage(id pieceID) {
	if _, known := a.damaged.LoadOrStore(id, nil); !known {
		a.wanted.Store(true)
	}
}

// isDamaged reports whether p was found damaged, or is too short to hold more than the trailer with
// which every object ends.
func (a *audits) isDamaged(p piece) bool {
	_, found := a.damaged.Load(p.id())
	return found || p.object.Size <= int64(records.TrailerBytes)
}

// setResult replaces the result of a group. It keeps the later of the two times at which the group
// was last found complete (Seen).
func (a *audits) setResult(r auditResult) {
	a.mu.Lock()
	defer a.mu.Unlock()
	r.Seen = max(r.Seen, a.results[r.Group].Seen)
	a.results[r.Group] = r
}

// record stores a result that comes from an audit. Unlike setResult, it also updates a.failed.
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

// hasFailed reports whether the last audit has found a group incomplete. Audits are at most
// sortInterval apart. So if the failure is older than that, this node has missed a newer result,
// and the failure is ignored.
func (a *audits) hasFailed(g flotilla.GroupID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.failed[g]) < sortInterval
}

// of returns a copy of a group's result, which is zero if there is none.
func (a *audits) of(g flotilla.GroupID) *auditResult {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.results[g]
	r.Holes = slices.Clone(r.Holes)
	return &r
}

// clearWork drops the work for a group. If something is still missing, the next audit asks again.
func (a *audits) clearWork(g flotilla.GroupID) { a.setResult(auditResult{Group: g}) }

// forget drops the results of the groups for which gone returns true.
func (a *audits) forget(gone func(flotilla.GroupID) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.results, func(g flotilla.GroupID, _ auditResult) bool { return gone(g) })
	maps.DeleteFunc(a.failed, func(g flotilla.GroupID, _ time.Time) bool { return gone(g) })
}

// forgetAll drops all results.
func (a *audits) forgetAll() { a.forget(func(flotilla.GroupID) bool { return true }) }

// request asks the coordinator to audit a series.
func (a *audits) request(ctx context.Context, series uint64) {
	a.broadcastAuditMessage(ctx, auditMessage{Series: series, Wanted: true})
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

// refill ships again what an audit has found missing of one keyspace, which the parameter due
// describes. It adds the missing commands to p if the log still has them, and otherwise adds a
// base. p is the pack, the next object that this node uploads.
func (pk *packer) refill(p *pack, t *target, due dueKeyspace) error {
	result := pk.audits.of(due.group.ID)
	at, known, _ := pk.positions.position(due.group.ID)
	if !known || !result.asksForWork() {
		return nil
	}
	defer func() { pk.audits.setResult(*result) }()

	// A hole is a range of log indexes (From, To] that the bucket lacks. Fill the holes in order,
	// until this keyspace has used its share of the pack, which is when p.bytesLeft has come down
	// to bytesForOthers. p.more then says that work is left for the next pack.
	bytesForOthers := max(p.bytesLeft-maxShareBytes, 0)
	for len(result.Holes) > 0 {
		if p.bytesLeft <= bytesForOthers {
			p.more = true
			return nil
		}

		h := &result.Holes[0]
		commands, last, err := pk.host.Group(at.Group).Commands(h.From, h.To, p.bytesLeft-bytesForOthers)
		// The log cannot fill this hole if it lacks the commands, or if they lack the timestamps by
		// which a restore finds a point in time. Drop the hole. h.Needed says that no base follows
		// the hole. The newest state then cannot be restored, so ship a base instead.
		if err != nil || last == h.From || !allTimed(commands) {
			result.Baseless = result.Baseless || h.Needed
			result.Holes = result.Holes[1:]
			continue
		}

		// The extent describes what the new piece covers. h.Before and h.After are the revisions at
		// the two ends of the hole. The revision in between is not known, so a piece that fills
		// only a part of the hole gets h.Before.
		e := records.Extent{
			Kind:     records.KindChanges,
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

		// The piece carries its parent hash, which is the hash of the log entry just before it. The
		// keyspace's position does not move, because the hole lies before it.
		content := encodeChanges(&e, commands, nil)
		if err := p.AddSmall(e, tiesOfChanges(pk.parentHashAt(e.Group, e.From), commands), content); err != nil {
			return err
		}
		p.bytesLeft = p.bytesLeft - len(content)
		p.positions = append(p.positions, at)
	}

	// No base is needed if one was shipped after the audit. result.BaseAt is the time of the newest
	// base before the audit, and at.BaseAt that of the newest base now.
	result.Baseless = result.Baseless && at.BaseAt <= result.BaseAt
	if result.Baseless {
		return pk.addBase(p, t, due, at, keepPosition)
	}
	return nil
}

// findTakeOver asks the other replicas to ship the commands that follow the given position, and
// reports whether one has agreed. It is for a leader that lacks those commands, for example because
// it was just rebuilt from a snapshot. The leader could start again from a new base, but that would
// leave a gap in the backup's history.
func (pk *packer) findTakeOver(t *target, due dueKeyspace, at position) bool {
	ctx, cancel := context.WithTimeout(pk.ctx, gossipTimeout)
	defer cancel()
	request := gossip{Series: t.settings.Series, Positions: []position{at}}
	for a := range takeOverService.Each(ctx, pk.host, pk.reachedMembers(&due.group), request) {
		if a.Err == nil {
			// A peer also agrees if it knows that those commands are shipped already. This node's
			// position is then outdated, so fetch the peers' positions.
			pk.positions.fetchPositions(ctx, t, []flotilla.GroupID{at.Group})
			return true
		}
	}
	return false
}

// serveTakeOver answers findTakeOver. g carries the leader's position of one keyspace. A position
// is valid only within its series, which is one run of the backup with one location and one set of
// keys. So the request is refused unless both nodes are in the same series.
func (pk *packer) serveTakeOver(_ context.Context, _ flotilla.NodeID, g gossip) (none peerrpc.None, _ error) {
	refusal := &flotilla.Error{Code: flotilla.CodeConflict, Detail: "the replica here lacks those commands too"}
	if g.Series != pk.positions.syncSeries() || len(g.Positions) != 1 {
		return none, refusal
	}

	pk.positions.merge(g.Series, g.Positions)
	at, _, _ := pk.positions.position(g.Positions[0].Group)
	// The leader's position is outdated, and those commands are shipped already.
	if at.Index > g.Positions[0].Index {
		return none, nil
	}

	m := pk.keyspaces.Store().Lookup(at.Group)
	if m == nil {
		return none, refusal
	}

	latest, _ := m.Latest()
	// Read a little, to see whether the log here continues from the position.
	if _, last, err := pk.host.Group(at.Group).Commands(at.Index, latest, 1); err != nil || last == at.Index {
		return none, refusal
	}
	pk.positions.takeOver(at.Group, time.Now().UnixMilli())
	return none, nil
}
