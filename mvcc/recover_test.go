package mvcc_test

import (
	"bytes"
	"testing"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

func TestARecoveryRaisesTheRevisionWhateverElseIsRefused(t *testing.T) {
	for name, before := range map[string][]byte{
		"plain":   put("b", 1),
		"retired": mvccwire.Retire(true),
		"corrupt": mvccwire.RaiseCorrupt(),
		"full":    mvccwire.SetQuota(1),
	} {
		r := start(t, mvcc.Options{})
		r.apply(put("a", 1), put("a", 2), before)
		keys := r.Summary().Keys
		// an order that comes again names a revision that is past
		for _, want := range []int64{1000, 1_000_001_000} {
			r.expect(nil, mvccwire.Recover(1000, 0))
			must(t, r.Restore(r.index, bytes.NewReader(r.state())))
			s := r.Summary()
			if s.Revision != want || s.Compacted != want || s.Keys != keys || s.Size != s.SizeInUse ||
				s.AuthRevision != 0 {
				t.Errorf("%s: %+v, want the revision %d", name, s, want)
			}
		}
	}
}

// The replica still has the compacted history, and serves it to readers that follow closely. None
// may pass the skipped revisions.
func TestNoReaderOfTheHistoryPassesARecovery(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("a", 1), put("a", 2), mvccwire.Recover(1000, 0))
	for _, written := range []int{0, 1} {
		for from, want := range map[int64]struct {
			events             int
			through, compacted int64
		}{
			1:    {2, 3, 0},
			3:    {1, 3, 0},
			4:    {0, 3, 1000},
			52:   {0, 51, 1000},
			999:  {0, 998, 1000},
			1000: {written, 1000 + int64(written), 0},
		} {
			tail, err := r.Tail(from, 1<<20, false)
			must(t, err)
			slice, err := r.Slice(mvcc.SliceQuery{
				From:     from,
				MaxBytes: 1 << 20,
				Wants:    func([]byte, bool) (bool, bool) { return true, false },
			})
			must(t, err)
			for _, got := range []mvcc.Changes{tail, slice.Changes} {
				if len(got.Events) != want.events || got.Through != want.through || got.Compacted != want.compacted {
					t.Errorf("from %d: %d events through %d, compacted at %d; want %+v",
						from, len(got.Events), got.Through, got.Compacted, want)
				}
			}
		}
		r.expect(nil, put("a", 3))
	}
}

func TestARecoveryEndsAllLoginsAndIsForTheOwner(t *testing.T) {
	r := start(t, mvcc.Options{}).enableAuthForAnn()
	kept := r.credentials("ann").Revision
	r.expect(mvccwire.ErrPermissionDenied, as(mvccwire.Caller{User: "root", Login: kept}, mvccwire.Recover(1000, 0)))
	r.expect(nil, mvccwire.Recover(1000, 0))
	r.apply(addUser("bob"), addUser("eve"))
	must(t, r.Restore(r.index, bytes.NewReader(r.state())))
	for login, want := range map[uint64]error{
		kept:                          mvccwire.ErrInvalidAuthToken,
		kept + 1:                      mvccwire.ErrInvalidAuthToken,
		r.credentials("ann").Revision: nil,
	} {
		r.expect(want, as(mvccwire.Caller{User: "ann", Login: login, NeedsAuth: true}, put("a", 1)))
	}
}

func TestWhatARecoveryMakesOfEachLink(t *testing.T) {
	source := start(t, mvcc.Options{})
	source.apply(put("a", 1), put("a", 2))
	for before, want := range map[linkwire.State]struct {
		state    linkwire.State
		revision int64
		attempt  uint64
	}{
		linkwire.Copying:   {linkwire.Copying, 3, 7},
		linkwire.Following: {linkwire.Following, 3, 7},
		linkwire.Diverged:  {linkwire.Diverged, 3, 7},
		linkwire.Switching: {linkwire.Diverged, 3, 0},
		linkwire.Switched:  {linkwire.Switched, 1000, 7},
	} {
		r := source.linkedCopy(linkwire.Link{State: before, Attempt: 7})
		r.expect(nil, mvccwire.Recover(1000, 5))
		must(t, r.Restore(r.index, bytes.NewReader(r.state())))
		// An attempt in Unlifted would have the leader lift the fence at the source.
		l := r.Link()
		if l.State != want.state || r.Summary().Revision != want.revision || l.Attempt != want.attempt ||
			len(l.Unlifted) > 0 {
			t.Errorf("%v becomes %+v at revision %d, want %+v", before, l, r.Summary().Revision, want)
		}
	}
}
