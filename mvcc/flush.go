package mvcc

import (
	"fmt"
	"os"
	"path/filepath"

	"flotilla"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
	"flotilla/mvcc/internal/tree"
)

// flushTask names a flush in the report of a panic.
const flushTask = "the flush"

// Flush makes all applied changes durable in the file. Tick flushes automatically, so only tests
// and tools need to call it.
func (m *Machine) Flush() error {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	return m.flush()
}

// flush writes the changes in memory to the file while Apply goes on.
//
// A view is an immutable state of the keyspace. Its data has three parts: the last commit of the
// file (Stored), and above it two layers of changes in memory, Sealed and Recent. Apply adds only
// to Recent. The view's head has the small state that is always in memory, such as the applied
// index. A flush has three steps:
//  1. It makes the recent layer the sealed one, so that Apply adds to a new layer. It keeps the
//     matching head in m.sealed.
//  2. It commits the sealed layer to the file, with that head in the file's header. m.stored is the
//     head of the last commit.
//  3. It drops the sealed layer from the view, and sets m.sealed to nil.
//
// A snapshot needs a commit of exactly one earlier view, which is called frozen. It asks for that
// with a freezeRequest in m.pendingFreeze, whose field at is the frozen view. The flush then seals
// only the changes up to that view, and commits the rest in a second pass.
//
// The comment on Machine has the invariants that flush keeps. The caller of flush, and of all
// functions below that write the file, holds m.fileMu. The calls of crashpoint.Here mark places at
// which tests crash the process.
func (m *Machine) flush() error { return m.guardPanic(flushTask, m.flushLayers) }

// flushLayers repeats flushNext until a commit has covered all changes.
func (m *Machine) flushLayers() error {
	for {
		if all, err := m.flushNext(); all || err != nil {
			return err
		}
	}
}

// flushNext makes one commit, and reports whether that has covered all changes. Normally it commits
// the current view, so flushedAll is true. If a freezeRequest waits, it commits that request's
// frozen view instead, and flushedAll is false.
func (m *Machine) flushNext() (flushedAll bool, err error) {
	if m.sealed != nil { // an earlier flush has sealed a layer, and failed to commit it
		if err := m.commitSealed(); err != nil {
			return false, err
		}
	}
	if !m.unflushed() && m.pendingFreeze.Load() == nil {
		return true, m.failure()
	}

	freeze, err := m.sealRecent()
	if err == nil {
		err = m.commitSealed()
	}

	if freeze == nil {
		return true, err
	}
	freeze.err = err
	if err == nil {
		// The file's last commit is the frozen view. Hand it to the snapshot.
		freeze.state, freeze.err = m.beginStored()
	}
	return false, freeze.err
}

// sealRecent seals the changes that the next commit is to write. Normally those are the whole
// recent layer. If a freezeRequest waits, they are only the changes up to its frozen view, and
// sealRecent takes that request and returns it.
func (m *Machine) sealRecent() (freeze *freezeRequest, err error) {
	// The changes that came after a frozen view must stay in the recent layer. They are copied to a
	// new layer, afterFreeze, which replaces it. They can be many, so most are copied here, before
	// updateView makes Apply wait. copied is the recent layer as it was at this point.
	//
	// For example, the view was frozen at index 100, and Apply is now at 150. The changes of 101 to
	// 150 are copied here. If Apply reaches 152 before updateView stops it, AddSince below adds
	// only those of 151 and 152.
	var copied, afterFreeze tree.Layer
	earlyFreeze := m.pendingFreeze.Load()
	if earlyFreeze != nil {
		copied = m.view.Load().data.Recent
		afterFreeze = copied.Since(earlyFreeze.at.data.Recent)
	}

	// Seal the recent layer of target, the view that is to be committed.
	err = m.updateView(func(v *view) {
		target := *v
		freeze = m.pendingFreeze.Swap(nil)
		if freeze != nil {
			// Drop the request's reference to its view, so that the view's sealed layer, which is
			// in the file by now, can be freed.
			target, freeze.at = *freeze.at, nil
		}
		// If no request was waiting above, nothing was copied there, so all changes after target
		// are left to copy. If target is the current view, there are none, and the new recent layer
		// is empty.
		if earlyFreeze == nil {
			copied = target.data.Recent
		}
		m.sealed = new(target.head)
		v.data.Sealed = target.data.Recent
		v.data.Recent = v.data.Recent.AddSince(copied, afterFreeze)
	})
	return freeze, err
}

// unflushed reports whether a flush has anything to write.
func (m *Machine) unflushed() bool {
	v := m.view.Load()
	return v.applied != m.stored.applied || v.dirty() > 0 || m.needsOwner()
}

// needsOwner reports whether the next flush must write the file's owner, which is the cluster and
// the group, into its header.
//
// The owner is written only after Attach has confirmed that the replica's log continues the file.
// Until then the file may be another keyspace's, put here by mistake. If it got this owner, it
// would be refused when it is put back where it belongs.
func (m *Machine) needsOwner() bool {
	// Attach sets announceRead, so a value that is not nil shows that Attach was called.
	return m.view.Load().owner != m.stored.owner && m.announceRead.Load() != nil
}

// commitSealed commits the view's sealed layer to the file, and then drops it from the view.
func (m *Machine) commitSealed() error {
	defer m.busyWith(choreFlush)()
	return m.withFile(func(d *draft) error {
		garbage := d.data.Stored.Garbage()
		if err := m.commit(d.data.Stored, d.data.Sealed, *m.sealed, d.sweep); err != nil {
			return err
		}
		crashpoint.Here(crashpoint.FlushCommitted)
		// The rest is bookkeeping for the background work. No flush is planned any more. The sweep,
		// which removes compacted history from the file, gets more work in proportion to the flush.
		// And the garbage that this flush has left in the file helps to size later flushes.
		m.sealed, m.plan.flush = nil, unplanned
		m.addSweepWork(d.data.Sealed.Bytes)
		err := m.updateView(func(v *view) { v.data.Sealed = tree.Layer{} })
		m.learnFromFlush(d.data.Sealed.Bytes, m.view.Load().data.Stored.Garbage()-garbage)
		return err
	})
}

