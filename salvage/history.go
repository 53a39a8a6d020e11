package salvage

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// batchBytes bounds the entries that are in memory at a time.
const batchBytes = 1 << 20

// history is the recipe for a group's latest state, put together from the data directories of
// stopped nodes. It consists of a base, which is a saved state, and ranges of log entries to apply
// to that base. The base and the ranges may come from different directories:
//
//	snapshot in A    log in A    log in B          log in B
//	(up to 100)      101..180    181..200          201..203
//	base             committed   committed         tail: a new leader would commit it
//
// findHistory builds it in three steps. It chooses a base with the methods whose names begin with
// startAt. It follows the logs as far as any of them is committed. Last it adds the tail, which is
// the entries that are not known to be committed, from the log that would win an election.
//
// There are three kinds of bases: a snapshot, a node's catalog (for group 0), and a disk state,
// which is the file in which a Durable machine keeps its own state.
//
// In this file, a replica r is the group's log in one directory. It has the entries r.First to
// r.Last, and knows them to be committed up to r.commit. The job j is the whole salvage. It has the
// directories, and a report with notes for the operator.
type history struct {
	group    wire.GroupID
	replicas []*replica // the intact logs

	// The base is the first of baseCatalog, diskState and snapshot that is not nil. If all are nil,
	// it is the empty state. baseCatalog is used only for group 0.
	baseCatalog *catalog.View
	diskState   *diskState
	snapshot    *snapshot
	ranges      []logRange
	// partial is the newest damaged disk state that could be repaired only in part, or nil.
	partial *diskState

	// index and term are those of the last entry that the history has reached so far. lastDir is
	// the directory in which that entry was found, and lastWritten is when its file was last
	// written.
	index       wire.Index
	term        wire.Term
	lastDir     string
	lastWritten time.Time
	// committed is the highest index that any file shows to be committed, even a damaged file.
	committed wire.Index
	// mayEndEarly says that some log may have later entries, which the history leaves out.
	mayEndEarly bool
}

// logRange is the entries first to last of one log.
type logRange struct {
	*replica
	first, last wire.Index
}

// findHistory finds the longest history of group g that the directories support.
func (j *job) findHistory(ctx context.Context, g wire.GroupID) (*history, error) {
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	h := &history{group: g}
	for _, d := range j.dirs {
		r := d.replica(g)
		if r == nil {
			continue
		}
		h.committed = max(h.committed, r.commit)
		if r.Err != nil {
			j.addNote("group %d: the log in %s is not used: %v", g, d.path, j.flagUnreadable(r.Err))
			continue
		}
		h.replicas = append(h.replicas, r)
	}

	j.startAtSnapshot(ctx, h)
	if err := h.checkAgreement(); err != nil {
		return nil, fmt.Errorf("%w; %s; choosing one history drops the writes that only the other has",
			err, h.extents())
	}
	if g == wire.MetadataGroup {
		j.startAtCatalog(h)
	}

	logNotes := j.followCommittedNoting(h)

	// A disk state may reach further than the snapshots and logs. Try the disk states from the most
	// to the least trustworthy:
	//   1. the intact ones;
	//   2. the intact ones that their machine had set aside as possibly damaged (Doubtful);
	//   3. the damaged ones that can be repaired completely;
	//   4. the one that can be repaired only in part.
	//
	// Each function reports whether it has replaced the base.
	trusted := func(h *history) bool { return j.startAtDiskState(ctx, h, false) }
	doubtful := func(h *history) bool { return j.startAtDiskState(ctx, h, true) }
	repaired := func(h *history) bool { return j.startAtRepaired(ctx, h) }
	for _, start := range []func(*history) bool{trusted, doubtful, repaired, j.startAtPartial} {
		if start(h) {
			// The logs that could not continue the old base may continue the new one. So withdraw
			// the notes that call them unused, and follow the logs again.
			j.report.Notes = slices.Delete(j.report.Notes, logNotes.from, logNotes.to)
			logNotes = j.followCommittedNoting(h)
		}
	}
	j.followTail(h)
	return h, nil
}

// noteRange identifies the notes Notes[from:to] of the job's report.
type noteRange struct{ from, to int }

// followCommittedNoting calls followCommitted, and returns which notes that call has added.
func (j *job) followCommittedNoting(h *history) noteRange {
	from := len(j.report.Notes)
	j.followCommitted(h)
	return noteRange{from: from, to: len(j.report.Notes)}
}

// followCommitted continues h from its base as far as any log knows its entries to be committed.
func (j *job) followCommitted(h *history) {
	g := h.group
	h.committed = max(h.committed, h.index)
	slices.SortStableFunc(h.replicas, func(a, b *replica) int {
		return cmp.Compare(a.First, b.First)
	})
	for _, r := range h.replicas {
		switch {
		case r.First > h.index+1:
			h.mayEndEarly = true
			j.addNote("group %d: the log in %s is not used: it begins at %d, and no snapshot reaches there",
				g, r.dir.path, r.First)
		case r.commit > h.index:
			h.extend(r, r.commit)
		}
	}
}

// followTail ends h with the entries that are not known to be committed, but that a new leader
// would commit. With the option CommittedOnly, it only notes that they are left out.
func (j *job) followTail(h *history) {
	r := h.bestTail()
	if r == nil {
		return
	}
	if j.cfg.CommittedOnly {
		h.mayEndEarly = true
		j.addNote("group %d: entries %d to %d in %s are left out", h.group, h.index+1, r.Last, r.dir.path)
		return
	}
	h.extend(r, r.Last)
}

