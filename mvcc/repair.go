package mvcc

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"flotilla"
	"flotilla/internal/admin/repairapi"
	records "flotilla/internal/format/record"
	"flotilla/internal/util/guard"
)

// fragmentCodec encodes the queries and replies with which nodes exchange parts of their files.
var fragmentCodec = records.Codec{SkipUnknown: true}

// Mender returns the file repairer of this Store. The node uses it to repair its own files, and to
// help its peers with theirs.
func (s *Store) Mender() repairapi.FileRepairer { return storeRepairer{s} }

// storeRepairer repairs the keyspace files of a running node, and helps its peers repair theirs.
//
// When a keyspace's file is found damaged, it is set aside by renaming it (damage.go), and the
// group's machine starts again empty. The file is a B+tree, and most of its tree nodes are usually
// intact. The node has two ways to get the state back:
//
//   - Patch restores the damaged tree nodes in place, and puts the file back into use.
//   - Stitch rebuilds the state into a new file, taking each range of keys (a fragment) from
//     whichever file has it intact.
//
// Both get the missing data from donors, which are the group's other files on this node and those
// of its peers. Testify is the peer's side of both: it serves fragments to the requester, the node
// that repairs.
//
// A file has two headers, each of which describes one commit, that is, one state of the file. So a
// repair can choose among up to two commits per file. The one that it repairs is called its base.
type storeRepairer struct{ *Store }

// openFiles opens the current file of g and those that were set aside as damaged, and lists their
// commits, the latest first. mode is os.O_RDONLY or os.O_RDWR.
//
// since is the log index at which this replica joined the group. A commit in a set-aside file is
// left out if it is from before that index. It then stems from an earlier replica on this node,
// whose state may have diverged from the majority's.
func (s storeRepairer) openFiles(g flotilla.GroupID, since flotilla.Index, mode int) *salvageSet {
	s.createMu.Lock()
	own, path := fileOwner{s.cluster, g}, s.path(g)
	s.createMu.Unlock()
	files := openSalvageSet(own, mode, path, path+damagedAgainSuffix, path+damagedSuffix)
	files.all = slices.DeleteFunc(files.all, func(commit *salvagedCommit) bool {
		return commit.path != path && commit.applied < int64(since)
	})
	return files
}

// Testify implements repairapi.FileRepairer: it serves the fragments that a peer asks for in the
// encoded fragmentQuery. It reads the files directly and not through the machine, so damage that it
// meets does not take this replica out of service.
func (s storeRepairer) Testify(g flotilla.GroupID, since flotilla.Index, encoded []byte) ([]byte, error) {
	// If the operator has told this node not to open the keyspace (--leave-closed), its files must
	// not even be read.
	if s.options.Guard.LeftClosed(g) {
		return nil, &flotilla.Error{
			Code:  flotilla.CodeQuarantined,
			Group: g,
			Cause: guard.ErrLeftClosed,
		}
	}

	var q fragmentQuery
	err := fragmentCodec.Unmarshal(encoded, &q)
	requester, _, malformed := readMetadata(q.Metadata)
	err = cmp.Or(err, malformed)
	if err != nil {
		return nil, &flotilla.Error{Code: flotilla.CodeBadRequest, Group: g, Cause: err}
	}

	// If the file is behind the requester's state, flush the recent changes to it, so that it has
	// all the records that the requester needs. Do not wait for the lock. A rebuild on this node
	// may be holding it while it queries the requester, and then each node would wait for
	// the other.
	if m := s.Lookup(g); m != nil && m.fileMu.TryLock() {
		if m.stored.applied < requester.applied {
			_ = m.flush() // if it fails, the file still has the older records
		}
		m.fileMu.Unlock()
	}
	files := s.openFiles(g, since, os.O_RDONLY)
	defer files.close()
	return fragmentCodec.Marshal(&fragmentReply{files.serve(q)}), nil
}

// fragmentReply is the answer to a fragmentQuery, as it travels between nodes.
type fragmentReply struct{ Fragments []fragment }

// peerDonor returns a donor that sends its queries to a peer with ask. If the call fails or the
// reply is malformed, the donor returns no fragments.
func peerDonor(ask func([]byte) ([]byte, error)) donor {
	return func(q fragmentQuery) []fragment {
		var decoded fragmentReply
		reply, err := ask(fragmentCodec.Marshal(&q))
		if err != nil || fragmentCodec.Unmarshal(reply, &decoded) != nil {
			return nil
		}
		return decoded.Fragments
	}
}

// tryCommits calls repair for each commit in the group's files, the latest first, until one call
// succeeds. The repairer that it passes has that commit as its base, and all other commits and the
// peers as its donors.
//
// It tries only commits from which the replica could continue. job.Least is the lowest Raft index
// after which the log still has all entries. If the log begins at 101, a commit at 100 will do, but
// one at 99 would leave a gap. The commit must also be ahead of the current machine.
func (s storeRepairer) tryCommits(job repairapi.Job, mode int, repair func(*Machine, *repairer) error) error {
	machine := s.Lookup(job.Group)
	if machine == nil {
		return repairapi.ErrNoUsableFile
	}

	files := s.openFiles(job.Group, job.Since, mode)
	defer files.close()
	failures := files.err
	for _, base := range files.all {
		if at := flotilla.Index(base.applied); at < job.Least || at <= machine.Applied() {
			break
		}
		r := &repairer{base: base, donors: []donor{files.without(base).serve}, wait: job.Wait}
		for _, ask := range job.Peers {
			ahead := &aheadDonor{peer: peerDonor(ask)}
			r.donors = append(r.donors, ahead.serve)
		}

		if err := repair(machine, r); err == nil {
			return nil
		} else if err != repairapi.ErrNoUsableFile {
			failures = errors.Join(failures, fmt.Errorf("%s at entry %d: %w", base.path, base.applied, err))
		}
	}
	return cmp.Or(failures, repairapi.ErrNoUsableFile)
}

