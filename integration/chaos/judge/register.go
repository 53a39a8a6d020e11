package judge

import (
	"fmt"
	"time"

	"github.com/anishathalye/porcupine"
)

// Call is one request for a key of kv, with its answer. Reads that failed are left out.
type Call struct {
	Client     int
	Begin, End time.Duration
	Write      bool
	// Value is what was written, which no other call writes, or what was read. It is empty if the key did not exist.
	Value string
	// Conditional says that the write was to happen only if the key had the revision Expect.
	Conditional bool
	Expect      int64
	Outcome     Outcome
	// Conflict says that the write was refused because the key had another revision.
	Conflict bool
	// Revision is the key's after the call, if the outcome is OK or a conflict.
	Revision int64
}

// Register judges all calls on one key of kv that did not exist before them.
func (b *Board) Register(key string, calls []Call) { b.register(key, calls, timeout) }

func (b *Board) register(key string, calls []Call, limit time.Duration) {
	seen := map[string]Call{} // the first read to return each value
	for _, c := range calls {
		if first, ok := seen[c.Value]; !c.Write && (!ok || c.End < first.End) {
			seen[c.Value] = c
		}
	}
	for _, c := range calls {
		if !c.Write || c.Outcome != Refused {
			continue
		}
		b.Count(NothingRefused, 1)
		if _, ok := seen[c.Value]; ok {
			b.reject(NothingRefused, fmt.Sprintf("key %s of kv: the refused value %q was read", key, c.Value), asJSON(calls))
			return
		}
	}
	ops := settle(calls, seen)
	b.Count(KVLinearizable, len(ops))
	switch result, info := porcupine.CheckOperationsVerbose(registerModel, ops, limit); result {
	case porcupine.Illegal:
		text := fmt.Sprintf("key %s: no order of its %d calls is legal", key, len(ops))
		b.reject(KVLinearizable, text, picture(registerModel, info), asJSON(calls))
	case porcupine.Unknown:
		b.reject(KVLinearizable, fmt.Sprintf("key %s: undecided after %v", key, limit), asJSON(calls))
	}
}

// settle returns the calls that Porcupine has to order, all with a known outcome.
//
// A write of unknown outcome happened if a read returned its value, and before that read ended. Otherwise it is left out, and so is
// a conflict that it may have caused. Nothing else can depend on it, since clients only expect revisions that they have read or written.
func settle(calls []Call, seen map[string]Call) (ops []porcupine.Operation) {
	known, doubts := map[int64]bool{0: true}, false
	for _, c := range calls {
		if c.Outcome == OK {
			known[c.Revision] = true
		}
		doubts = doubts || c.Outcome == Unknown
	}
	for _, c := range calls {
		read, wasRead := seen[c.Value]
		switch {
		case c.Outcome == Unknown && wasRead:
			c.Revision, c.End = read.Revision, max(read.End, c.Begin)
		case c.Outcome == OK, c.Conflict && (known[c.Revision] || !doubts):
		default:
			continue
		}
		ops = append(ops, porcupine.Operation{ClientId: c.Client, Input: c, Call: int64(c.Begin), Return: int64(c.End)})
	}
	return ops
}

// register is the state of one key.
type register struct {
	value    string
	revision int64
}

var registerModel = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, _ any) (bool, any) {
		r, c := state.(register), input.(Call)
		switch {
		case c.Conflict:
			return c.Revision == r.revision && c.Expect != r.revision, r
		case c.Write:
			return c.Revision > r.revision && (!c.Conditional || c.Expect == r.revision), register{c.Value, c.Revision}
		}
		return r == register{c.Value, c.Revision}, r
	},
	DescribeOperation: func(input, _ any) string {
		switch c := input.(Call); {
		case c.Conflict:
			return fmt.Sprintf("put if at %d: is at %d", c.Expect, c.Revision)
		case c.Conditional:
			return fmt.Sprintf("put %s if at %d: %s at %d", c.Value, c.Expect, c.Outcome, c.Revision)
		case c.Write:
			return fmt.Sprintf("put %s: %s at %d", c.Value, c.Outcome, c.Revision)
		default:
			return fmt.Sprintf("get: %q at %d", c.Value, c.Revision)
		}
	},
}
