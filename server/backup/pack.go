package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc"
	"flotilla/raft/wire"
)

const (
	// maxPackBytes bounds the content of a pack, and so the memory of a round. One keyspace gets at
	// most maxShareBytes of it, so that a tenant with a backlog delays no other. While uploads
	// fail, a round tries only probeBytes.
	maxPackBytes  = 16 << 20
	maxShareBytes = 4 << 20
	probeBytes    = 64 << 10
	// maxPackedBase is the size of the largest keyspace whose base goes into a pack.
	maxPackedBase = 256 << 10
	// A keyspace gets a new base when the commands since the last base are as large as the
	// keyspace, and at least minRenewal. This bounds the time of a restore. It also gets one after
	// a quarter of the retention period or after maxBaseAge, so that the old base can expire.
	minRenewal = 4 << 20
	maxBaseAge = 7 * 24 * time.Hour
	// putTimeout bounds the upload of a pack.
	putTimeout = time.Minute
	// followerCheckAfter is how long a follower holds unshipped commands before it asks its peers
	// whether they are shipped. If it has no leader, it then ships them itself.
	followerCheckAfter = 3 * shipInterval
)

// pack is the object that a node builds and uploads in one round. It holds the new commands of all
// keyspaces that the node ships, and the bases (full copies) of small keyspaces. One object for all
// keyspaces keeps the number of requests low.
type pack struct {
	objectWriter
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

// shipPack sends one pack with what the keyspaces led here have applied, and reports whether there
// is more.
func (s *Shipper) shipPack(ctx context.Context, t *target, view *catalog.View) (more bool) {
	p := &pack{objectWriter: t.writer(), bytesLeft: maxPackBytes}
	p.out = &p.bytes
	if s.workErrors.first(workShipping) != "" {
		p.bytesLeft = probeBytes
	}

	var failures, panics []error
	for _, due := range s.findDue(ctx, t, view) {
		if p.bytesLeft <= 0 {
			p.more = true
			break
		}
		if err := s.addGuarded(p, t, due); guard.Aborted(err) {
			panics = append(panics, err)
		} else {
			failures = append(failures, err)
		}
	}

	// Panics are recorded apart from workShipping, whose failure shrinks the packs of all keyspaces
	// to probeBytes.
	s.workErrors.record(workKeyspace, errors.Join(panics...))
	var err error
	if len(p.positions) > 0 {
		bounded, cancel := context.WithTimeout(ctx, putTimeout)
		defer cancel()
		err = p.close()
		if err == nil {
			err = t.bucket.Put(bounded, packKey(t.cluster, s.host.NodeID(), time.Now()), &p.bytes)
		}
		if err == nil {
			s.announce(ctx, t, p.positions)
		}
	}

	if ctx.Err() == nil {
		s.workErrors.record(workShipping, errors.Join(append(failures, err)...))
	}
	// The renewal of a base is repeated only with the keyspace's next change, which may never come.
	if err == nil && s.jobs.areIdle() {
		s.workErrors.endThrottling(workBases)
	}
	return p.more && err == nil
}

// addGuarded adds all that is due of one keyspace. After a panic the pack is as it was before, so
// the others are still shipped.
func (s *Shipper) addGuarded(p *pack, t *target, due dueKeyspace) error {
	size := p.bytes.Len()
	sections := p.index.Sections
	positions := p.positions
	bytesLeft := p.bytesLeft
	more := p.more
	err := s.guard.Attempt(due.group.ID, panicLabel, func() error {
		return errors.Join(s.addKeyspace(p, t, due), s.refill(p, t, due))
	})
	if guard.Aborted(err) {
		p.bytes.Truncate(size)
		p.index.Sections = sections
		p.positions = positions
		p.bytesLeft = bytesLeft
		p.more = more
	}
	return err
}

// findDue returns the keyspaces that this node should ship now, in random order. It marks those
// with nothing to ship as idle in the tracker.
func (s *Shipper) findDue(ctx context.Context, t *target, view *catalog.View) (list []dueKeyspace) {
	var unconfirmed []flotilla.GroupID
	consider := func(id flotilla.GroupID) {
		defer s.guard.Recover(id, panicLabel, nil)
		g, _ := view.FindGroup(id)
		machine := s.node.Store().Lookup(id)
		at, known, since := s.tracker.position(id)
		beingCreated := machine == nil && g.Hosted(s.host.NodeID())
		beingImported := g.Name == "" && machine != nil && !isDeleted(view, id)
		if beingCreated || beingImported {
			return // The replica is being created, or the keyspace is being imported.
		}
		if machine == nil || g.Name == "" || !known && g.Until != 0 && !s.hadRealName(&g) {
			s.tracker.markIdle(id, wire.MaxNumber)
			return
		}
		if !s.leads(id) {
			s.audits.clearWork(id)
		}

		index, _ := machine.Latest()
		if known && index <= at.Index && !renamed(&g, at) && !at.lacksBase() && !s.audits.of(id).asksForWork() {
			s.tracker.markIdle(id, at.Index)
			return
		}

		r, _ := s.host.Replica(id)
		leads := r.Leader == s.host.NodeID()
		old := time.Since(time.UnixMilli(since)) > followerCheckAfter
		ships := r.Err == nil &&
			!g.Spreading &&
			!s.isUnverified(id) &&
			(leads || old && r.Leader == wire.NoNode || s.tracker.hasTakenOver(id, time.Now().UnixMilli()))
		// A replica without a quorum must not ship the first base of a new life. An earlier life
		// may have more than this replica, and the base would pass for the newest state.
		if ships && !known && t.settings.Life != "" {
			ships = leads && hasMajority(r.Voters, s.host.Reached())
		}
		if ships {
			list = append(list, dueKeyspace{group: g, machine: machine})
		} else if !leads {
			s.ledElsewhere = append(s.ledElsewhere, id)
		}
		if old || ships && !known {
			unconfirmed = append(unconfirmed, id)
		}
	}
	for _, id := range s.tracker.openGroups() {
		consider(id)
	}
	s.fetchPositions(ctx, t, unconfirmed)
	return list
}

// renamed reports whether g got its real name after it was first shipped under a temporary one. A
// keyspace that a restore has replaced does not count, and keeps its folder.
func renamed(g *catalog.Group, p position) bool { return g.Until == 0 && g.Name != p.Name }

// addKeyspace adds what one keyspace has to ship to the pack, or begins a base that is too large
// for that.
func (s *Shipper) addKeyspace(p *pack, t *target, due dueKeyspace) error {
	index, revision := due.machine.Latest()
	// Read the tracker after Latest, so that all commands up to index have their applied points.
	at, known, appliedPoints := s.tracker.snapshot(due.group.ID)
	if !known || renamed(&due.group, at) {
		start := position{Group: due.group.ID, Name: cmp.Or(due.group.FormerName, due.group.Name)}
		return s.addBase(p, t, due, start, true)
	}
	if index <= at.Index && at.lacksBase() {
		return s.addBase(p, t, due, at, false)
	} else if index <= at.Index {
		return nil
	}

	commands, last, err := s.host.Group(at.Group).Commands(at.Index, index, min(p.bytesLeft, maxShareBytes))
	if errors.Is(err, flotilla.ErrCompacted) {
		if s.findTakeOver(t, due, at) {
			return nil
		}
		if logged, ok := s.gaps[at.Group]; !ok || logged != at.Index {
			s.gaps[at.Group] = at.Index
			s.log.Warn("the log has lost commands before they were backed up: "+
				"the backup continues from a new base snapshot", "keyspace", at.Name, "after_revision", at.Revision)
		}
		return s.addBase(p, t, due, at, true)
	}
	if err != nil || last == at.Index {
		return err
	}

	now := time.Now().UnixMilli()
	e := extent{
		Kind:     kindChanges,
		Group:    at.Group,
		Name:     at.Name,
		From:     at.Index,
		To:       last,
		Revision: revision,
		First:    now,
		Last:     now,
	}
	if last < index {
		p.more, e.Revision = true, at.Revision
		for _, m := range appliedPoints {
			if m.index <= last {
				e.Revision = m.revision
			}
		}
	}

	content := encodeChanges(&e, commands, appliedPoints)
	if err := p.addSmall(e, s.parentHashAt(e.Group, e.From), content); err != nil {
		return err
	}

	// Advance the position, and renew the base if that is due.
	stored := at
	at.Index = last
	at.Revision = e.Revision
	at.Shipped = now
	at.SinceBase = at.SinceBase + int64(len(content))
	p.bytesLeft = p.bytesLeft - len(content)
	p.positions = append(p.positions, at)
	outgrown := at.SinceBase > max(due.machine.Summary().Size, minRenewal)
	aged := time.Since(time.UnixMilli(at.BaseAt)) > min(t.keep()/4, maxBaseAge)
	if (outgrown || aged) && last == index {
		// Pass the position from before this pack, because a large base may be stored even if the
		// pack is not.
		return s.addBase(p, t, due, stored, false)
	}
	return nil
}

// addBase adds a base to the pack if the keyspace is small, and otherwise starts a job that uploads
// it. If restart is set, the keyspace's position moves to the base, and later changes follow the
// base. Otherwise the changes continue from the old position, without a gap.
func (s *Shipper) addBase(p *pack, t *target, due dueKeyspace, at position, restart bool) error {
	if s.jobs.has(at.Group) {
		return nil
	}
	if due.machine.Summary().Size > maxPackedBase {
		s.beginBase(t, due.machine, at, restart)
		return nil
	}

	capture, err := due.machine.Capture()
	if err != nil {
		return err
	}
	defer capture.Close()

	e, after := s.baseOf(capture, at, restart)
	var content bytes.Buffer
	if _, err := capture.WriteTo(&content); err != nil {
		return err
	}
	if err := p.addSmall(e, s.parentHashAt(e.Group, e.To), content.Bytes()); err != nil {
		return err
	}
	p.bytesLeft = p.bytesLeft - content.Len()
	p.positions = append(p.positions, after)
	return nil
}

// baseOf returns the extent of a base that was captured just now, and the position once it
// is stored.
func (s *Shipper) baseOf(c mvcc.Capture, at position, restart bool) (extent, position) {
	now := time.Now().UnixMilli()
	first := now
	if _, known, since := s.tracker.position(at.Group); !known && since != 0 {
		first = min(cmp.Or(s.namedAt(at.Group), since), now)
	}

	// A base must count as later than one that is lost or was dated by a clock that was ahead.
	// Otherwise each round would ship another.
	if at.BaseAt > now {
		at.BaseAt++
	}

	at.BaseAt = max(now, at.BaseAt, s.audits.of(at.Group).BaseAt+1)
	at.SinceBase = 0
	if restart {
		at.Index = c.Index
		at.Revision = c.Revision
		at.Shipped = now
	}

	return extent{
		Kind:     kindBase,
		Group:    at.Group,
		Name:     at.Name,
		To:       c.Index,
		Revision: c.Revision,
		First:    first,
		Last:     now,
	}, at
}
