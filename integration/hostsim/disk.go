package hostsim

import (
	"errors"

	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/wire"
)

// errIO is the error of a failing disk.
var errIO = errors.New("input/output error")

// disk is a host's log store: an in-memory store with atomic commits and injected faults. A
// successful commit is durable. Each commit also goes through the real journal, which must agree
// with the store after a crash.
type disk struct {
	*logstoretest.Memory
	h *host
	// full makes the disk refuse commits that add entries to a data group, except for the entry
	// that closes the group. If noReserve is set too, all commits and the catalog's transactions
	// are refused.
	full, noReserve bool
	// failing says that a commit failure was injected into this process.
	failing bool
	// commits counts the commits that are known to be durable, as logstore.Store.Commits does.
	commits uint64
	// starts is the encoded starts.Record, as it was last saved.
	starts []byte
	// journal is nil before the first commit of a process.
	journal *journalled
	// outcome says whether the commit that is made to fail reaches the disk anyway.
	outcome logstoretest.Fate
}

func newDisk(h *host, m *logstoretest.Memory) *disk { return &disk{Memory: m, h: h} }

// crash returns the disk as the next process finds it.
func (d *disk) crash() *disk {
	if d.journal != nil {
		d.h.s.failIf("journal", d.journal.powerCut())
	}
	return &disk{Memory: d.Crash(), h: d.h, commits: d.commits, starts: d.starts}
}

// Commit implements multiraft.LogStore.
func (d *disk) Commit(batch []wire.LogUpdate) error {
	if d.full {
		for i := range batch {
			u := &batch[i]
			if d.noReserve || len(u.Entries) > 0 && u.Group != wire.MetadataGroup && !u.Closing {
				return wire.ErrNoSpace
			}
		}
	}

	// Check log matching before the write, because a later update in the batch may replace the
	// entry that an earlier update follows.
	for i := range batch {
		if u := &batch[i]; len(u.Entries) > 0 {
			d.h.s.failIf("logs", d.h.s.checks.logs.Stored(d.h.id, u.Group, d.termBefore(batch[:i], u), u.Entries))
		}
	}
	if err := d.write(batch); err != nil {
		return err
	}
	d.commits++
	d.h.s.stored(d.h, batch)
	return nil
}

// FailNext is as in logstoretest.Memory, and fails the journal's sync too.
func (d *disk) FailNext(err error, outcome logstoretest.Fate) {
	d.outcome = outcome
	d.Memory.FailNext(err, outcome)
}

// write commits batch to the store and the journal.
func (d *disk) write(batch []wire.LogUpdate) (err error) {
	if d.journal == nil {
		d.journal, err = newJournalled(d.h.s.plan.Seed, d.commits)
		if err != nil {
			return err
		}
	}
	d.journal.file.Full = d.full
	err = d.Memory.Commit(batch)
	switch {
	case err == nil:
		d.h.s.failIf("journal", d.journal.commit(batch))
	case errors.Is(err, errIO):
		d.journal.interrupt(d.journal.encode(batch), d.outcome == logstoretest.Kept)
	}
	return err
}

// termBefore returns the term of the entry that u's entries follow, after the earlier updates of
// its batch.
func (d *disk) termBefore(earlier []wire.LogUpdate, u *wire.LogUpdate) wire.Term {
	at := u.Entries[0].Index - 1
	if u.ResetTo != 0 && u.ResetTo == at {
		return u.ResetTerm
	}
	// Look for the entry in the earlier updates of the same group, the latest first, and only then
	// on the disk. An update with ResetTo restarts the log after a snapshot at that index.
	for i := len(earlier) - 1; i >= 0; i-- {
		e := earlier[i].Entries
		switch {
		case earlier[i].Group != u.Group:
		case len(e) > 0 && e[0].Index <= at && at <= e[len(e)-1].Index:
			return e[at-e[0].Index].Term
		case earlier[i].ResetTo != 0 && earlier[i].ResetTo == at:
			return earlier[i].ResetTerm
		}
	}
	term, _ := d.Term(u.Group, at) // 0 before the first entry
	return term
}

// stored reports to the checkers what a commit has put on a disk.
func (s *Sim) stored(h *host, batch []wire.LogUpdate) {
	s.stats.Commits++
	for i := range batch {
		u := &batch[i]
		s.trace.words(
			uint64(h.id)<<32|uint64(u.Group),
			uint64(u.HardState.Term),
			uint64(u.HardState.Vote),
			uint64(u.HardState.Commit),
			uint64(len(u.Entries)),
		)
		// A sabotaged disk has not really synced, so the checkers must not be told that it has.
		if h.fakesSyncs() {
			continue
		}

		state, found := h.disk.State(u.Group)
		if found && !h.forked(u.Group) {
			s.failIf("snapshots", s.checks.snapshots.CheckStoredMembership(
				h.id, u.Group, state.Membership.Index, state.First,
			))
		}
		s.checks.durability.Synced(h.id, u.Group, state.HardState, state.Last)
	}
}
