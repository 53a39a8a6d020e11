package hostsim

import (
	"errors"
	"slices"

	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/wire"
)

// errIO is the error of a failing disk.
var errIO = errors.New("input/output error")

// disk is the log store of a simulated node (a host). It is an in-memory store with atomic commits
// and injected faults. A successful commit is durable. Each start of the node is a new process, and
// gets a new disk value from crash.
//
// Each commit is also written to the real journal (package journal), on a simulated file. At a
// crash that file loses power, and what the journal then recovers must agree with the store.
//
// The disk also reports all writes to the checkers of the simulation, h.s, which verify Raft's
// invariants. Sim.failIf fails the run if a checker returns an error.
type disk struct {
	*logstoretest.Memory
	h *host
	// full makes the disk refuse commits that add entries to a group other than group 0, except for
	// the last entry of a group that is being deleted (Closing). Other commits still succeed, as
	// they do in the real store, which keeps a reserve of space for them. If noReserve is set too,
	// all commits and the catalog's transactions are refused.
	full, noReserve bool
	// failing is set once a commit failure has been injected into the current process.
	failing bool
	// commits counts the commits that are known to be durable, as logstore.Store.Commits does.
	commits uint64
	// starts is the node's record of its own starts (an encoded starts.Record), as it was
	// last saved.
	starts []byte
	// journal is the real journal on its simulated file. It is nil before the first commit of a
	// process.
	journal *journalled
	// outcome says whether the commit that FailNext makes fail reaches the disk anyway.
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
			if d.noReserve || (len(u.Entries) > 0 && u.Group != wire.MetadataGroup && !u.Closing) {
				return wire.ErrNoSpace
			}
		}
	}

	// Check Raft's log matching property: entries with the same index and term must follow the same
	// entry on all nodes. The checker needs the term of the entry before each update. Find it
	// before the write, because a later update in the batch may replace that entry.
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

// FailNext makes the next commit fail with err, in the store and in the journal. outcome says
// whether a restart finds that commit anyway.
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
		// The injected failure hits the journal too. With the outcome Kept, the batch reaches the
		// disk although the commit fails.
		d.journal.interrupt(d.journal.encode(batch), d.outcome == logstoretest.Kept)
	}
	return err
}

// termBefore returns the term of the entry just before u.Entries. earlier are the updates that
// precede u in its batch, and are not on the disk yet. An update with ResetTo restarts the log
// after a snapshot, whose last entry has the index ResetTo and the term ResetTerm.
func (d *disk) termBefore(earlier []wire.LogUpdate, u *wire.LogUpdate) wire.Term {
	at := u.Entries[0].Index - 1
	if u.ResetTo != 0 && u.ResetTo == at {
		return u.ResetTerm
	}
	// Look for the entry in the earlier updates of the same group, the latest first, and only then
	// on the disk.
	for _, update := range slices.Backward(earlier) {
		e := update.Entries
		switch {
		case update.Group != u.Group:
			// Skip the update of another group.
		case len(e) > 0 && e[0].Index <= at && at <= e[len(e)-1].Index:
			return e[at-e[0].Index].Term
		case update.ResetTo != 0 && update.ResetTo == at:
			return update.ResetTerm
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
		// Add the update to the hash of the run, which shows whether runs with the same seed are
		// identical.
		s.trace.words(
			uint64(h.id)<<32|uint64(u.Group),
			uint64(u.HardState.Term),
			uint64(u.HardState.Vote),
			uint64(u.HardState.Commit),
			uint64(len(u.Entries)),
		)
		// A test may sabotage a disk so that it only pretends to sync. The checkers must not be
		// told that such a write is durable, so that they notice when the node relies on it.
		if h.fakesSyncs() {
			continue
		}

		state, found := h.disk.State(u.Group)
		// Check that the stored membership fits the first index of the stored log. Skip a forked
		// host: it was lost in a disaster, and its history differs from that of the
		// recovered group.
		if found && !h.forked(u.Group) {
			s.failIf("snapshots", s.checks.snapshots.CheckStoredMembership(
				h.id, u.Group, state.Membership.Index, state.First,
			))
		}
		s.checks.durability.Synced(h.id, u.Group, state.HardState, state.Last)
	}
}
