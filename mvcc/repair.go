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
	records "flotilla/internal/format/record"
	"flotilla/internal/replica/guard"
	"flotilla/internal/replica/repairapi"
)

// fragmentCodec encodes queries and fragments.
var fragmentCodec = records.Codec{SkipUnknown: true}

// Mender returns the file repairer of this Store. The node uses it to repair its own files, and to
// help its peers with theirs.
func (s *Store) Mender() repairapi.FileRepairer { return storeRepairer{s} }

type storeRepairer struct{ *Store }

// openFiles opens the files of g, without those that an earlier replica has left: its state may
// have been outvoted.
func (s storeRepairer) openFiles(g flotilla.GroupID, since flotilla.Index, mode int) *salvageSet {
	s.createMu.Lock()
	own, path := fileOwner{s.cluster, g}, s.path(g)
	s.createMu.Unlock()
	h := openSalvageSet(own, mode, path, path+damagedAgainSuffix, path+damagedSuffix)
	h.all = slices.DeleteFunc(h.all, func(r *salvagedCommit) bool {
		return r.path != path && r.applied < int64(since)
	})
	return h
}

// Testify implements repairapi.FileRepairer. It reads the files and not the machine, so damage that
// it meets takes no replica out of service.
func (s storeRepairer) Testify(g flotilla.GroupID, since flotilla.Index, encoded []byte) ([]byte, error) {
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

	// A Stitch here holds the lock while it queries the requesting peer, so waiting for it would
	// block both.
	if m := s.Lookup(g); m != nil && m.fileMu.TryLock() {
		if m.stored.applied < requester.applied {
			_ = m.flush() // without it, the file still has the older records
		}
		m.fileMu.Unlock()
	}
	h := s.openFiles(g, since, os.O_RDONLY)
	defer h.close()
	return fragmentCodec.Marshal(&fragmentReply{h.serve(q)}), nil
}

type fragmentReply struct{ Fragments []fragment }

func peerDonor(ask func([]byte) ([]byte, error)) donor {
	return func(q fragmentQuery) []fragment {
		var t fragmentReply
		reply, err := ask(fragmentCodec.Marshal(&q))
		if err != nil || fragmentCodec.Unmarshal(reply, &t) != nil {
			return nil
		}
		return t.Fragments
	}
}

// tryCommits calls method for each commit from which the replica could start, until it succeeds.
func (s storeRepairer) tryCommits(job repairapi.Job, mode int, method func(*Machine, *repairer) error) error {
	machine := s.Lookup(job.Group)
	if machine == nil {
		return repairapi.ErrNoUsableFile
	}

	h := s.openFiles(job.Group, job.Since, mode)
	defer h.close()
	failures := h.err
	for _, base := range h.all {
		if at := flotilla.Index(base.applied); at < job.Least || at <= machine.Applied() {
			break
		}
		others := salvageSet{
			all: slices.DeleteFunc(slices.Clone(h.all), func(r *salvagedCommit) bool {
				return r == base
			}),
		}
		m := &repairer{base: base, donors: []donor{others.serve}, wait: job.Wait}
		for _, ask := range job.Peers {
			m.donors = append(m.donors, peerDonor(ask))
		}

		if err := method(machine, m); err == nil {
			return nil
		} else if err != repairapi.ErrNoUsableFile {
			failures = errors.Join(failures, fmt.Errorf("%s at entry %d: %w", base.path, base.applied, err))
		}
	}
	return cmp.Or(failures, repairapi.ErrNoUsableFile)
}

// Patch implements repairapi.FileRepairer.
func (s storeRepairer) Patch(job repairapi.Job) error {
	return s.tryCommits(job, os.O_RDWR, func(machine *Machine, m *repairer) error {
		if !m.base.newest || s.isIncoherent(job.Group) {
			return repairapi.ErrNoUsableFile
		}
		repaired, left, err := m.patch(s.pool.Sync)
		if err != nil {
			return err
		} else if left > 0 {
			return errors.Join(fmt.Errorf("%d tree nodes are repaired, and %d are not", repaired, left), m.base.ReadErr)
		}

		if _, err := s.pool.RepairHeaders(m.base.path); err != nil {
			return err
		}
		v, metadata, err := s.pool.Load(m.base.path)
		if err != nil || !bytes.Equal(metadata, m.base.Metadata) {
			return cmp.Or(err, errors.New("it opens at another commit"))
		} else if err := v.File.RefreshHeaders(); err != nil {
			return err
		}

		if err := machine.replaceFile(m.base.path); err != nil {
			return err
		}
		s.options.Logger.Info("a keyspace's file is intact, and is used again",
			"group", job.Group, "file", m.base.path, "mended", repaired)
		return nil
	})
}

// replaceFile stops m, and makes the file at path that of the group's next machine.
func (m *Machine) replaceFile(path string) error {
	m.fileMu.Lock() // which keeps Close out, so no file comes back after its replica has left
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
	// this replaces any suspicion of the earlier file, and has load sync the directory
	m.store.setSuspect(m.group, errors.New("it was repaired"))
	return nil
}

// Stitch implements repairapi.FileRepairer. It goes through the state once without writing, because
// a failed attempt is repeated.
func (s storeRepairer) Stitch(job repairapi.Job) error {
	return s.tryCommits(job, os.O_RDONLY, func(machine *Machine, m *repairer) error {
		index := max(m.base.Live-m.base.size(), 0) // a restore has it twice for a while
		if err := s.checkFreeSpace(m.base.Live + index); err != nil {
			return err
		}
		if err := m.writeComplete(io.Discard); err != nil {
			return err
		}

		r, w := io.Pipe()
		defer r.Close() // in case Restore panics
		written := make(chan struct{})
		go func() {
			defer close(written)
			w.CloseWithError(s.options.Guard.Do(job.Group, "repairing the file", func() error {
				return m.writeComplete(w)
			}))
		}()
		err := machine.Restore(flotilla.Index(m.base.applied), r)
		r.CloseWithError(err)
		<-written
		if err == nil {
			s.options.Logger.Info("a keyspace's file is rebuilt from the intact pieces of its replicas",
				"group", job.Group, "index", m.base.applied)
		}
		return err
	})
}

func (s *Store) isIncoherent(g flotilla.GroupID) bool {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	return s.incoherent[g]
}
