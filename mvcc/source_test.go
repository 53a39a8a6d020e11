package mvcc_test

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/snapshotstream"
)

// source freezes the state as the engine does for a snapshot that refers to it.
func (r *replica) source() snapshotstream.Source {
	frozen, err := r.Freeze()
	must(r.t, err)
	defer frozen.Close()
	return frozen.(interface{ Source() snapshotstream.Source }).Source()
}

// readSegments reads a source that is held.
func readSegments(s snapshotstream.Source) (all []byte, pieces int, err error) {
	for at := []byte(nil); err == nil && (pieces == 0 || at != nil); pieces++ {
		all, at, err = s.AppendPiece(all, at)
	}
	return all, pieces, err
}

func TestSourceLastsUntilItsFileIsReplaced(t *testing.T) {
	r := start(t, mvcc.Options{})
	var leases [][]byte
	for id := range int64(100_000) { // more than one segment
		leases = append(leases, grant(id-50_000))
	}

	r.apply(leases...)
	for i := range 60 {
		r.apply(put(i%20, 100_000))
	}

	r.apply(compact(30)) // not swept yet, so segments have records to leave out
	want, size, s := r.state(), r.Summary().Size, r.source()
	expect := func(when string) {
		t.Helper()
		if got, pieces, err := readSegments(s); err != nil || pieces < 6 || !bytes.Equal(got, want) {
			t.Fatalf("%s: %d bytes in %d pieces, want the %d of the state: %v", when, len(got), pieces, len(want), err)
		}
		if s.Size() != size {
			t.Errorf("%s: the size is %d, and was %d", when, s.Size(), size)
		}
	}
	r.apply(put("later", 1))
	must(t, r.Flush())
	release, err := s.Hold()
	must(t, err)
	expect("after a later flush")

	for i := range 20 {
		r.apply(put(i, 1))
	}
	r.apply(compact(r.Summary().Revision))
	r.tick(10 * mvcc.TicksPerSecond)
	if _, err := s.Hold(); !s.Lapsed() || !errors.Is(err, snapshotstream.ErrNotHeld) {
		t.Errorf("after a rewrite: lapsed %v, Hold says %v", s.Lapsed(), err)
	}

	expect("held across a rewrite")
	release()
	if open := r.store.Load()[0]; open != 0 {
		t.Errorf("%d files stay open", open)
	}
}

func TestDamageInASourceEndsItsMachine(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("k", 100_000))
	s := r.source()
	r.tick(10 * mvcc.TicksPerSecond) // empties the cache
	file, err := os.ReadFile(r.path())
	must(t, err)
	must(t, os.WriteFile(r.path(), bytes.Replace(file, []byte("vvvv"), []byte("vvvw"), 1), 0o600))
	release, err := s.Hold()
	must(t, err)
	defer release()
	if _, _, err := readSegments(s); !errors.Is(err, flotilla.ErrDamaged) || !s.Lapsed() {
		t.Errorf("reading says %v; lapsed %v", err, s.Lapsed())
	}
}

func TestSourceOfAnIdleMachineOpensItsFileOnlyWhileHeld(t *testing.T) {
	r := start(t, mvcc.Options{})
	r.apply(put("k", 1))
	s := r.source()
	r.tick(10 * mvcc.TicksPerSecond) // closes the file
	release, err := s.Hold()
	must(t, err)
	release()
	if open := r.store.Load()[0]; open != 0 {
		t.Fatalf("%d files stay open", open)
	}
	must(t, os.Remove(r.path()))
	if _, err := s.Hold(); !errors.Is(err, flotilla.ErrDamaged) || !s.Lapsed() {
		t.Errorf("without the file, Hold says %v; lapsed %v", err, s.Lapsed())
	}
}
