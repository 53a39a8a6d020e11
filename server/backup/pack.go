package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/guard"
	"flotilla/mvcc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

const (
	// retryPackBytes is the size of the pack that a round tries while uploads fail.
	retryPackBytes = 64 << 10
	// maxPackedBase is the size of the largest keyspace whose base (full copy) goes into a pack.
	maxPackedBase = 256 << 10
	// minRenewal and maxBaseAge decide when a keyspace gets a new base. It gets one when the
	// commands since the last base are larger than both the keyspace and minRenewal bytes. This
	// bounds the time of a restore. It also gets one when the last base is older than a quarter of
	// the retention period or than maxBaseAge, so that the old base can be deleted in time.
	minRenewal = 4 << 20
	maxBaseAge = 7 * 24 * time.Hour
)

// packer builds and uploads the pack of each round, and starts the uploads of large bases.
type packer struct {
	*Node
	positions  *Positions
	forks      *forkDetector
	audits     *audits
	uploadJobs *uploadJobs
	coverage   *coverage

	// The goroutine of the rounds owns these two fields. ledElsewhere lists the keyspaces with a
	// backlog that the last round left to another leader. gaps maps a keyspace to the index after
	// which a gap was last logged, so that an outage does not repeat the warning in every round.
	ledElsewhere []flotilla.GroupID
	gaps         map[flotilla.GroupID]flotilla.Index

	// namingTimes records when this node saw a restored keyspace get its name, in Unix milliseconds.
	namingMu    sync.Mutex
	namingTimes map[flotilla.GroupID]int64
}

// pack is the object that a node builds and uploads in one round. To ship is to upload to the
// backup's bucket. A keyspace's backup consists of bases, which are full copies, and of the
// commands after them. A pack holds the new commands of all keyspaces that the node ships, and the
// bases of small keyspaces. One object for all keyspaces keeps the number of requests low.
//
// A round (shipPack) has these steps:
//
//  1. findDue picks the keyspaces that have something new, and that this node should ship.
//  2. addKeyspace adds a section for each. An extent describes which log indexes a section covers.
//  3. The pack is uploaded. Only then are the new positions recorded and told to the peers. A
//     position says up to which log index a keyspace is shipped, and when its last base was made.
//
// The Shipper's tracker holds the positions. A position is "known" if the tracker has one; a
// keyspace without one begins with a base. The tracker also notes applied points, each of which
// pairs a log index with its revision and time. An audit checks what the bucket really has, and may
// ask for missing commands or a missing base to be shipped again (refill).
type pack struct {
	records.ObjectWriter
	bytes bytes.Buffer
	// bytesLeft is how many more bytes of content fit.
	bytesLeft int
	// positions say how far each keyspace will be shipped once the pack is stored.
	positions []position
	// more says that something was left for the next pack.
	more bool
}

// dueKeyspace is a keyspace that this node is to ship.
type dueKeyspace struct {
	group   catalog.Group
	machine *mvcc.Machine
}

// shipPack uploads one pack with the new commands of the keyspaces that this node ships, and
// reports whether more is left. t is the bucket and the folder in it.
//
// s.workErrors keeps the last error of each kind of work, such as workShipping, for the status.
func (pk *packer) shipPack(ctx context.Context, t *target, view *catalog.View) (more bool) {
	p := &pack{ObjectWriter: t.writer(), bytesLeft: records.MaxPackBytes}
	p.Out = &p.bytes
	// The previous round has failed, so try only a small pack.
	if pk.workErrors.first(workShipping) != "" {
		p.bytesLeft = retryPackBytes
	}

	var failures, panics []error
	for _, due := range pk.findDue(ctx, t, view) {
		if p.bytesLeft <= 0 {
			p.more = true
			break
		}
		if err := pk.addGuarded(p, t, due); guard.Aborted(err) {
			panics = append(panics, err)
		} else {
			failures = append(failures, err)
		}
	}

	// Record panics under workKeyspace. An error under workShipping would shrink the next pack to
	// retryPackBytes, and so let one faulty keyspace slow down all others.
	pk.workErrors.record(workKeyspace, errors.Join(panics...))
	var err error
	if len(p.positions) > 0 {
		bounded, cancel := context.WithTimeout(ctx, putTimeout)
		defer cancel()
		err = p.Close()
		if err == nil {
			err = t.putPack(bounded, pk.host.NodeID(), p.bytes.Bytes())
		}
		if err == nil {
			pk.positions.announce(ctx, t, p.positions)
		}
	}

	if ctx.Err() == nil {
		pk.workErrors.record(workShipping, errors.Join(append(failures, err)...))
	}
	// Clear the error of a base whose upload the bucket has throttled. The renewal of a base is
	// tried again only with the keyspace's next change, which may never come, so the error could
	// otherwise stay for ever.
	if err == nil && pk.uploadJobs.areIdle() {
		pk.workErrors.endThrottling(workBases)
	}
	return p.more && err == nil
}

