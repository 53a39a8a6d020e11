package mvcc_test

import (
	"bytes"
	"errors"
	"log/slog"
	"testing"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/mvcc"
)

func TestAPanicInAFlushEndsOnlyItsMachine(t *testing.T) {
	var reported []error
	planted, suspended := false, true
	g := &guard.Guard{Log: slog.New(slog.DiscardHandler), IsSuspended: func(flotilla.GroupID) bool { return suspended }}
	store, err := mvcc.Open(t.TempDir(), mvcc.Options{
		NoSync: true, Guard: g, Damaged: func(_ flotilla.GroupID, err error) { reported = append(reported, err) },
		FreeSpace: func(string) (int64, error) {
			if planted {
				panic("planted")
			}
			return 1 << 40, nil
		},
	})
	must(t, err)
	defer store.Abandon()

	open := func(id flotilla.GroupID) *mvcc.Machine {
		m, err := store.Machine(id)
		must(t, err)
		return m.(*mvcc.Machine)
	}
	apply := func(m *mvcc.Machine, index flotilla.Index) error {
		_, err := m.Apply([]flotilla.Command{{Index: index, Term: 1, Data: put("k", 10)}})
		return err
	}
	tick := func() {
		for range 100 * mvcc.TicksPerSecond {
			store.Tick()
		}
	}
	m, other := open(1), open(2)
	var flushed, reopened bytes.Buffer
	must(t, errors.Join(apply(m, 1), m.Flush(), other.Flush(), m.WriteState(&flushed), apply(m, 2)))
	planted = true
	tick()
	if reported != nil {
		t.Fatalf("a suspended keyspace was flushed: %v", reported)
	}

	suspended = false
	tick()
	err = apply(m, 3)
	if len(reported) != 1 || g.Total() != 1 || !guard.Aborted(err) || errors.Is(err, flotilla.ErrDamaged) ||
		errors.Is(err, flotilla.ErrReopen) {
		t.Fatalf("%d panics, the reported errors are %v, and Apply returns %v", g.Total(), reported, err)
	}

	planted = false
	must(t, apply(other, 1))
	tick()
	if other.Applied() != 1 {
		t.Error("the other keyspace is not flushed")
	}

	must(t, open(1).WriteState(&reopened))
	if !bytes.Equal(reopened.Bytes(), flushed.Bytes()) {
		t.Error("the file lacks the state of the last flush")
	}
}
