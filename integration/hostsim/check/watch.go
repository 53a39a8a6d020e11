package check

import (
	"fmt"
	"slices"
)

// Watch checks one client's watch of the keys from Key up to End, on whichever nodes it runs. The
// client must get every write from revision Next on exactly once, in order and in whole revisions.
type Watch struct {
	Key, End string
	Next     int64
}

// Events checks a response with at least one event.
func (w *Watch) Events(r *Revisions, got []Write) error {
	return w.advance(r, got[len(got)-1].Revision, got)
}

// Progress checks the claim that everything up to revision was delivered. A client resumes after
// that revision, so the claim must not go backwards either.
func (w *Watch) Progress(r *Revisions, revision int64) error { return w.advance(r, revision, nil) }

// advance checks that got has exactly the writes that r, the record of the keyspace's writes, has
// for the watched keys from revision w.Next up to and including the revision to. It then moves
// w.Next past that revision.
//
// If w.Next is 8, a response may end at 7, which repeats what the client knows. It must not end at
// 6, or beyond the keyspace's latest revision (r.Now).
func (w *Watch) advance(r *Revisions, to int64, got []Write) error {
	var want []Write
	for _, write := range r.writesIn(w.Next, to) {
		if w.Key <= write.Key && write.Key < w.End {
			want = append(want, write)
		}
	}
	if to < w.Next-1 || to > r.Now() || !slices.Equal(got, want) {
		return fmt.Errorf("a watch of %s to %s gets %v for revisions %d to %d of %d, want %v",
			w.Key, w.End, got, w.Next, to, r.Now(), want)
	}
	w.Next = to + 1
	return nil
}
