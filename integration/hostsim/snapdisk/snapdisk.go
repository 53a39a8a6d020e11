// Package snapdisk holds the snapshots of a simulated node. It runs the real snapshotstream.Store
// on an in-memory disk that loses power, fills up and corrupts files on demand. It implements
// multiraft.SnapshotStore, never blocks and is deterministic.
//
//	d := snapdisk.New()
//	err := d.Open(full)                 // the node starts
//	d.CutAfter(17)                      // 17 more changes succeed, then all fail
//	d.Crash(snapshottest.Torn(rng))     // decides what the next Open finds
package snapdisk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

// Disk is one node's snapshot directory. The embedded Shelf adapts the product's store to
// multiraft.SnapshotStore.
//
// Written, if set, is called during Save, as soon as the machine has written its whole state. From
// then on a restarted node may find that snapshot, even if Save goes on to fail.
type Disk struct {
	*snapshotstream.Shelf // nil unless the disk is open

	disk    *snapshottest.Disk
	store   *snapshotstream.Store
	Written func(g wire.GroupID, s wire.Snapshot, state []byte)
}

// New returns an empty Disk.
func New() *Disk { return &Disk{disk: snapshottest.NewDisk()} }

// Open opens the store, as a starting process does. full reports whether the disk is full. Open
// fails if the power is cut.
func (d *Disk) Open(full func() bool) (err error) {
	d.store, err = snapshotstream.Open(snapshotstream.Config{
		Dir: "/", Files: d.disk, ReserveBytes: 1, ChunkSize: snapshotstream.MinChunk,
		Free: func(dir string) (int64, error) {
			if full() {
				return 0, nil
			}
			return d.disk.Free(dir)
		},
	})
	if err == nil {
		d.Shelf = snapshotstream.NewShelf(d.store, snapshotstream.ShelfConfig{})
	}
	return err
}

// Crash ends the process. survives decides which unsynced changes remain.
func (d *Disk) Crash(survives snapshottest.Survival) {
	d.disk = d.disk.Restart(survives)
	d.store = nil
	d.Shelf = nil
}

// Image returns an independent copy of d, which must not be open.
func (d *Disk) Image() *Disk {
	// Each call of Kill returns an independent copy of the files: one for d, and one for the image.
	was := d.disk
	d.disk = was.Kill()
	return &Disk{disk: was.Kill()}
}

// CutAfter lets n more changes to the disk succeed, and then cuts the power, so that all fail.
func (d *Disk) CutAfter(n int) { d.disk.CutAfter(n) }

// PowerIsCut reports whether the power is cut.
func (d *Disk) PowerIsCut() bool { return d.disk.Cut() }

// Store returns the open store.
func (d *Disk) Store() *snapshotstream.Store { return d.store }

// Recovered returns how many snapshots Open has found fully received but still under a temporary
// name, and has published by giving them their final name.
func (d *Disk) Recovered() (published int) {
	for _, s := range d.store.Recovered() {
		if s.Kind == snapshotstream.StepAdopt {
			published++
		}
	}
	return published
}

// Corrupt damages the files of the n newest snapshots of group g. For each file it flips a bit,
// cuts the end off, or removes the file. draw makes the random choices: it returns a number from 0
// to one less than its argument.
func (d *Disk) Corrupt(g wire.GroupID, n int, draw func(n int) int) error {
	list := d.store.List(g)
	for _, h := range list[:min(n, len(list))] {
		file := fmt.Sprintf("/snap/%d/%020d-%020d.snap", g, h.Index, h.Term)
		size := d.disk.Size(file)
		if size <= 0 {
			continue // an earlier call has removed it
		}

		var err error
		switch draw(4) {
		case 0:
			err = d.disk.Truncate(file, draw(size))
		case 1:
			err = errors.Join(d.disk.Remove(file), d.disk.SyncDir(path.Dir(file)))
		default:
			err = d.disk.Flip(file, draw(8*size))
		}
		if err != nil && !d.PowerIsCut() {
			return err
		}
	}
	return nil
}

// Indexes returns the indexes of the snapshots of g, the newest first.
func (d *Disk) Indexes(g wire.GroupID) (list []wire.Index) {
	for _, h := range d.store.List(g) {
		list = append(list, h.Index)
	}
	return list
}

// Save stores a snapshot of group g, whose state the function write produces. It is Shelf.Save with
// the call of d.Written added.
func (d *Disk) Save(g wire.GroupID, s wire.Snapshot, write func(io.Writer) error) error {
	var state bytes.Buffer
	err := d.Shelf.Save(g, s, func(w io.Writer) error {
		err := write(io.MultiWriter(w, &state))
		if err == nil && d.Written != nil {
			d.Written(g, s, state.Bytes())
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("save snapshot %d of group %d: %w", s.Index, g, err)
	}
	return nil
}

// Staged returns the files of pending imports. An import is a snapshot from outside the cluster. It
// is first staged in a temporary file, and later either adopted as a group's snapshot or discarded.
func (d *Disk) Staged() []string {
	return slices.DeleteFunc(d.disk.Paths(), func(file string) bool {
		return !strings.HasSuffix(file, ".import")
	})
}

// Groups returns the groups that have a snapshot, sorted by id.
func (d *Disk) Groups() []wire.GroupID { return d.store.Groups() }
