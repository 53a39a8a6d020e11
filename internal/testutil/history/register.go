// Package history checks the requests and answers that the clients of a test have recorded. Check
// decides whether a finite history is linearizable. WriteLog is for keys that are written
// throughout a long run, and checks their reads.
//
// No two writes may have the same value. The checks tell from a read's value which write it
// has seen.
package history

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// These are the errors of a failed check. ErrUndecided means that the search has timed out.
var (
	ErrNotLinearizable = errors.New("not linearizable")
	ErrRefusedApplied  = errors.New("a refused write was applied")
	ErrUndecided       = errors.New("undecided")
)

// Outcome is what a client knows about the effect of its request.
type Outcome int

// The outcomes. A read that fails is Refused, since it has no effect.
const (
	OK      Outcome = iota // answered
	Refused                // certainly without effect
	Unknown                // a write that may have been applied, or may still be
)

// String returns "ok", "refused" or "unknown".
func (o Outcome) String() string { return [...]string{"ok", "refused", "unknown"}[o] }

// Kind is what an Op does to its key.
type Kind string

// The kinds of operations.
const (
	Get Kind = "get"
	Put Kind = "put"
	// PutIfRevision requires the key to have IfRevision, where 0 means that it must not exist.
	PutIfRevision Kind = "put if revision"
	PutIfValue    Kind = "put if value" // requires the key to hold IfValue
	Delete        Kind = "delete"       // in package kv, requires the key to exist
)

// Op is one request for a key, with its answer. Begin and End are the times at which it was sent
// and answered. The request was made to flotilla's key-value store (package kv), or to etcd's API
// if Etcd is set.
type Op struct {
	Client     int
	Begin, End time.Duration
	Kind       Kind
	Key, Value string
	IfRevision int64
	IfValue    string

	Outcome Outcome
	// Conflict says that a write had no effect because its condition did not hold.
	Conflict bool
	// Found is the value that a Get returned. It is empty if the key did not exist.
	Found string
	// Revision is the revision that a write has created. For a Get or a conflict it is the key's
	// revision, or 0 if the key did not exist. If the Outcome is Unknown, Revision is normally 0. A
	// test sets it if it has learned in another way that the write was applied.
	Revision int64
	// Etcd says that the answer comes from etcd's API. Revision is then always the revision of the
	// whole store, and a write also returns the previous value in Found.
	Etcd bool
}

// Result is what Check found.
type Result struct {
	// Ordered counts the operations that were passed to Porcupine, the library that searches for a
	// linearizable order.
	Ordered int
	// Err is nil, or wraps one of this package's errors.
	Err  error
	info porcupine.LinearizationInfo
}

// Visualize writes a web page that shows the history of the key that is not linearizable.
func (r Result) Visualize(path string) error {
	return porcupine.VisualizePath(registerModel, r.info, path)
}

// Check decides whether ops are linearizable. It assumes that no key exists at the start. It checks
// each key separately, and stops at the first that fails. timeout limits the search for one key,
// and zero means no limit.
func Check(ops []Op, timeout time.Duration) (r Result) {
	byKey := map[string][]Op{}
	for _, op := range ops {
		byKey[op.Key] = append(byKey[op.Key], op)
	}

	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		resolved, err := resolve(byKey[key])
		if err == nil {
			var result porcupine.CheckResult
			result, r.info = porcupine.CheckOperationsVerbose(registerModel, resolved, timeout)
			switch result {
			case porcupine.Illegal:
				err = fmt.Errorf("its %d operations are %w", len(resolved), ErrNotLinearizable)
			case porcupine.Unknown:
				err = fmt.Errorf("%w after %v", ErrUndecided, timeout)
			}
		}
		r.Ordered += len(resolved)
		if err != nil {
			r.Err = fmt.Errorf("key %s: %w", key, err)
			break
		}
	}
	return r
}

// resolve prepares the operations on one key for Porcupine. It decides the unknown outcomes first,
// so that Porcupine need not try both cases of each:
//
//   - If a read returned the value of a put with an unknown outcome, that put was applied before
//     the read ended.
//   - If no read did, the put is left out.
//
// A put that is left out may have been applied all the same, and have made another write fail with
// a conflict. So a conflict at a revision that no successful answer has shown is left out too.
// Nothing else can depend on such a put, since a client's condition only names a revision that the
// client has read or written.
func resolve(ops []Op) (resolved []porcupine.Operation, _ error) {
	seen := gatherEvidence(ops)
	for _, op := range ops {
		_, wasRead := seen.firstRead[op.Value]
		if wasRead && (op.Outcome == Refused || op.Conflict) {
			return nil, fmt.Errorf("%w: %q was read", ErrRefusedApplied, op.Value)
		}
		if settled, keep := seen.settle(op); keep {
			resolved = append(resolved, porcupine.Operation{
				ClientId: settled.Client,
				Input:    settled,
				Call:     int64(settled.Begin),
				Return:   int64(settled.End),
			})
		}
	}
	return resolved, nil
}

