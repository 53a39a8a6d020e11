package check

import (
	"cmp"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/testutil/history"
)

// History checks that the calls are linearizable, and that the log holds each acknowledged write
// once, at its revision. The log l is every event of the keyspace, as a watch delivers them.
//
// No two calls write the same value, so the log shows whether a call was applied, even if its
// client never learned that. A deletion has no value. So a call of the kind Delete must, in the
// same transaction, put its Value under some key that no call reads.
func (l Log) History(calls []history.Op) error {
	// written has the revisions at which the log shows each value.
	written := map[string][]int64{}
	for _, e := range l {
		if e.Type == mvccpb.Event_PUT {
			written[string(e.Kv.Value)] = append(written[string(e.Kv.Value)], e.Kv.ModRevision)
		}
	}

	var ops []history.Op
	for _, c := range calls {
		revisions := written[c.Value]
		wrote := c.Kind != history.Get && !c.Conflict
		switch {
		case len(revisions) > 1:
			return fmt.Errorf("written twice, at %v: %+v", revisions, c)
		case c.Outcome == history.Unknown && len(revisions) == 0:
			// The call has had no effect, so it is left out.
			continue
		case c.Outcome == history.Unknown:
			// The call has taken effect, and the log gives its revision.
			c.Revision = revisions[0]
		case wrote && !slices.Contains(revisions, c.Revision):
			return fmt.Errorf("lost: %+v", c)
		case !wrote && len(revisions) > 0:
			return fmt.Errorf("refused, but written at %v: %+v", revisions, c)
		}
		c.Etcd = true
		ops = append(ops, c)
	}
	return cmp.Or(history.Check(ops, 0).Err, revisionsRise(calls))
}

// revisionsRise checks, across all keys, that no call has a lower revision than a call that had
// ended before it began.
func revisionsRise(calls []history.Op) error {
	var latest history.Op // the call that began last, among those visited so far
	byRevision := func(a, b history.Op) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Begin, b.Begin))
	}
	for _, c := range slices.SortedFunc(slices.Values(calls), byRevision) {
		switch {
		case c.Outcome == history.Unknown:
		// The call has no revision.
		case c.End < latest.Begin:
			// The calls are visited by revision, so latest has a lower one than c, although it
			// began later.
			return fmt.Errorf("the revision falls from %+v to %+v", c, latest)
		case c.Begin > latest.Begin:
			latest = c
		}
	}
	return nil
}
