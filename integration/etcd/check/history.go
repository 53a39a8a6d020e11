package check

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Kind is what a Call does to its key.
type Kind int

// The kinds of calls. Each answers with the value that the key had before.
const (
	Get    Kind = iota
	Put         // writes Value
	Swap        // writes Value if the key holds Expect
	Delete      // deletes the key, and in the same transaction writes Value to some key that no call reads
)

// Call is one request and its answer.
type Call struct {
	Kind          Kind
	Key           string
	Value, Expect string // no two calls have the same Value
	Begin, End    time.Duration

	Unknown  bool   // no answer came
	Found    string // empty if there was no such key
	Wrote    bool
	Revision int64
}

// History checks that the calls are linearizable, and that the log holds each acknowledged write once, at its revision.
func (l Log) History(calls []Call) error {
	written := map[string][]int64{}
	for _, e := range l {
		if e.Type == mvccpb.Event_PUT {
			written[string(e.Kv.Value)] = append(written[string(e.Kv.Value)], e.Kv.ModRevision)
		}
	}
	byKey := map[string][]porcupine.Operation{}
	for _, c := range calls {
		at := written[c.Value]
		switch {
		case len(at) > 1:
			return fmt.Errorf("written twice, at %v: %+v", at, c)
		case c.Unknown && len(at) == 0:
			continue
		case c.Unknown:
			c.Wrote, c.Revision, c.End = true, at[0], math.MaxInt64
		case c.Wrote && !slices.Contains(at, c.Revision):
			return fmt.Errorf("lost: %+v", c)
		case !c.Wrote && len(at) > 0:
			return fmt.Errorf("refused, but written at %v: %+v", at, c)
		}
		byKey[c.Key] = append(byKey[c.Key], porcupine.Operation{Input: c, Call: int64(c.Begin), Return: int64(c.End)})
	}
	for key, operations := range byKey {
		if !porcupine.CheckOperations(registerModel, operations) {
			return fmt.Errorf("the %d calls on %q are not linearizable", len(operations), key)
		}
	}
	return revisionsRise(calls)
}

// register is one key, with the revision of the last call on it.
type register struct {
	value    string
	revision int64
}

var registerModel = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, _ any) (bool, any) {
		r, c := state.(register), input.(Call)
		writes := c.Kind == Put || c.Kind == Delete || c.Kind == Swap && r.value == c.Expect
		inOrder := c.Revision > r.revision || c.Revision == r.revision && !writes
		ok := inOrder && c.Wrote == writes && (c.Unknown || c.Found == r.value)
		if c.Kind == Delete {
			r.value = ""
		} else if writes {
			r.value = c.Value
		}
		return ok, register{r.value, c.Revision}
	},
}

// revisionsRise checks across keys that no call has a lower revision than one that had ended before it began.
func revisionsRise(calls []Call) error {
	var latest Call // to begin, among those with a revision that is not higher
	for _, c := range slices.SortedFunc(slices.Values(calls), func(a, b Call) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Begin, b.Begin))
	}) {
		switch {
		case c.Unknown:
		case c.End < latest.Begin:
			return fmt.Errorf("the revision falls from %+v to %+v", c, latest)
		case c.Begin > latest.Begin:
			latest = c
		}
	}
	return nil
}
