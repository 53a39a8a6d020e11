package tree

import (
	"math/rand/v2"
	"reflect"
	"testing"
)

func TestSinceHasExactlyTheLaterChanges(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	values := [][]byte{nil, {}, {1}, {2}}
	change := func(l *Layer) {
		for range random.IntN(100) {
			undo := l.Set([]byte{byte(random.IntN(3)), byte(random.IntN(40))}, values[random.IntN(len(values))])
			if random.IntN(5) == 0 {
				l.Undo(undo)
			}
		}
	}
	for round := range 300 {
		var l, want Layer
		change(&l)
		earlier := l
		if round%2 == 0 { // then l gets a memory of its own
			change(new(l))
		}

		change(&l)
		middle := l
		change(&l)
		change(new(l))
		for _, e := range l.Changes() {
			if old, found := earlier.get(e.Key); !found || !reflect.DeepEqual(old, e.Value) {
				want.Set(e.Key, e.Value)
			}
		}

		if got := l.Since(earlier).Changes(); !reflect.DeepEqual(got, want.Changes()) {
			t.Fatalf("round %d: got %v, want %v", round, got, want.Changes())
		}
		inSteps := Reader{Recent: l.AddSince(middle, middle.Since(earlier)), Sealed: earlier}
		for _, e := range l.Changes() {
			if got := inSteps.Get(e.Key); !reflect.DeepEqual(got, e.Value) {
				t.Fatalf("round %d: in two steps, key %v is %v, want %v", round, e.Key, got, e.Value)
			}
		}
	}
}
