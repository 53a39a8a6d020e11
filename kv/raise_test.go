package kv

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/iotest"

	"flotilla/internal/format/kvwire"
)

func TestRaiseSkipsRevisionsAndKeepsKeys(t *testing.T) {
	m := New()
	apply(t, m, put("a", "1"))
	for _, step := range []struct{ floor, want Revision }{
		{1000, 1000},
		{1000, 1000},              // a repetition
		{500, 1000 + raiseMargin}, // the clock is behind
	} {
		if r := apply(t, m, Command{Op: OpRaise, Floor: step.floor})[0]; r.Revision != step.want {
			t.Errorf("the floor %d gives %+v, want revision %d", step.floor, r, step.want)
		}
	}
	if it, _ := get(t, m, "a"); it.Revision != 1 {
		t.Errorf("the key is %+v", it)
	}
	if r := apply(t, m, put("b", "2"))[0]; r.Revision != 1001+raiseMargin {
		t.Errorf("the next write gives %+v", r)
	}
	if Vet(AppendCommand(nil, &Command{Op: OpRaise, Floor: maxFloor + 1})) == nil {
		t.Error("a floor that leaves no room is accepted")
	}
}

// stateWithSession returns a machine that has a session and keys, and its encoded state.
func stateWithSession(t testing.TB) (*Machine, []byte) {
	m := New()
	write := put("a", "1")
	write.Session, write.Sequence = apply(t, m, Command{Op: OpOpen})[0].Session, 1
	apply(t, m, write, put("b", string(make([]byte, 100))))

	var state bytes.Buffer
	f, _ := m.Freeze()
	if _, err := f.WriteTo(&state); err != nil {
		t.Fatal(err)
	}
	return m, state.Bytes()
}

func TestSavedStateIsRaisedAsTheMachineIs(t *testing.T) {
	m, state := stateWithSession(t)
	saved, _, err := kvwire.ReadState(bytes.NewReader(state))
	if err != nil || saved == nil || saved.Revision != 2 {
		t.Fatalf("the state is read as %+v, %v", saved, err)
	}
	saved.Revision = 1e12
	apply(t, m, Command{Op: OpRaise, Floor: 1e12})
	restored := New()
	if err := restored.Restore(1, saved.Reader()); err != nil || restored.Hash() != m.Hash() {
		t.Errorf("the restored machine differs: %v", err)
	}

	for _, other := range [][]byte{nil, []byte("a counter"), state[:len(state)-1], append(state, 0)} {
		if saved, _, err := kvwire.ReadState(bytes.NewReader(other)); saved != nil || err != nil {
			t.Errorf("%q is read as %+v, %v", other, saved, err)
		}
	}
	broken := errors.New("broken")
	for _, n := range []int{3, len(state)} {
		from := io.MultiReader(bytes.NewReader(state[:n]), iotest.ErrReader(broken))
		if _, _, err := kvwire.ReadState(from); !errors.Is(err, broken) {
			t.Errorf("an error after %d bytes gives %v", n, err)
		}
	}
}

// ReadState recognizes each state that a machine accepts, and loses no byte of any other.
func FuzzReadState(f *testing.F) {
	_, state := stateWithSession(f)
	f.Add(state)
	f.Add(state[:20])
	f.Add([]byte("a counter"))
	f.Fuzz(func(t *testing.T, state []byte) {
		saved, whole, err := kvwire.ReadState(bytes.NewReader(state))
		if err != nil {
			t.Fatal(err)
		}
		if again, _ := io.ReadAll(whole); !bytes.Equal(again, state) {
			t.Errorf("the state has become %q", again)
		}
		if saved == nil && New().Restore(1, bytes.NewReader(state)) == nil {
			t.Error("a state of kv is not recognized")
		}
	})
}