// addGuarded adds all that is due of one keyspace to the pack. If that panics, it restores the pack
// to what it was before, so the other keyspaces are still shipped.
func (pk *packer) addGuarded(p *pack, t *target, due dueKeyspace) error {
	size := p.bytes.Len()
	sections := p.Index.Sections
	positions := p.positions
	bytesLeft := p.bytesLeft
	more := p.more
	err := pk.guard.Attempt(due.group.ID, panicLabel, func() error {
		return errors.Join(pk.addKeyspace(p, t, due), pk.refill(p, t, due))
	})
	if guard.Aborted(err) {
		p.bytes.Truncate(size)
		p.Index.Sections = sections
		p.positions = positions
		p.bytesLeft = bytesLeft
		p.more = more
	}
	return err
}

// findDue returns the keyspaces that this node should ship now, in random order. It marks those
// with nothing to ship as idle in the tracker.
func (pk *packer) findDue(ctx context.Context, t *target, view *catalog.View) []dueKeyspace {
	var found dueSearch
	for _, id := range pk.positions.pendingGroups() {
		pk.considerGroup(&found, t, view, id)
	}
	pk.positions.fetchPositions(ctx, t, found.unconfirmed)
	return found.due
}

// dueSearch collects the results of findDue.
type dueSearch struct {
	due []dueKeyspace
	// unconfirmed has the groups whose position at this node may be outdated. The peers are asked
	// for those positions at the end.
	unconfirmed []flotilla.GroupID
}

// considerGroup decides whether the group id has something to ship, and whether this node should
// ship it. It adds the outcome to found.
func (pk *packer) considerGroup(found *dueSearch, t *target, view *catalog.View, id flotilla.GroupID) {
	defer pk.guard.Recover(id, panicLabel, nil)
	g, _ := view.FindGroup(id)
	machine := pk.keyspaces.Store().Lookup(id)
	// at is how far the group has been shipped, if that is known. since is when this replica began
	// to hold unshipped commands.
	at, known, since := pk.positions.position(id)
	beingCreated := machine == nil && g.Hosted(pk.host.NodeID())
	beingImported := g.Name == "" && machine != nil && !isDeleted(view, id)
	// Skip the group without marking it idle, so that a later round considers it again.
	if beingCreated || beingImported {
		return
	}
	// Only a keyspace, which is a group with a name, is shipped, and only from a replica of it.
	hasKeyspace := machine != nil && g.Name != ""
	if !hasKeyspace || (!known && g.Stage().AwaitsName()) {
		pk.positions.markIdle(id, wire.MaxNumber)
		return
	}
	if !pk.leads(id) {
		pk.audits.clearWork(id)
	}

	index, _ := machine.Latest()
	if known && pk.coverage.isFullyShipped(id, &g, at, index) {
		pk.positions.markIdle(id, at.Index)
		return
	}

	r, _ := pk.host.Replica(id)
	leads := r.Leader == pk.host.NodeID()
	overdue := time.Since(time.UnixMilli(since)) > followerCheckAfter
	// No replica ships while it has failed, while an imported keyspace is still being copied to its
	// voters (Spreading), or before the replica's log has been checked against the backup.
	able := r.Err == nil && !g.Spreading && !pk.forks.isUnverified(id)
	// The leader ships. A follower ships if its commands are overdue and it knows no leader, or if
	// the leader has asked it to (hasTakenOver).
	abandoned := overdue && r.Leader == wire.NoNode
	ships := able && (leads || abandoned || pk.positions.hasTakenOver(id, time.Now().UnixMilli()))
	// A timeline is one history of the cluster in the bucket. Life is set if the bucket has an
	// earlier timeline of this cluster. A restore takes a keyspace's first base in the new timeline
	// for its newest state, even if the earlier timeline has later writes. A lagging replica could
	// hide those writes in that way. So only a leader that reaches a majority may ship the first
	// base.
	if ships && !known && t.settings.Timeline != "" {
		ships = leads && hasMajority(r.Voters, pk.host.Reached())
	}
	if ships {
		found.due = append(found.due, dueKeyspace{group: g, machine: machine})
	} else if !leads {
		// The Shipper polls this list, and starts a round if this node becomes the leader of one of
		// these keyspaces.
		pk.ledElsewhere = append(pk.ledElsewhere, id)
	}
	// Another node may have shipped the overdue commands, or the first base, without this node
	// having heard of it.
	if overdue || (ships && !known) {
		found.unconfirmed = append(found.unconfirmed, id)
	}
}

