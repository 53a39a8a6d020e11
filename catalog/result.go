package catalog

import (
	"fmt"

	"flotilla/raft/wire"
)

// Outcome says whether a command of the catalog has changed it, and if not, why not. The numbers of
// the outcomes never change.
type Outcome uint8

// The outcomes. All but the first two are refusals: nothing was changed.
const (
	// Done: the command has changed the catalog.
	Done Outcome = 1
	// Unchanged: the catalog already was as the command asks.
	Unchanged Outcome = 2
	// RefusedGeneration: the node is registered with another data directory, which its generation
	// identifies. A node that gets this outcome for its own directory must not serve.
	RefusedGeneration Outcome = 3
	// RefusedUnknown: no such node or group.
	RefusedUnknown Outcome = 4
	// RefusedRemoved: the node was removed from the cluster, and its id cannot be used again.
	RefusedRemoved Outcome = 5
	// RefusedVersion: the command names the version of the topology or routing on which it was
	// based, and that version has changed since.
	RefusedVersion Outcome = 6
	// RefusedTerm: the command names a Raft term, but was committed in a log entry of another term.
	RefusedTerm Outcome = 7
	// RefusedInvalid: the command is malformed, exceeds a limit or would break an invariant of the
	// catalog.
	RefusedInvalid Outcome = 8
	// RefusedQuorum: too few voters of the group would be left.
	RefusedQuorum Outcome = 9
	// RefusedName: another group or import has the name already. Result.Value is its id.
	RefusedName Outcome = 10
	// RefusedSkipped: the group id must not be used. When group 0 is recovered from a lost quorum,
	// it skips a range of ids, because the lost nodes may have used them. Result.Value is the first
	// id after that range.
	RefusedSkipped Outcome = 11
	// RefusedReserved: the name is free, but is reserved for another tenant.
	RefusedReserved Outcome = 12

	maxOutcome = RefusedReserved
)

// String returns the outcome in words.
func (o Outcome) String() string {
	if o == 0 || o > maxOutcome {
		return fmt.Sprintf("outcome %d", uint8(o))
	}
	return [...]string{
		Done:              "done",
		Unchanged:         "unchanged",
		RefusedGeneration: "refused: another data directory holds this node's identity",
		RefusedUnknown:    "refused: the node or group does not exist, or no longer exists",
		RefusedRemoved:    "refused: the node was removed from the cluster",
		RefusedVersion:    "refused: a concurrent change came first",
		RefusedTerm:       "refused: proposed in another term",
		RefusedInvalid:    "refused: invalid",
		RefusedQuorum:     "refused: too few voters of the group would be left",
		RefusedName:       "refused: the name is taken",
		RefusedSkipped:    "refused: a recovery of group 0 has skipped this id, because the lost nodes may have used it",
		RefusedReserved:   "refused: the name is reserved for another tenant",
	}[o]
}

// Refused reports whether the command changed nothing although it asked for a change.
func (o Outcome) Refused() bool { return o > Unchanged }

// Result is the answer to one command, the same on every node.
type Result struct {
	Outcome Outcome
	// The meaning of Value is described in the comment of each command. After a refusal it is the
	// number that caused the refusal, such as an id or a limit.
	Value uint64
}

// Append appends the encoding of r, which is an array of the outcome and the value.
func (r Result) Append(dst []byte) []byte { return codec.Append(dst, &r) }

// ParseResult reads what Append appends.
func ParseResult(b []byte) (Result, error) {
	r := wire.NewReader(b)
	var res Result
	codec.Read(r, &res)
	if r.Err() == nil && (res.Outcome == 0 || res.Outcome > maxOutcome) {
		r.Fail("outcome", wire.ErrInvalid)
	}
	if err := r.Done(); err != nil {
		return Result{}, fmt.Errorf("metadata result: %w", err)
	}
	return res, nil
}