// Patch implements repairapi.FileRepairer. It repairs the damaged tree nodes of a file in place,
// and puts the file back into use.
func (s storeRepairer) Patch(job repairapi.Job) error {
	return s.tryCommits(job, os.O_RDWR, func(machine *Machine, r *repairer) error {
		// A file is always opened at the newer of its two commits, so only that one is worth
		// patching. Patching also finds damage only by checksums. So it cannot help a file that is
		// wrong although all its checksums are correct (isIncoherent).
		if !r.base.newerInFile || s.isIncoherent(job.Group) {
			return repairapi.ErrNoUsableFile
		}
		repaired, left, err := r.patch(s.pool.Sync)
		if err != nil {
			return err
		} else if left > 0 {
			return errors.Join(fmt.Errorf("%d tree nodes are repaired, and %d are not", repaired, left), r.base.ReadErr)
		}

		if err := s.repairHeaders(r.base); err != nil {
			return err
		}
		if err := machine.replaceFile(r.base.path); err != nil {
			return err
		}
		s.options.Logger.Info("a keyspace's file is intact, and is used again",
			"group", job.Group, "file", r.base.path, "mended", repaired)
		return nil
	})
}

// repairHeaders makes sure that the headers of a patched file are intact, on the disk as well as in
// the page cache, and that the file opens at the patched commit.
func (s storeRepairer) repairHeaders(base *salvagedCommit) error {
	if _, err := s.pool.RepairHeaders(base.path); err != nil {
		return err
	}
	v, metadata, err := s.pool.Load(base.path)
	if err != nil || !bytes.Equal(metadata, base.Metadata) {
		return cmp.Or(err, errors.New("it opens at another commit"))
	}
	return v.File.RefreshHeaders()
}

// replaceFile stops m, and moves the file at path to the machine's path. The machine's error is
// ErrReopen, which makes the node open a new machine from that file.
func (m *Machine) replaceFile(path string) error {
	// The lock excludes Close. Otherwise the file could be moved into place just after the replica
	// was removed from this node.
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	m.dropRewrite()
	m.mu.Lock()
	closed := m.err == ErrClosed
	if !closed {
		m.failLocked(&flotilla.Error{
			Code:  flotilla.CodeQuarantined,
			Group: m.group,
			Cause: flotilla.ErrReopen,
		})
	}

	m.mu.Unlock()
	if closed {
		return ErrClosed
	}
	if err := os.Rename(path, m.path()); err != nil {
		return err
	}

	// Mark the file as suspect, which makes Machine.load sync the directory before it uses the
	// file. That makes the rename durable. The mark also replaces the error that was recorded for
	// the earlier file.
	m.store.setSuspect(m.group, errors.New("it was repaired"))
	return nil
}

// Stitch implements repairapi.FileRepairer: it rebuilds the state from the intact fragments of all
// files, and restores the machine from that state. It first makes a dry run that writes nothing.
// The node repeats failed attempts, and each would otherwise write most of a file in vain.
func (s storeRepairer) Stitch(job repairapi.Job) error {
	return s.tryCommits(job, os.O_RDONLY, func(machine *Machine, r *repairer) error {
		// The new file needs as much space as the live tree nodes of the old one (Live). While it
		// is built, a restore also keeps a temporary copy of the key index. The index takes about
		// Live minus the size of the keyspace's data.
		indexBytes := max(r.base.Live-r.base.size(), 0)
		if err := s.checkFreeSpace(r.base.Live + indexBytes); err != nil {
			return err
		}
		if err := r.writeComplete(io.Discard); err != nil {
			return err
		}

		err := s.restoreRebuilt(job.Group, machine, r)
		if err == nil {
			s.options.Logger.Info("a keyspace's file is rebuilt from the intact pieces of its replicas",
				"group", job.Group, "index", r.base.applied)
		}
		return err
	})
}

// restoreRebuilt streams the state that r rebuilds into machine, as if it were a snapshot.
func (s storeRepairer) restoreRebuilt(g flotilla.GroupID, machine *Machine, r *repairer) error {
	pipeReader, pipeWriter := io.Pipe()
	defer pipeReader.Close() // in case Restore panics
	written := make(chan struct{})
	go func() {
		defer close(written)
		pipeWriter.CloseWithError(s.options.Guard.Do(g, "repairing the file", func() error {
			return r.writeComplete(pipeWriter)
		}))
	}()
	err := machine.Restore(flotilla.Index(r.base.applied), pipeReader)
	// Unblock the writer, in case Restore has stopped reading, and wait for it.
	pipeReader.CloseWithError(err)
	<-written
	return err
}

// isIncoherent reports whether the file of g was set aside for damage that no checksum shows, such
// as a missing record. Patching tree nodes cannot repair such a file.
func (s *Store) isIncoherent(g flotilla.GroupID) bool {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	return s.incoherent[g]
}
