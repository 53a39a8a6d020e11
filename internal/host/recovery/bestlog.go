package recovery

import (
	"cmp"
	"slices"
	"sort"

	"flotilla/raft/wire"
)

// This file chooses the survivor whose log a recovery keeps.
//
// As in Raft, that is the log whose last entry has the latest term, or else the longest. But that
// log may be a deposed leader's, with entries in the place of some that another survivor has
// applied (raft.Core.hasBestLogForRescue has an example). Such a log is refuted, and is not kept.
// To show that, each survivor reports the terms of its entries from its applied index on.

// maxTermRuns bounds Report.Terms. The entries that a replica has not applied seldom span three.
const maxTermRuns = 32

// TermRun says that the entries of a log up to the index Last have this Term, unless an earlier run
// of the same list covers them.
type TermRun struct {
	Term wire.Term
	Last wire.Index
}

// termRuns describes the entries from applied to last. The first run is the entry at applied alone.
// The result is nil if the log changes meanwhile, and ends early after maxTermRuns runs.
func termRuns(log Log, group wire.GroupID, applied, last wire.Index) (runs []TermRun) {
	failed := false
	termAt := func(i wire.Index) wire.Term {
		term, err := log.Term(group, i)
		failed = failed || err != nil
		return term
	}

	runs = append(runs, TermRun{termAt(applied), applied})
	for first := applied + 1; first <= last && len(runs) < maxTermRuns; {
		term := termAt(first)
		// Terms never fall along a log, so the end of a run can be found by halving.
		others := sort.Search(int(last-first), func(n int) bool { return termAt(first+1+wire.Index(n)) > term })
		runs = append(runs, TermRun{term, first + wire.Index(others)})
		first += wire.Index(others) + 1
	}
	if failed {
		return nil
	}
	return runs
}

// appliedEntry returns the last entry that r's replica has applied, or zero if r does not say.
func (r *Report) appliedEntry() TermRun {
	if len(r.Terms) == 0 {
		return TermRun{}
	}
	return r.Terms[0]
}

// isRefuted reports whether r's log is known to lack an entry that one of the others has applied.
func (r *Report) isRefuted(others []Report) bool {
	return len(r.Terms) > 0 && slices.ContainsFunc(others, func(other Report) bool {
		entry := other.appliedEntry()
		if entry.Last <= r.appliedEntry().Last {
			return false
		}
		at := slices.IndexFunc(r.Terms, func(run TermRun) bool { return run.Last >= entry.Last })
		return r.Last < entry.Last || at >= 0 && r.Terms[at].Term != entry.Term
	})
}

// compareLogs compares the ends of two logs as Raft does, by term and then by index. In a tie, the
// lower id wins.
func compareLogs(a, b Report) int {
	return cmp.Or(cmp.Compare(a.LastTerm, b.LastTerm), cmp.Compare(a.Last, b.Last), cmp.Compare(b.Node, a.Node))
}

// mostUpToDate returns the report of the leader, or else of the node whose log a recovery keeps.
func mostUpToDate(reports []Report) Report {
	if i := slices.IndexFunc(reports, func(r Report) bool { return r.Leads }); i >= 0 {
		return reports[i]
	}
	// The node that has applied most is never refuted, so one report is left.
	sound := slices.DeleteFunc(slices.Clone(reports), func(r Report) bool { return r.isRefuted(reports) })
	return slices.MaxFunc(sound, compareLogs)
}

// nextCandidate returns the report of the node that should campaign now. That is mostUpToDate's,
// unless a refuted log ends later. Its replica votes only for a candidate that shows a committed
// entry which it lacks. So the node that has applied most campaigns first. If it loses to a longer
// log, that node has learned what is committed, and is the next candidate.
func nextCandidate(reports []Report) Report {
	kept := mostUpToDate(reports)
	if kept.Leads || kept.Node == slices.MaxFunc(reports, compareLogs).Node {
		return kept
	}
	return slices.MaxFunc(reports, func(a, b Report) int {
		return cmp.Or(cmp.Compare(a.appliedEntry().Last, b.appliedEntry().Last), compareLogs(a, b))
	})
}