// startAtSnapshot makes the newest readable snapshot the base. It may come from any node, since
// snapshots hold only committed entries.
func (j *job) startAtSnapshot(ctx context.Context, h *history) {
	var all []snapshot
	for _, d := range j.dirs {
		all = append(all, d.snapshots[h.group]...)
	}

	slices.SortStableFunc(all, func(a, b snapshot) int {
		return cmp.Compare(b.Header.Index, a.Header.Index)
	})
	for _, s := range all {
		// Even a snapshot that turns out to be damaged shows that its index was committed.
		if s.Header.Group == h.group {
			h.committed = max(h.committed, s.Header.Index)
		}
		// Read the snapshot only to find out whether it is intact.
		err := retryRead(ctx, func() error { return s.read(func(io.Reader) error { return nil }) })
		if err != nil {
			j.addNote("group %d: %s is not used: %v", h.group, s.Path, j.flagUnreadable(err))
			continue
		}
		h.snapshot = &s
		h.index, h.term = s.Header.Index, s.Header.Term
		h.lastDir, h.lastWritten = s.dir.path, modified(s.Path)
		return
	}
}

// startAtCatalog makes the newest catalog the base of group 0, unless the snapshot is as new.
func (j *job) startAtCatalog(h *history) {
	readable := slices.DeleteFunc(slices.Clone(j.dirs), func(d *directory) bool { return d.view == nil })
	if len(readable) == 0 {
		j.startAtFounding(h)
		return
	}
	d := slices.MaxFunc(readable, func(a, b *directory) int {
		return cmp.Compare(a.view.Applied, b.view.Applied)
	})
	if h.snapshot != nil && h.index >= d.view.Applied {
		return
	}
	h.baseCatalog = d.view
	h.index = d.view.Applied
	h.lastDir, h.lastWritten = d.path, modified(catalogPath(d.path))
	for _, r := range h.replicas {
		if term, known := r.term(h.index); known && r.commit >= h.index {
			h.term = term
			return
		}
	}
	// A catalog stores the index of its last applied entry, but not the term, and no log has told
	// the term either. Without the term, no uncommitted tail can be shown to continue the catalog.
	h.term, h.mayEndEarly = 0, true
}

// startAtFounding makes the catalog with which the cluster was founded the base of group 0, unless
// there is a snapshot. If no log shows that catalog, h is left without a base.
func (j *job) startAtFounding(h *history) {
	if h.snapshot != nil {
		return
	}
	if view, d := j.foundingCatalog(); view != nil {
		h.baseCatalog, h.lastDir = view, d.path
	}
}

// checkAgreement refuses files that hold different committed entries at one index. It compares each
// log with the snapshot's last entry, and with the last committed entry of every other log. By
// Raft's rules, two logs that agree on one entry agree on all before it.
func (h *history) checkAgreement() error {
	for _, r := range h.replicas {
		if err := r.checkEntry(h.lastDir, h.index, h.term); err != nil {
			return err
		}
		for _, other := range h.replicas {
			term, _ := other.term(other.commit)
			if err := r.checkEntry(other.dir.path, other.commit, term); err != nil {
				return err
			}
		}
	}
	return nil
}

// extents describes how far the snapshot and each log go, so that an operator can choose between
// conflicting histories.
func (h *history) extents() string {
	var all []string
	if h.snapshot != nil {
		all = append(all, fmt.Sprintf("the snapshot in %s reaches entry %d", h.lastDir, h.index))
	}
	for _, r := range h.replicas {
		all = append(all, fmt.Sprintf("the log in %s reaches entry %d (committed %d, last written %s)",
			r.dir.path, r.Last, r.commit, r.dir.log.Written().UTC().Format(time.RFC3339)))
	}
	return strings.Join(all, ", ")
}

// checkEntry is given an entry, by its index and term, that is committed in the directory dir. It
// returns ErrMismatch if r has committed an entry of another term at that index.
func (r *replica) checkEntry(dir string, index wire.Index, term wire.Term) error {
	if own, known := r.term(index); known && index <= r.commit && own != term {
		return fmt.Errorf("%w: committed entry %d is of term %d in %s and of term %d in %s",
			ErrMismatch, index, term, dir, own, r.dir.path)
	}
	return nil
}

// bestTail returns the log that would win an election among the logs that continue h, or nil.
// A new leader would commit all of that log, so its entries belong to the state.
func (h *history) bestTail() (best *replica) {
	bestTerm, bestLast := h.term, h.index
	for _, r := range h.replicas {
		// A log continues h only if it has h's last entry, with the same term.
		if term, known := r.term(h.index); !known || term != h.term {
			continue
		}
		// As in an election, the higher last term wins, and with equal terms the longer log.
		if term, _ := r.term(r.Last); term > bestTerm || (term == bestTerm && r.Last > bestLast) {
			best, bestTerm, bestLast = r, term, r.Last
		}
	}
	return best
}

// extend continues h with the entries of r through last.
func (h *history) extend(r *replica, last wire.Index) {
	h.ranges = append(h.ranges, logRange{r, h.index + 1, last})
	h.index, h.lastDir, h.lastWritten = last, r.dir.path, r.dir.log.Written()
	h.term, _ = r.term(last)
}

// walk hands the entries of the ranges to use, in batches.
func walk(ctx context.Context, ranges []logRange, use func([]wire.Entry) error) error {
	for _, span := range ranges {
		for next := span.first; next <= span.last; {
			if err := context.Cause(ctx); err != nil {
				return err
			}
			entries, err := span.dir.log.Entries(span.Group, nil, next, span.last+1, batchBytes)
			if err == nil {
				err = use(entries)
			}
			if err != nil {
				return fmt.Errorf("entries from %d in %s: %w", next, span.dir.path, err)
			}
			next += wire.Index(len(entries))
		}
	}
	return nil
}
