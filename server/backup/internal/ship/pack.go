package ship

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/guard"
	"flotilla/mvcc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/timeline"
)

const (
	// retryPackBytes is the size of the pack that a round tries while uploads fail.
	retryPackBytes = 64 << 10
	// MaxPackedBase is the size of the largest keyspace whose base goes into a pack.
	MaxPackedBase = 256 << 10
	// minRenewal and maxBaseAge decide when a keyspace gets a new base. It gets one when the
	// commands since the last base are larger than both the keyspace and minRenewal bytes. This
	// bounds the time of a restore. It also gets one when the last base is older than a quarter of
	// the retention period or than maxBaseAge, so that the old base can be deleted in time.
	minRenewal = 4 << 20
	maxBaseAge = 7 * 24 * time.Hour
)

// packer builds and uploads the pack of each round, and starts the uploads of large bases.
type packer struct {
	*local.Node
	positions  *progress.Positions
	forks      *timeline.ForkDetector
	audits     *audits
	uploadJobs *uploadJobs
	coverage   *coverage

	// Only the goroutine of the rounds uses these two fields. ledElsewhere lists the keyspaces with
	// a backlog that the last round left to another leader. gaps maps a keyspace to the index after
	// which a gap was last logged, so that an outage does not repeat the warning in every round.
	ledElsewhere []flotilla.GroupID
	gaps         map[flotilla.GroupID]flotilla.Index

	// namingTimes records when this node saw a restored keyspace get its name, in Unix
	// milliseconds.
	namingMu    sync.Mutex
	namingTimes map[flotilla.GroupID]int64
}

// Pack is the object that a node builds and uploads in one round. It holds the new commands of all
// keyspaces that the node ships, and the bases of the small ones. One object for all keyspaces
// keeps the number of requests low.
type Pack struct {
	records.ObjectWriter
	Bytes bytes.Buffer
	// BytesLeft is how many more bytes of content fit.
	BytesLeft int
	// Positions say how far each keyspace will be shipped once the pack is stored.
	Positions []progress.Position
	// more says that something was left for the next pack.
	more bool
}

// DueKeyspace is a keyspace that this node is to ship.
type DueKeyspace struct {
	Group   catalog.Group
	Machine *mvcc.Machine
}

// ShipPack uploads one pack to t, and reports whether more is left to ship.
//
//  1. findDue picks the keyspaces with something new that this node should ship.
//  2. AddGuarded adds their sections: what is new, and what an audit found missing.
//  3. The pack is uploaded. Only then are the new positions recorded and sent to the peers.
func (pk *packer) ShipPack(ctx context.Context, t *local.Target, view *catalog.View) (more bool) {
	p := &Pack{ObjectWriter: t.Writer(), BytesLeft: records.MaxPackBytes}
	p.Out = &p.Bytes
	// After a failed round, try only a small pack.
	if pk.WorkErrors.First(local.WorkShipping) != "" {
		p.BytesLeft = retryPackBytes
	}

	var failures, panics []error
	for _, due := range pk.findDue(ctx, t, view) {
		if p.BytesLeft <= 0 {
			p.more = true
			break
		}
		if err := pk.AddGuarded(p, t, due); guard.Aborted(err) {
			panics = append(panics, err)
		} else {
			failures = append(failures, err)
		}
	}

	// Record panics under WorkKeyspace. An error under WorkShipping would shrink the next pack to
	// retryPackBytes, and so let one faulty keyspace slow down all others.
	pk.WorkErrors.Record(local.WorkKeyspace, errors.Join(panics...))
	var err error
	if len(p.Positions) > 0 {
		bounded, cancel := context.WithTimeout(ctx, local.PutTimeout)
		defer cancel()
		err = p.Close()
		if err == nil {
			err = t.PutPack(bounded, pk.Host.NodeID(), p.Bytes.Bytes())
		}
		if err == nil {
			pk.positions.Announce(ctx, t, p.Positions)
		}
	}

	if ctx.Err() == nil {
		pk.WorkErrors.Record(local.WorkShipping, errors.Join(append(failures, err)...))
	}
	// Clear the error of a base whose upload the bucket throttled. The renewal of a base is tried
	// again only with the keyspace's next change, which may never come, so the error could
	// otherwise stay for ever.
	if err == nil && pk.uploadJobs.areIdle() {
		pk.WorkErrors.EndThrottling(local.WorkBases)
	}
	return p.more && err == nil
}

