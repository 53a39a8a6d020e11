package steward

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// fixedMeta is a group 0 whose view never changes.
type fixedMeta struct{ v *catalog.View }

func (o fixedMeta) View() *catalog.View { return o.v }

func (o fixedMeta) CatchUp(context.Context) error { return nil }

func (o fixedMeta) SubmitHere(context.Context, []byte) func() error { return nil }

func (o fixedMeta) ProposeMeta(context.Context, []byte) ([]byte, error) { return nil, nil }

// A step that becomes possible at once must not cost a whole pause, and one that takes long must
// not be polled more often than that pause allows.
func TestImportRepeatsAStepSoonAndThenSeldom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		awaitLeader := func(election time.Duration) (took time.Duration, tries int) {
			began := time.Now()
			testenv.Must(t, new(Steward).retry(t.Context(), func() error {
				tries++
				if time.Since(began) < election {
					return &wire.Error{Code: wire.CodeNoLeader}
				}
				return nil
			}))
			return time.Since(began), tries
		}
		if took, _ := awaitLeader(time.Millisecond); took > ImportPause/10 {
			t.Errorf("an election of 1 ms delays an import by %v", took)
		}
		if took, tries := awaitLeader(100 * ImportPause); took > 101*ImportPause || tries > 110 {
			t.Errorf("an election of 100 pauses takes %v and %d tries", took, tries)
		}
	})
}

// The replica of an import leads before its group exists. It must accept no command, because the
// import may be cancelled, which would lose acknowledged commands.
func TestGateOpensForGroups(t *testing.T) {
	wrong := errors.New("wrong")
	v := &catalog.View{
		Imports: []catalog.Import{{ID: 3, Node: 1, Token: 1}},
		Groups:  []catalog.Group{{ID: 4, Deleted: true}, {ID: 5}},
	}
	view := fixedMeta{v}.View
	validate := func(c []byte) error {
		if len(c) == 0 {
			return wrong
		}
		return nil
	}
	for _, id := range []wire.GroupID{3, 4, 6} {
		if Gate(view, id, nil)([]byte("x")) == nil {
			t.Errorf("group %d is open", id)
		}
	}

	testenv.NoError(t, Gate(view, 5, validate)([]byte("x")))
	if err := Gate(view, 5, validate)(nil); !errors.Is(err, wrong) {
		t.Error(err)
	}
	testenv.NoError(t, Gate(view, 5, nil)(nil))
}

// Retries end when the caller's context ends, when the node stops, and on a final error.
func TestRetryEnds(t *testing.T) {
	busy := &wire.Error{Code: wire.CodeNoLeader}
	left, leave := context.WithCancel(t.Context())
	leave()
	if err := New(Config{}).retry(left, func() error { return busy }); !errors.Is(err, busy) {
		t.Error(err)
	}

	s := New(Config{})
	close(s.stopped)
	if err := s.retry(t.Context(), func() error { return busy }); !errors.Is(err, busy) {
		t.Error(err)
	}

	tries := 0
	final := &wire.Error{Code: wire.CodeQuarantined}
	err := New(Config{}).retry(t.Context(), func() error {
		tries++
		if tries < 3 {
			return busy
		}
		return final
	})
	if !errors.Is(err, final) || tries != 3 {
		t.Errorf("%v after %d tries", err, tries)
	}
}