// evidence is what the operations on one key show about each other's outcomes.
type evidence struct {
	firstRead map[string]Op  // for each value, the read of it that ended first
	revisions map[int64]bool // 0, and the revisions in successful answers
	uncertain bool           // whether some write may or may not have happened
}

func gatherEvidence(ops []Op) evidence {
	e := evidence{firstRead: map[string]Op{}, revisions: map[int64]bool{0: true}}
	for _, op := range ops {
		if op.Outcome == Unknown && op.Revision == 0 {
			e.uncertain = true
		}
		if op.Outcome != OK || op.Conflict {
			continue
		}
		e.revisions[op.Revision] = true
		if op.Kind != Get || op.Found == "" {
			continue
		}
		if first, found := e.firstRead[op.Found]; !found || op.End < first.End {
			e.firstRead[op.Found] = op
		}
	}
	return e
}

// settle returns op as Porcupine is to see it. keep is false if op is to be left out.
func (e evidence) settle(op Op) (settled Op, keep bool) {
	if op.Conflict {
		mayBeWithLeftOutWrite := e.uncertain && !e.revisions[op.Revision]
		return op, !mayBeWithLeftOutWrite
	}
	if op.Outcome != Unknown {
		return op, op.Outcome == OK
	}

	if op.Revision != 0 {
		// The write was applied, at some time after it began.
		op.End = math.MaxInt64
		return op, true
	}
	read, wasRead := e.firstRead[op.Value]
	if !wasRead {
		return op, false
	}
	// A read has shown the put, so it was applied at that revision, before the read ended.
	op.Revision = read.Revision
	op.End = max(read.End, op.Begin)
	return op, true
}

// register is the state of one key in Porcupine's model.
type register struct {
	value    string
	revision int64 // the revision of the last put; 0 if the key does not exist
	latest   int64 // the highest revision in an answer so far
}

// step reports whether op may come next, and returns the state after it. Besides the value and the
// condition, it checks the revision in the answer:
//
//   - A write that takes effect must have a revision above all that were seen before.
//   - Any other answer of etcd's API has the revision of the whole store, which must not fall.
//   - Any other answer of package kv has the key's own revision.
func (r register) step(op Op) (bool, register) {
	writes := r.writtenBy(op)
	// Reads return the value, and so do answered writes of etcd's API.
	returnsValue := op.Kind == Get || (op.Etcd && op.Outcome != Unknown)
	foundRight := !returnsValue || op.Found == r.value
	// A write reports a conflict exactly if it does not take effect.
	conflictRight := op.Kind == Get || writes != op.Conflict
	switch {
	case !foundRight || !conflictRight:
		return false, r
	case writes && op.Kind == Delete:
		return op.Revision > r.latest, register{latest: op.Revision}
	case writes:
		return op.Revision > r.latest, register{op.Value, op.Revision, op.Revision}
	case op.Etcd:
		return op.Revision >= r.latest, register{r.value, r.revision, op.Revision}
	}
	return op.Revision == r.revision, r
}

// writtenBy reports whether op is a write whose condition holds in state r.
func (r register) writtenBy(op Op) bool {
	switch op.Kind {
	case Put:
		return true
	case PutIfRevision:
		return op.IfRevision == r.revision
	case PutIfValue:
		return op.IfValue == r.value
	case Delete:
		return op.Etcd || r.revision != 0
	}
	return false
}

var registerModel = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, _ any) (bool, any) { return state.(register).step(input.(Op)) },
	DescribeOperation: func(input, _ any) string {
		op := input.(Op)
		request := fmt.Sprint(op.Kind, " ", op.Value)
		switch op.Kind {
		case Get:
			return fmt.Sprintf("get: %q at %d", op.Found, op.Revision)
		case PutIfRevision:
			request = fmt.Sprintf("put %s if at %d", op.Value, op.IfRevision)
		case PutIfValue:
			request = fmt.Sprintf("put %s if %q", op.Value, op.IfValue)
		}
		if op.Conflict {
			return fmt.Sprintf("%s: conflict at %d", request, op.Revision)
		}
		return fmt.Sprintf("%s: %s at %d", request, op.Outcome, op.Revision)
	},
}