// AddGuarded adds all that is due of one keyspace to the pack. If that panics, it restores the pack
// to what it was before, so the other keyspaces are still shipped.
func (pk *packer) AddGuarded(p *Pack, t *local.Target, due DueKeyspace) error {
	size := p.Bytes.Len()
	sections := p.Index.Sections
	positions := p.Positions
	bytesLeft := p.BytesLeft
	more := p.more
	err := pk.Guard.RunUnlessSuspended(due.Group.ID, local.PanicLabel, func() error {
		return errors.Join(pk.addKeyspace(p, t, due), pk.refill(p, t, due))
	})
	if guard.Aborted(err) {
		p.Bytes.Truncate(size)
		p.Index.Sections = sections
		p.Positions = positions
		p.BytesLeft = bytesLeft
		p.more = more
	}
	return err
}

// findDue returns the keyspaces that this node should ship now, in random order. It marks the ones
// with nothing to ship as idle.
func (pk *packer) findDue(ctx context.Context, t *local.Target, view *catalog.View) []DueKeyspace {
	var found dueSearch
	for _, id := range pk.positions.PendingGroups() {
		pk.considerGroup(&found, t, view, id)
	}
	pk.positions.FetchPositions(ctx, t, found.unconfirmed)
	return found.due
}

// dueSearch collects the results of findDue.
type dueSearch struct {
	due []DueKeyspace
	// unconfirmed lists the groups whose position at this node may be outdated. The peers are asked
	// for those positions at the end.
	unconfirmed []flotilla.GroupID
}

// considerGroup decides whether the group id needs an upload, and whether this node should make it.
// It adds the outcome to found.
func (pk *packer) considerGroup(found *dueSearch, t *local.Target, view *catalog.View, id flotilla.GroupID) {
	defer pk.Guard.Recover(id, local.PanicLabel, nil)
	g, _ := view.FindGroup(id)
	machine := pk.Keyspaces.Store().Lookup(id)
	at, known, since := pk.positions.Position(id)
	beingCreated := machine == nil && g.Hosted(pk.Host.NodeID())
	beingImported := g.Name == "" && machine != nil && !contents.IsDeleted(view, id)
	// Skip the group without marking it idle, so that a later round considers it again.
	if beingCreated || beingImported {
		return
	}
	// Only a keyspace, which is a group with a name, is shipped, and only from a replica of it.
	hasKeyspace := machine != nil && g.Name != ""
	if !hasKeyspace || (!known && g.Stage().AwaitsName()) {
		pk.positions.MarkIdle(id, wire.MaxNumber)
		return
	}
	if !pk.Leads(id) {
		pk.audits.clearWork(id)
	}

	index, _ := machine.Latest()
	if known && pk.coverage.isFullyShipped(id, &g, at, index) {
		pk.positions.MarkIdle(id, at.Index)
		return
	}

	r, _ := pk.Host.Replica(id)
	leads := r.Leader == pk.Host.NodeID()
	overdue := time.Since(time.UnixMilli(since)) > local.FollowerCheckAfter
	// A replica does not ship after it failed, while an imported keyspace is still being copied to
	// its voters (Spreading), or before its log was checked against the backup.
	able := r.Err == nil && !g.Spreading && !pk.forks.IsUnverified(id)
	// The leader ships. A follower ships if its commands are overdue and it knows no leader, or if
	// the leader asked it to.
	abandoned := overdue && r.Leader == wire.NoNode
	ships := able && (leads || abandoned || pk.positions.HasTakenOver(id, time.Now().UnixMilli()))
	// Timeline is set if the location contains an earlier timeline of this cluster. A restore takes
	// a keyspace's first base in the new timeline for its newest state, even if the earlier
	// timeline contains later writes. A lagging replica could hide those writes in that way. So
	// only a leader that reaches a majority may ship the first base.
	if ships && !known && t.Settings.Timeline != "" {
		ships = leads && local.HasMajority(r.Voters, pk.Host.Reached())
	}
	if ships {
		found.due = append(found.due, DueKeyspace{Group: g, Machine: machine})
	} else if !leads {
		// A round starts early if this node becomes the leader of one of these keyspaces.
		pk.ledElsewhere = append(pk.ledElsewhere, id)
	}
	// Another node may have shipped the overdue commands, or the first base, without this node
	// having heard of it.
	if overdue || (ships && !known) {
		found.unconfirmed = append(found.unconfirmed, id)
	}
}

// renamed reports whether g got its real name after it was first shipped under a temporary one. A
// keyspace that a restore replaced gets a new name too, but does not count: it stays in the backup
// under its former name.
func renamed(g *catalog.Group, p progress.Position) bool {
	return g.Stage() == stage.Live && g.Name != p.Name
}

