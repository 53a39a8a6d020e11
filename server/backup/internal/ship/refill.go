package ship

import (
	"context"
	"time"

	"flotilla"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// takeOverService asks a follower to ship a keyspace in place of the leader, whose log no longer
// contains the commands after the keyspace's position. The call fails if the follower's log does
// not contain them either.
var takeOverService = peerrpc.NewService(
	"backup.standin", peerrpc.Record[progress.Gossip](&local.Codec), peerrpc.Empty,
)

// refill ships again what an audit found missing of one keyspace. It adds the missing commands to p
// if the log still contains them, and otherwise ships a base.
func (pk *packer) refill(p *Pack, t *local.Target, due DueKeyspace) error {
	result := pk.audits.of(due.Group.ID)
	at, known, _ := pk.positions.Position(due.Group.ID)
	if !known || !result.asksForWork() {
		return nil
	}
	defer func() { pk.audits.setResult(*result) }()

	// Fill the holes in order, until this keyspace has used its share of the pack. The rest is left
	// for the next pack.
	bytesForOthers := max(p.BytesLeft-local.MaxShareBytes, 0)
	for len(result.Holes) > 0 {
		if p.BytesLeft <= bytesForOthers {
			p.more = true
			return nil
		}

		h := &result.Holes[0]
		commands, last, err := pk.Host.Group(at.Group).Commands(h.From, h.To, p.BytesLeft-bytesForOthers)
		// The log cannot fill this hole if the commands are gone, or if they carry no times by
		// which a restore could find a moment. Drop the hole. If the newest state depends on it,
		// ship a base instead.
		if err != nil || last == h.From || !local.AllTimed(commands) {
			result.Baseless = result.Baseless || h.Needed
			result.Holes = result.Holes[1:]
			continue
		}

		// Only the revisions at the two ends of the hole are known. So a section that fills a part
		// of the hole gets the revision at its start.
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

		// The keyspace's position does not move, because the hole lies before it.
		content := EncodeChanges(&e, commands, nil)
		if err := p.AddSmall(e, tiesOfChanges(pk.ParentHashAt(e.Group, e.From), commands), content); err != nil {
			return err
		}
		p.BytesLeft -= len(content)
		p.Positions = append(p.Positions, at)
	}

	// No base is needed if one was shipped after the audit.
	result.Baseless = result.Baseless && at.BaseAt <= result.BaseAt
	if result.Baseless {
		return pk.addBase(p, t, due, at, KeepPosition)
	}
	return nil
}

// findTakeOver asks the other replicas to ship the commands after the position at, and reports
// whether one agreed. It is for a leader whose log does not contain those commands, for example
// because it was just rebuilt from a snapshot. The leader could start again from a new base, but
// that would leave a gap in the backup's history.
func (pk *packer) findTakeOver(t *local.Target, due DueKeyspace, at progress.Position) bool {
	ctx, cancel := context.WithTimeout(pk.Ctx, local.GossipTimeout)
	defer cancel()
	request := progress.Gossip{Series: t.Settings.Series, Positions: []progress.Position{at}}
	for a := range takeOverService.Each(ctx, pk.Host, pk.ReachedMembers(&due.Group), request) {
		if a.Err == nil {
			// A peer also agrees if it knows that those commands are shipped already. This node's
			// position is then outdated, so fetch the peers' positions.
			pk.positions.FetchPositions(ctx, t, []flotilla.GroupID{at.Group})
			return true
		}
	}
	return false
}

// serveTakeOver answers findTakeOver. g carries the leader's position of one keyspace, which is
// valid only if both nodes are in the same series.
func (pk *packer) serveTakeOver(_ context.Context, _ flotilla.NodeID, g progress.Gossip) (none peerrpc.None, _ error) {
	refusal := &flotilla.Error{Code: flotilla.CodeConflict, Detail: "the replica here lacks those commands too"}
	if g.Series != pk.positions.SyncSeries() || len(g.Positions) != 1 {
		return none, refusal
	}

	pk.positions.Merge(g.Series, g.Positions)
	at, _, _ := pk.positions.Position(g.Positions[0].Group)
	// The leader's position is outdated, and those commands are shipped already.
	if at.Index > g.Positions[0].Index {
		return none, nil
	}

	m := pk.Keyspaces.Store().Lookup(at.Group)
	if m == nil {
		return none, refusal
	}

	latest, _ := m.Latest()
	// Read a little, to see whether the log here continues from the position.
	if _, last, err := pk.Host.Group(at.Group).Commands(at.Index, latest, 1); err != nil || last == at.Index {
		return none, refusal
	}
	pk.positions.TakeOver(at.Group, time.Now().UnixMilli())
	return none, nil
}