// isFullyShipped reports whether the position at covers all commands up to index, and nothing else
// is due. A new name or a new series (isMissingBase) calls for a base, and an audit may call for a
// refill.
func (c *coverage) isFullyShipped(id flotilla.GroupID, g *catalog.Group, at position, index flotilla.Index) bool {
	needsBase := renamed(g, at) || at.isMissingBase()
	return index <= at.Index && !needsBase && !c.audits.of(id).asksForWork()
}

// These constants name the values of the parameter restart of addBase.
const (
	restartAtBase = true
	keepPosition  = false
)

// renamed reports whether g got its real name after it was first shipped under a temporary one. A
// keyspace that a restore has replaced has a new name too, but does not count: it
// stays in the backup under its former name.
func renamed(g *catalog.Group, p position) bool { return g.Stage() == stage.Live && g.Name != p.Name }

// addKeyspace adds what one keyspace has to ship to the pack, or begins a base that is too large
// for that.
func (pk *packer) addKeyspace(p *pack, t *target, due dueKeyspace) error {
	index, revision := due.machine.Latest()
	// Read the tracker after Latest, so that all commands up to index have their applied points.
	at, known, appliedPoints := pk.positions.positionAndPoints(due.group.ID)
	if !known || renamed(&due.group, at) {
		// Begin the keyspace's backup with a base, and restart its position there.
		start := position{Group: due.group.ID, Name: due.group.OwnName()}
		return pk.addBase(p, t, due, start, restartAtBase)
	}
	// There is no new command. A base may still be due, in a new series. The position does not
	// restart at that base.
	if index <= at.Index && at.isMissingBase() {
		return pk.addBase(p, t, due, at, keepPosition)
	}
	if index <= at.Index {
		return nil
	}

	commands, last, err := pk.host.Group(at.Group).Commands(at.Index, index, min(p.bytesLeft, maxShareBytes))
	if errors.Is(err, flotilla.ErrCompacted) {
		return pk.continueAfterCompaction(p, t, due, at)
	}
	if err != nil || last == at.Index {
		return err
	}

	now := time.Now().UnixMilli()
	// The section has the commands after the log index From, up to To. First and Last are times in
	// Unix milliseconds.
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
	// Only some of the commands fit. The exact revision at last is not known, so use the latest one
	// that the tracker has recorded up to there.
	if last < index {
		p.more = true
		e.Revision = revisionKnownAt(last, at, appliedPoints)
	}

	// The section also gets a hash of the log entry before it, its parent hash. From that, a
	// restore can tell whether two sections belong to the same history.
	content := encodeChanges(&e, commands, appliedPoints)
	if err := p.AddSmall(e, tiesOfChanges(pk.parentHashAt(e.Group, e.From), commands), content); err != nil {
		return err
	}

	// Advance the position, and renew the base if that is due.
	beforePack := at
	at.Index = last
	at.Revision = e.Revision
	at.Shipped = now
	at.SinceBase = at.SinceBase + int64(len(content))
	p.bytesLeft = p.bytesLeft - len(content)
	p.positions = append(p.positions, at)
	outgrown := at.SinceBase > max(due.machine.Summary().Size, minRenewal)
	aged := time.Since(time.UnixMilli(at.BaseAt)) > min(t.keep()/4, maxBaseAge)
	if (outgrown || aged) && last == index {
		// Pass the position from before this pack. A large base is uploaded separately, and its
		// position is recorded even if the pack fails. It must not claim the pack's commands as
		// shipped.
		return pk.addBase(p, t, due, beforePack, keepPosition)
	}
	return nil
}

