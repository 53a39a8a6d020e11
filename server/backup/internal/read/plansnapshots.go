package read

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/internal/admin/saved"
	"flotilla/internal/format/level"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
	"flotilla/snapshotstream"
)

// A restore reads the snapshots of its plan long after it chose them, and the retention of a
// running cluster may remove one meanwhile. So the plan holds the small ones in memory, which also
// saves downloading them again. A larger one is replaced by the later snapshot of its group.

// maxHeldBytes bounds the size of the snapshots that a plan holds.
const maxHeldBytes = 64 << 20

// ErrUpgradedMeanwhile says that the snapshot that replaces a planned one needs a newer program
// than the plan's catalog requires. The restore may have written that catalog already, so only a
// new plan can raise its version.
var ErrUpgradedMeanwhile = errors.New("the cluster was upgraded while its backup was read: run the command again")

// checkSnapshot reads a snapshot to its end, and holds it if it is intact and there is room. It
// raises the machine version of the plan's catalog to the snapshot's.
func (p *Plan) checkSnapshot(ctx context.Context, snapshot contents.Piece) error {
	if snapshot.Unusable != nil {
		return snapshot.Unusable
	}
	opened := p.Account.Reader.OpenPiece(ctx, snapshot)
	var machine uint32
	check := func(e records.Extent, content io.Reader) error {
		// A header that cannot be decoded is reported when the snapshot is used.
		if d, err := snapshotstream.NewDecoder(content); err == nil {
			machine = d.Header().MachineVersion
		}
		return contents.Discard(e, content)
	}
	if err := p.Account.Reader.ReadOpened(ctx, snapshot, opened, check); err != nil {
		return p.Account.Reader.Classify(ctx, snapshot, err)
	}
	// The snapshot may be from after an upgrade that the plan's catalog does not know.
	p.Catalog.View = p.Catalog.View.WithMachine(level.Machine{Required: machine, Usable: machine})
	if p.heldBytes+len(opened.Stored) <= maxHeldBytes {
		p.Held[snapshot.ID()] = opened
		p.heldBytes += len(opened.Stored)
	}
	return nil
}

// describeSnapshot fills in g for the group that is restored from a snapshot.
func (p *Plan) describeSnapshot(ctx context.Context, g *saved.Group, snapshot contents.Piece) error {
	g.Open = func(ctx context.Context) (saved.State, error) { return p.OpenSnapshot(ctx, snapshot) }
	state, err := p.OpenSnapshot(ctx, snapshot)
	g.Position = state.Position
	g.Lacks = "writes after " + contents.FormatTime(snapshot.Last)
	return err
}

// OpenSnapshot returns the state in a snapshot. The retention of a running cluster may have removed
// it since the plan, in favor of a later one. That one then serves for the latest state.
func (p *Plan) OpenSnapshot(ctx context.Context, snapshot contents.Piece) (saved.State, error) {
	state, err := p.readSnapshot(ctx, snapshot)
	if !errors.Is(err, bucket.ErrMissing) || !p.moment.Time.IsZero() {
		return state, err
	}
	newest, _, listErr := p.Account.Reader.NewestSnapshot(ctx, snapshot.Group)
	if listErr != nil || contents.CompareExtents(newest.Extent, snapshot.Extent) <= 0 {
		return state, err
	}
	return p.OpenSnapshot(ctx, newest)
}

// readSnapshot returns the state in exactly this snapshot. It refuses a state that the programs
// which the plan's catalog admits could misread.
func (p *Plan) readSnapshot(ctx context.Context, snapshot contents.Piece) (state saved.State, _ error) {
	opened, isHeld := p.Held[snapshot.ID()]
	if !isHeld {
		opened = p.Account.Reader.OpenPiece(ctx, snapshot)
	}
	read := func(use func(*snapshotstream.Decoder) error) error {
		err := p.Account.Reader.ReadOpened(ctx, snapshot, opened, func(_ records.Extent, content io.Reader) error {
			d, err := snapshotstream.NewDecoder(content)
			if err != nil {
				return err
			}
			return use(d)
		})
		if err == nil || err == contents.ErrStopReading {
			return nil
		}
		return p.Account.Reader.Classify(ctx, snapshot, err)
	}
	state.Write = func(w io.Writer) error {
		return read(func(d *snapshotstream.Decoder) error {
			_, err := io.Copy(w, d)
			return err
		})
	}
	// Read the position from the header, because the index in the object's name may be an earlier
	// one.
	var machine uint32
	err := read(func(d *snapshotstream.Decoder) error {
		state.Position = saved.Position{Index: d.Header().Index, Term: d.Header().Term, Committed: d.Header().Index}
		machine = d.Header().MachineVersion
		return contents.ErrStopReading
	})
	if err == nil && machine > p.Catalog.Machine().Required {
		err = fmt.Errorf("group %d now has the machine version %d: %w", snapshot.Group, machine, ErrUpgradedMeanwhile)
	}
	return state, err
}
