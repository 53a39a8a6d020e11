package ship

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/mvcc"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// BeginBase starts a job that ships the base of a large keyspace. The work counts towards the
// keyspace's share of the processors. at is the keyspace's position, and restart is as for addBase.
func (pk *packer) BeginBase(t *local.Target, m *mvcc.Machine, at progress.Position, restart bool) {
	timeout := jobTimeout + time.Duration(m.Summary().Size/slowestUpload)*time.Second
	pk.uploadJobs.Begin(at.Group, local.WorkBases, timeout, func(ctx context.Context) error {
		capture, err := m.Capture()
		if err != nil {
			return nil // The replica has left or failed, which is not a failure of the backup.
		}
		defer capture.Close()

		// after is the keyspace's position once the base is stored.
		e, after := pk.baseOf(capture, at, restart)
		if restart {
			// The changes after the base will be shipped from the Raft log. So keep the log from
			// the base's index on during the upload.
			pk.positions.SetUploadingBase(at.Group, capture.Index, true)
			defer pk.positions.SetUploadingBase(at.Group, 0, false)
		}

		err = t.PutPiece(ctx, e, func(w *records.ObjectWriter) error {
			return w.Add(e, pk.tiesOfBase(e), func(to io.Writer) error {
				_, err := capture.WriteTo(pk.Keyspaces.Tenant(at.Group).Share.Writer(ctx, to))
				return err
			})
		})
		if err != nil {
			return fmt.Errorf("keyspace %s: %w", at.Name, err)
		}
		pk.positions.Announce(ctx, t, []progress.Position{after})
		return nil
	})
}

// tiesOfBase returns the ties of the base with the extent e.
func (pk *packer) tiesOfBase(e records.Extent) records.Ties {
	c := pk.CommandAt(e.Group, e.To)
	return records.Ties{Parent: records.ParentHashOf(c), Last: local.IDOf(c)}
}

// These are the values of the parameter restart of addBase and BeginBase.
const (
	restartAtBase = true
	KeepPosition  = false
)

// addBase adds a base to the pack if the keyspace is small, and otherwise starts a job that uploads
// it. If restart is set, the keyspace's position moves to the base, and later changes follow the
// base. Otherwise the changes continue from the old position, without a gap.
func (pk *packer) addBase(p *Pack, t *local.Target, due DueKeyspace, at progress.Position, restart bool) error {
	if pk.uploadJobs.isRunning(at.Group) {
		return nil
	}
	if due.Machine.Summary().Size > MaxPackedBase {
		pk.BeginBase(t, due.Machine, at, restart)
		return nil
	}

	capture, err := due.Machine.Capture()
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
	p.BytesLeft -= content.Len()
	p.Positions = append(p.Positions, after)
	return nil
}

// baseOf returns the extent of a base that was just captured, and the keyspace's position once that
// base is stored. restart is as for addBase.
func (pk *packer) baseOf(c mvcc.Capture, at progress.Position, restart bool) (records.Extent, progress.Position) {
	now := time.Now().UnixMilli()
	// For a keyspace's first base, First is when the keyspace got its name, or else when it was
	// found to need a base. A restore can then tell that the keyspace existed before its base.
	first, last := now, now
	if _, known, since := pk.positions.Position(at.Group); !known && since != 0 {
		first = min(cmp.Or(pk.namedAt(at.Group), since), now)
	}
	// A keyspace does not change after it loses its name. Date its first base at that time, so that
	// it sorts before the bases of the name's next owner.
	if g, _ := pk.Host.View().FindGroup(at.Group); unchangedSince(&g) != 0 && at.Shipped == 0 {
		last = min(unchangedSince(&g), now)
		first = min(first, last)
	}

	// BaseAt must rise with each base, or else every round would ship another. But the earlier base
	// may have been dated by a clock that was ahead. For example, if its time is 1000 and now is
	// 900, the new base gets 1001. The same holds for a base that an audit found missing.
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

// unchangedSince returns the time at which g stopped changing for good, in Unix milliseconds, or 0.
func unchangedSince(g *catalog.Group) int64 {
	if g.Last.Ended == 0 && g.Stage() == stage.Deleting {
		return time.Unix(g.Until, 0).UnixMilli() // It lost its name below upgrade level 9.
	}
	return g.Last.Ended
}

// noteNamings records when restored keyspaces exchange their temporary names for their real ones.
func (pk *packer) noteNamings(was, view *catalog.View) {
	pk.namingMu.Lock()
	defer pk.namingMu.Unlock()
	for g := range view.ChangedSince(was) {
		old, _ := was.FindGroup(g.ID)
		if g.Deleted {
			delete(pk.namingTimes, g.ID)
		} else if old.Stage().IsSetAside() && g.Stage() == stage.Live && pk.Host.Serving() {
			pk.namingTimes[g.ID] = time.Now().UnixMilli()
		}
	}
}

// namedAt returns when this node saw a restored keyspace get its name, or 0.
func (pk *packer) namedAt(g flotilla.GroupID) int64 {
	pk.namingMu.Lock()
	defer pk.namingMu.Unlock()
	return pk.namingTimes[g]
}