// continueAfterCompaction deals with a local log that was compacted beyond the position at, and so
// lacks commands that are not shipped. It asks a replica that still has them to ship them. If there
// is none, it starts again from a base, which leaves a gap in the backup. Each gap is logged once.
func (pk *packer) continueAfterCompaction(p *pack, t *target, due dueKeyspace, at position) error {
	if pk.findTakeOver(t, due, at) {
		return nil
	}
	if logged, ok := pk.gaps[at.Group]; !ok || logged != at.Index {
		pk.gaps[at.Group] = at.Index
		pk.log.Warn("the log has lost commands before they were backed up: "+
			"the backup continues from a new base snapshot", "keyspace", at.Name, "after_revision", at.Revision)
	}
	return pk.addBase(p, t, due, at, restartAtBase)
}

// revisionKnownAt returns the revision of the last applied point up to index. If there is no such
// point, it returns the revision of the position at.
func revisionKnownAt(index flotilla.Index, at position, appliedPoints []appliedPoint) int64 {
	revision := at.Revision
	for _, point := range appliedPoints {
		if point.index <= index {
			revision = point.revision
		}
	}
	return revision
}

// addBase adds a base to the pack if the keyspace is small, and otherwise starts a job that uploads
// it. If restart is set, the keyspace's position moves to the base, and later changes follow the
// base. Otherwise the changes continue from the old position, without a gap.
func (pk *packer) addBase(p *pack, t *target, due dueKeyspace, at position, restart bool) error {
	if pk.uploadJobs.has(at.Group) {
		return nil
	}
	if due.machine.Summary().Size > maxPackedBase {
		pk.beginBase(t, due.machine, at, restart)
		return nil
	}

	capture, err := due.machine.Capture()
	if err != nil {
		return err
	}
	defer capture.Close()

	e, after := pk.baseOf(capture, at, restart)
	var content bytes.Buffer
	if _, err := capture.WriteTo(&content); err != nil {
		return err
	}
	if err := p.AddSmall(e, pk.tiesOfBase(e), content.Bytes()); err != nil {
		return err
	}
	p.bytesLeft = p.bytesLeft - content.Len()
	p.positions = append(p.positions, after)
	return nil
}

// baseOf returns the extent of a base that was captured just now, and the position that the
// keyspace has once the base is stored. restart is as for addBase.
func (pk *packer) baseOf(c mvcc.Capture, at position, restart bool) (records.Extent, position) {
	now := time.Now().UnixMilli()
	// For a keyspace's first base, First is when the keyspace got its name, or else when it was
	// found to lack a base. A restore can then tell that the keyspace existed before its base.
	first, last := now, now
	if _, known, since := pk.positions.position(at.Group); !known && since != 0 {
		first = min(cmp.Or(pk.namedAt(at.Group), since), now)
	}
	// A keyspace has had this state since it has lost its name. Dated so, its first base comes
	// before those of a later keyspace of the name.
	if g, _ := pk.host.View().FindGroup(at.Group); unchangedSince(&g) != 0 && at.Shipped == 0 {
		last = min(unchangedSince(&g), now)
		first = min(first, last)
	}

	// BaseAt is the time of the keyspace's last base. A base replaces an earlier one only if its
	// BaseAt is later, or else each round would ship another. But the earlier base may have been
	// dated by a clock that was ahead. For example, if it has 1000 and now is 900, the new base
	// gets 1001. The same holds for a base that the audit has found missing.
	if at.BaseAt > now {
		at.BaseAt++
	}

	at.BaseAt = max(now, at.BaseAt, pk.audits.of(at.Group).BaseAt+1)
	at.SinceBase = 0
	if restart {
		at.Index = c.Index
		at.Revision = c.Revision
		at.Shipped = now
	}

	return records.Extent{
		Kind:     records.KindBase,
		Group:    at.Group,
		Name:     at.Name,
		To:       c.Index,
		Revision: c.Revision,
		First:    first,
		Last:     last,
	}, at
}

// unchangedSince returns a time from which g has not changed any more, in Unix milliseconds, or 0.
func unchangedSince(g *catalog.Group) int64 {
	if g.Last.Ended == 0 && g.Stage() == stage.Deleting {
		return time.Unix(g.Until, 0).UnixMilli() // It has lost its name below upgrade level 9.
	}
	return g.Last.Ended
}