// withFile calls f with the current state, as read does. It treats an error of f as an error of the
// file: if it shows damage, the machine stops.
func (m *Machine) withFile(f func(*draft) error) error {
	defer m.fileAdvanced()
	return m.read(func(d *draft) error { return m.handleFileError(d.data.Stored.File, f(d)) })
}

// fileAdvanced signals to the engine that the work on the file makes progress, so that a long flush
// does not count as stuck.
func (m *Machine) fileAdvanced() {
	m.progress.Add(1)
	m.fileSteps.Add(1)
}

// updateView publishes a changed copy of the view.
func (m *Machine) updateView(change func(*view)) error {
	m.writeMu.Lock()
	defer m.writeMu.Unlock()
	v := *m.view.Load()
	change(&v)
	return m.publish(&v)
}

// commit merges layer into base, a version of the file's tree, and makes the result durable. It
// writes h and s into the file's header. s says how far compacted history has been removed from
// the file.
//
// commit then publishes a view whose Stored is the new version. If base has no file, commit creates
// the machine's first one.
func (m *Machine) commit(base tree.Version, layer tree.Layer, h head, s sweep) (err error) {
	isFirstFile := base.File == nil
	if isFirstFile {
		base, err = m.create()
		if err != nil {
			return err
		}
		defer m.discard(base.File)
	}

	changes, sizeBefore := layer.Changes(), base.FileBytes()
	next, err := m.store.merge(base, changes, layer.Bytes)
	if err != nil {
		m.dropRewrite() // a rewrite, a copy to a new file, may hold the missing disk space
		return err
	}

	crashpoint.Here(crashpoint.FlushMerged)
	update := func(v *view) { v.data.Stored, v.sweep = next, s }
	if isFirstFile {
		return m.install(next, h, s, update)
	}
	if err := m.commitWithMetadata(next, h, s); err != nil {
		return err
	}
	m.stored = h
	// If a rewrite is under way, its new file needs these changes too.
	m.mirror(changes, next.FileBytes()-sizeBefore)
	err = m.updateView(update)
	next.File.ForgetReplaced()
	return err
}

// commitWithMetadata makes v durable, with h and s in its header. Once a keyspace has had users or
// roles, its Auth revision is not 0. CommitNewer then marks its file so that version 0.2
// refuses it.
func (m *Machine) commitWithMetadata(v tree.Version, h head, s sweep) error {
	h.writer = m.store.writer
	if h.Auth.Revision != 0 {
		return v.CommitNewer(appendMetadata(nil, h, s))
	}
	return v.Commit(appendMetadata(nil, h, s))
}

// create makes a new, empty file, which install can later put in the place of the machine's file.
// The caller must call discard for it, even after install.
func (m *Machine) create() (tree.Version, error) {
	if s := m.store; !s.dirMade.Load() {
		if err := fileutil.MkdirAll(s.dir); err != nil {
			return tree.Version{}, err
		}
		if err := s.syncDir(filepath.Dir(s.dir)); err != nil {
			return tree.Version{}, err
		}
		s.dirMade.Store(true)
	}

	v, err := m.store.pool.Create(m.newPath())
	if err != nil {
		m.store.dirMade.Store(false) // somebody may have removed the directory
		return v, err
	}
	v.File.BeginRead = m.beginRead
	v.File.Advanced = m.fileAdvanced
	return v, nil
}

// discard releases a file from create, and removes it unless it was installed.
func (m *Machine) discard(f *tree.File) {
	if m.view.Load().data.Stored.File != f {
		f.Retire()
		_ = os.Remove(m.newPath()) // if this fails, the next create or start removes it
	}
	f.Release()
}

// install commits next, a version in a new file, and renames that file to the machine's path. It
// then publishes the view as changed by update. The commit comes first, so after a crash the path
// has the old file or the new one, and either is complete.
func (m *Machine) install(next tree.Version, h head, s sweep, update func(*view)) error {
	if err := m.commitWithMetadata(next, h, s); err != nil {
		return err
	}
	crashpoint.Here(crashpoint.RewriteCommitted)
	if err := m.rename(next.File, update); err != nil {
		return err
	}

	m.stored = h
	crashpoint.Here(crashpoint.RewriteRenamed)
	if err := m.store.syncDir(m.store.dir); err != nil {
		// The rename is not durable, so a crash may bring either file back. No later commit could
		// be relied on, so stop the machine.
		failed := m.store.hidePath(fmt.Errorf("sync %s: %v", m.store.dir, err), flotilla.ErrReopen)
		m.stopForFile(next.File, &flotilla.Error{
			Code:  flotilla.CodeQuarantined,
			Group: m.group,
			Cause: failed,
		})
		return m.failure()
	}
	return nil
}

// rename moves f to the machine's path and publishes the updated view. It does both under m.mu, so
// that no reader opens the path with the view of another file.
func (m *Machine) rename(f *tree.File, update func(*view)) error {
	m.writeMu.Lock()
	defer m.writeMu.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err != nil {
		return m.err
	}
	if err := f.Rename(m.path()); err != nil {
		return err
	}
	v := *m.view.Load()
	update(&v)
	m.swapLocked(&v)
	return nil
}