// addKeyspace adds the new commands of one keyspace to the pack, and ships a base if one is due.
func (pk *packer) addKeyspace(p *Pack, t *local.Target, due DueKeyspace) error {
	index, revision := due.Machine.Latest()
	// Call this after Latest, so that the applied points cover all commands up to index.
	at, known, appliedPoints := pk.positions.PositionAndPoints(due.Group.ID)
	if !known || renamed(&due.Group, at) {
		// Begin the keyspace's backup with a base, and restart its position there.
		start := progress.Position{Group: due.Group.ID, Name: due.Group.OwnName()}
		return pk.addBase(p, t, due, start, restartAtBase)
	}
	// Even without a new command, a new series calls for a base.
	if index <= at.Index && at.IsMissingBase() {
		return pk.addBase(p, t, due, at, KeepPosition)
	}
	if index <= at.Index {
		return nil
	}

	commands, last, err := pk.Host.Group(at.Group).Commands(at.Index, index, min(p.BytesLeft, local.MaxShareBytes))
	if errors.Is(err, flotilla.ErrCompacted) {
		return pk.continueAfterCompaction(p, t, due, at)
	}
	if err != nil || last == at.Index {
		return err
	}

	now := time.Now().UnixMilli()
	// The section contains the commands after the log index From, up to To.
	e := records.Extent{
		Kind:     records.KindChanges,
		Group:    at.Group,
		Name:     at.Name,
		From:     at.Index,
		To:       last,
		Revision: revision,
		First:    now,
		Last:     now,
	}
	// Only some of the commands fit. The exact revision at last is not known, so use the latest
	// recorded one up to there.
	if last < index {
		p.more = true
		e.Revision = revisionKnownAt(last, at, appliedPoints)
	}

	// The section also gets a hash of the log entry before it, its parent hash. From that, a
	// restore can tell whether two sections belong to the same history.
	content := EncodeChanges(&e, commands, appliedPoints)
	if err := p.AddSmall(e, tiesOfChanges(pk.ParentHashAt(e.Group, e.From), commands), content); err != nil {
		return err
	}

	// Advance the position, and renew the base if that is due.
	beforePack := at
	at.Index = last
	at.Revision = e.Revision
	at.Shipped = now
	at.SinceBase += int64(len(content))
	p.BytesLeft -= len(content)
	p.Positions = append(p.Positions, at)
	outgrown := at.SinceBase > max(due.Machine.Summary().Size, minRenewal)
	aged := time.Since(time.UnixMilli(at.BaseAt)) > min(t.Keep()/4, maxBaseAge)
	if (outgrown || aged) && last == index {
		// Pass the position from before this pack. A large base is uploaded separately, and its
		// position is recorded even if the pack fails. It must not claim the pack's commands as
		// shipped.
		return pk.addBase(p, t, due, beforePack, KeepPosition)
	}
	return nil
}

// continueAfterCompaction handles a local log that was compacted beyond the position at. It asks
// another replica to ship the missing commands. If none can, it starts again from a base, which
// leaves a gap in the backup. Each gap is logged once.
func (pk *packer) continueAfterCompaction(p *Pack, t *local.Target, due DueKeyspace, at progress.Position) error {
	if pk.findTakeOver(t, due, at) {
		return nil
	}
	if logged, ok := pk.gaps[at.Group]; !ok || logged != at.Index {
		pk.gaps[at.Group] = at.Index
		pk.Log.Warn("the log was compacted before its commands were backed up: "+
			"the backup continues from a new base snapshot", "keyspace", at.Name, "after_revision", at.Revision)
	}
	return pk.addBase(p, t, due, at, restartAtBase)
}

// revisionKnownAt returns the revision of the last applied point up to index. If there is no such
// point, it returns the revision of the position at.
func revisionKnownAt(index flotilla.Index, at progress.Position, appliedPoints []progress.AppliedPoint) int64 {
	revision := at.Revision
	for _, point := range appliedPoints {
		if point.Index <= index {
			revision = point.Revision
		}
	}
	return revision
}

// beginRound forgets which keyspaces the last round left to other leaders.
func (pk *packer) beginRound() { pk.ledElsewhere = nil }

// hasBacklogLedElsewhere reports whether the last round left a backlog to another leader.
func (pk *packer) hasBacklogLedElsewhere() bool { return len(pk.ledElsewhere) > 0 }

// hasInheritedBacklog reports whether this node now leads a keyspace with such a backlog.
func (pk *packer) hasInheritedBacklog() bool { return slices.ContainsFunc(pk.ledElsewhere, pk.Leads) }

// forget drops what is recorded about the keyspaces for which gone returns true.
func (pk *packer) forget(gone func(flotilla.GroupID) bool) {
	maps.DeleteFunc(pk.gaps, func(id flotilla.GroupID, _ flotilla.Index) bool { return gone(id) })
}
