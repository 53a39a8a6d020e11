package snapshotstream

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

func openShelf(t *testing.T, free int64) (*Shelf, string) {
	t.Helper()
	dir := t.TempDir()
	store, err := Open(Config{
		Dir: dir, ReserveBytes: 1, Free: func(string) (int64, error) { return free, nil },
	})
	must(t, err)
	return NewShelf(store, ShelfConfig{Rate: 1 << 30}), dir
}

func at(i wire.Index) wire.Snapshot {
	return wire.Snapshot{Index: i, Term: 1, Membership: wire.Membership{Voters: []wire.NodeID{1}}}
}

func writes(b []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	}
}

// A saved snapshot can be loaded. Saving succeeds if one at least as new exists, and a failed save
// leaves nothing.
func TestSaveAndLoad(t *testing.T) {
	s, _ := openShelf(t, 1<<40)
	state := bytes.Repeat([]byte("state"), 200_000)
	failed := errors.New("failed")
	if err := s.Save(7, at(5), func(io.Writer) error { return failed }); !errors.Is(err, failed) {
		t.Fatal(err)
	}
	if _, _, ok := s.Newest(7); ok {
		t.Fatal("a failed snapshot is there")
	}

	for range 2 {
		must(t, s.Save(7, at(5), writes(state)))
	}
	if n, bytes, ok := s.Newest(7); !ok || n.Index != 5 || bytes != int64(len(state)) {
		t.Fatalf("%+v %d %v", n, bytes, ok)
	}

	var got []byte
	err := s.Load(7, 5, func(r io.Reader) (err error) {
		got, err = io.ReadAll(r)
		return err
	})
	if err != nil || !bytes.Equal(got, state) {
		t.Fatalf("%d bytes, %v", len(got), err)
	}

	must(t, s.Drop(7))
	if err := s.Load(7, 5, func(io.Reader) error { return nil }); !errors.Is(err, ErrNotHeld) {
		t.Fatal(err)
	}
}

// A damaged snapshot is found while it is read, set aside, and not offered again.
func TestDamagedIsSetAside(t *testing.T) {
	s, dir := openShelf(t, 1<<40)
	for _, i := range []wire.Index{5, 9} {
		must(t, s.Save(7, at(i), writes(bytes.Repeat([]byte{byte(i)}, 3000))))
	}

	files, err := filepath.Glob(filepath.Join(dir, "snap", "*", "*9-*.snap"))
	if err != nil || len(files) != 1 {
		t.Fatalf("%v %v", files, err)
	}

	raw, _ := os.ReadFile(files[0])
	raw[len(raw)/2] ^= 4
	must(t, os.WriteFile(files[0], raw, 0o600))
	err = s.Load(7, 9, func(r io.Reader) error {
		_, err := io.ReadAll(r)
		return err
	})
	if !errors.Is(err, ErrCorrupt) {
		t.Fatalf("loaded: %v", err)
	}
	if n, _, _ := s.Newest(7); n.Index != 5 {
		t.Errorf("the newest is %d", n.Index)
	}
}

// A full disk is reported as wire.ErrNoSpace, which the engine knows.
func TestNoSpace(t *testing.T) {
	s, _ := openShelf(t, 10)
	if err := s.Save(7, at(5), writes([]byte("x"))); !errors.Is(err, wire.ErrNoSpace) {
		t.Error(err)
	}
}

// The rate falls while Busy reports more urgent work.
func TestSlowsDown(t *testing.T) {
	took := map[bool]time.Duration{}
	for _, busy := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, _ := openShelf(t, 1<<40)
			s = NewShelf(s.store, ShelfConfig{Rate: 1 << 20, Busy: func() bool { return busy }})
			began := time.Now()
			must(t, s.Save(7, at(5), writes(make([]byte, 8<<20))))
			took[busy] = time.Since(began)
		})
	}
	if took[false] > 8*time.Second || took[true] < 3*took[false] {
		t.Errorf("8 MiB at 1 MiB/s: %v, and %v while something else waits", took[false], took[true])
	}
}

// What is exported is the newest snapshot byte for byte; one that is damaged is set aside, and its
// export is incomplete.
func TestExport(t *testing.T) {
	s, dir := openShelf(t, 1<<40)
	state := bytes.Repeat([]byte("state"), 200_000)
	must(t, errors.Join(s.Save(7, at(5), writes([]byte("old"))), s.Save(7, at(9), writes(state))))
	files, err := filepath.Glob(filepath.Join(dir, "snap", "7", "*9-*.snap"))
	if err != nil || len(files) != 1 {
		t.Fatalf("%v %v", files, err)
	}

	raw, err := os.ReadFile(files[0])
	must(t, err)
	var got bytes.Buffer
	h, err := s.Export(t.Context(), 7, 5, &got)
	if err != nil || h.Index != 9 || !bytes.Equal(got.Bytes(), raw) {
		t.Fatalf("%d bytes of %d at %d, %v", got.Len(), len(raw), h.Index, err)
	}
	if _, err := s.Export(t.Context(), 7, 10, io.Discard); !errors.Is(err, ErrNotHeld) {
		t.Fatalf("later than there is: %v", err)
	}

	left, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := s.Export(left, 7, 5, io.Discard); !errors.Is(err, context.Canceled) {
		t.Fatalf("nobody waits for it: %v", err)
	}

	raw[len(raw)/2] ^= 1
	must(t, os.WriteFile(files[0], raw, 0o600))
	got.Reset()
	if _, err := s.Export(t.Context(), 7, 5, &got); !errors.Is(err, ErrCorrupt) || got.Len() >= len(raw) {
		t.Fatalf("damaged: %d bytes, %v", got.Len(), err)
	}
	if h, err := s.Export(t.Context(), 7, 5, io.Discard); err != nil || h.Index != 5 {
		t.Fatalf("the one before it: %+v, %v", h, err)
	}
}
