package catalog

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// The catalog is the state machine of group 0, and changes only through commands in that group's
// log. Each command is a struct that implements Change. It is encoded as an array of
// commandVersion, a number for its kind, and the fields of the struct in order. This file has the
// kinds, and encodes and decodes the commands.

// commandVersion is the first value of every encoded command. To extend a command, add a new kind
// rather than fields to an existing kind.
const commandVersion = 1

// errUnknownCommand says that a command is of a kind or version that this version of flotilla does
// not know.
var errUnknownCommand = errors.New("unknown command")

// The kinds of commands. They are stored in logs, so a number never changes, and is never given to
// another kind.
const (
	kindEpochBump    = 1
	kindRegisterNode = 2
	kindListNode     = 3
	kindSetNodeState = 4
	kindReserved     = 5 // no released version proposed it
	kindAssignShards = 6

	kindAdmitNode     = 7
	kindCreateGroup   = 8
	kindDeleteGroup   = 9
	kindPlaceGroup    = 10
	kindReportMembers = 11
	kindMoveNode      = 12
	kindPutToken      = 13
	kindSpendToken    = 14
	kindReplicaEnded  = 15
	kindReplicaBroken = 16
	kindReplaceNode   = 17
	kindBeginImport   = 18
	kindEndImport     = 19

	kindCreateKeyspace = 20
	kindImportKeyspace = 21

	kindUpgrade = 22

	kindTrust    = 23
	kindDistrust = 24
	kindSetOpen  = 25

	kindSetGroupSettings = 26
	kindSetZone          = 27

	kindRevoke       = 28
	kindUnrevoke     = 29
	kindSetSuspended = 30
	kindPrepareSwap  = 32
	kindSwap         = 33
	kindSetBackup    = 34
	kindDiscard      = 35

	kindRaiseLevel = 36
	kindRecover    = 37

	kindShutOut    = 38
	kindSetMissing = 45
	kindSetTenant  = 46
	kindSetStandby = 48
	kindSetIssuers = 49

	kindSetAside       = 60
	kindKeep           = 61
	kindSwapWithPolicy = 62

	kindReplaceNodeLate = 63

	kindReuseName = 64

	kindCorrectRevocation = 65

	kindAddFollower     = 67
	kindReleaseFollower = 68
)

// readers maps each kind to the function that decodes it. The function's second argument is the
// number of fields to read.
var readers = map[uint64]func(*wire.Reader, int) Change{
	kindEpochBump:        read[EpochBump],
	kindAssignShards:     read[AssignShards],
	kindListNode:         read[ListNode],
	kindRegisterNode:     read[RegisterNode],
	kindSetNodeState:     read[SetNodeState],
	kindAdmitNode:        read[AdmitNode],
	kindReplaceNode:      read[ReplaceNode],
	kindMoveNode:         read[MoveNode],
	kindCreateGroup:      read[CreateGroup],
	kindCreateKeyspace:   read[CreateGroup],
	kindDeleteGroup:      read[DeleteGroup],
	kindPlaceGroup:       read[PlaceGroup],
	kindReportMembers:    read[ReportMembers],
	kindReplicaEnded:     read[ReplicaEnded],
	kindReplicaBroken:    read[ReplicaBroken],
	kindPutToken:         read[PutToken],
	kindSpendToken:       read[SpendToken],
	kindBeginImport:      read[BeginImport],
	kindImportKeyspace:   read[BeginImport],
	kindEndImport:        read[EndImport],
	kindUpgrade:          read[Upgrade],
	kindTrust:            read[Trust],
	kindDistrust:         read[Distrust],
	kindSetOpen:          read[SetOpen],
	kindSetGroupSettings: read[SetGroupSettings],
	kindSetZone:          read[SetZone],
	kindRevoke:           read[Revoke],
	kindUnrevoke:         read[Unrevoke],
	kindSetSuspended:     read[SetSuspended],
	kindPrepareSwap:      read[PrepareSwap],
	kindSwap:             read[Swap],
	kindSetBackup:        read[SetBackup],
	kindDiscard:          read[Discard],
	kindRaiseLevel:       read[RaiseLevel],
	kindRecover:          read[Recover],
	kindShutOut:          read[ShutOut],
	kindSetMissing:       read[SetMissing],
	kindSetTenant:        read[SetTenant],
	kindSetStandby:       read[SetStandby],
	kindSetIssuers:       read[SetIssuers],
	kindSetAside:         read[SetAside],
	kindKeep:             read[Keep],
	kindSwapWithPolicy:   read[SwapWithPolicy],

	kindReplaceNodeLate: read[ReplaceNodeLate],
	kindReuseName:       read[ReuseName],

	kindCorrectRevocation: read[CorrectRevocation],

	kindAddFollower:     read[AddFollower],
	kindReleaseFollower: read[ReleaseFollower],
}

// Change is one command of group 0, which changes the catalog. Only types of this package
// implement it.
type Change interface {
	// Append appends the command's encoding [version, kind, fields...].
	Append(dst []byte) []byte
	// apply carries the command out on s, the working copy of the catalog's state. s shares its
	// slices with the views that were published earlier, so apply replaces a slice rather than
	// writing to it. apply must be deterministic: its result depends only on the command, on s, and
	// on term, which is the Raft term of the command's entry.
	apply(s *pendingView, term wire.Term) Result
}

// EpochBump raises the cluster's epoch by one. Each new leader of group 0 proposes an EpochBump
// with its own term. The command's Result.Value is the new epoch.
type EpochBump struct{ Term wire.Term }

// Append implements Change.
func (c EpochBump) Append(dst []byte) []byte { return appendChange(dst, kindEpochBump, &c) }

// Encode returns c's encoding, or an error if ParseChange would reject it. An unreadable command in
// the log stops group 0, so check every command with Encode or ParseChange before proposing it.
func Encode(c Change) ([]byte, error) {
	b := c.Append(nil)
	if _, err := ParseChange(b); err != nil {
		return nil, fmt.Errorf("encode %T: %w", c, err)
	}
	return b, nil
}

// VetChange returns an error unless command is a valid command of group 0. The error points to the
// data groups, because an application that proposes other bytes most likely meant them for one
// of those.
func VetChange(command []byte) error {
	if _, err := ParseChange(command); err != nil {
		return fmt.Errorf("group 0 is the cluster's own, data groups begin at 1: %w", err)
	}
	return nil
}

// ParseChange decodes what Change.Append wrote. An unknown or malformed command is an error,
// because skipping it would make replicas differ.
func ParseChange(b []byte) (Change, error) {
	r := wire.NewReader(b)
	// maxText serves here only as a generous bound on the number of values in the array.
	fields := r.ArrayLen(maxText)
	version, kind := r.Uint(), r.Uint()
	if err := r.Err(); err != nil {
		return nil, err
	}
	if version != commandVersion || readers[kind] == nil {
		return nil, fmt.Errorf("%w: version %d, kind %d", errUnknownCommand, version, kind)
	}

	// Two values of the array, the version and the kind, have been read already.
	change := readers[kind](r, fields-2)
	if len(b) > wire.MaxEntryData {
		r.Fail("command", wire.ErrLimit)
	}
	// CreateGroup and BeginImport each have two kinds, one for a command with the name of a
	// keyspace and one for a command without. Reject a command that has a name but the nameless
	// kind, or the other way round.
	if hasName(change) != (kind == kindCreateKeyspace || kind == kindImportKeyspace) {
		r.Fail("name of a keyspace", wire.ErrInvalid)
	}
	if err := r.Done(); err != nil {
		return nil, err
	}
	return change, nil
}

// appendChange appends the encoding of a command to dst. c must be a pointer to the command.
func appendChange(dst []byte, kind uint64, c Change) []byte {
	return codec.Append(dst, c, commandVersion, kind)
}

// read decodes a command of type C that has the given number of fields. Texts may be of any length
// here; apply refuses those that are too long.
func read[C Change](r *wire.Reader, fields int) Change {
	var c C
	codec.ReadFields(r, &c, fields)
	return c
}

// hasName reports whether c creates or imports a keyspace by name. Such a command has a kind of its
// own, because version 0.1 cannot read the name.
func hasName(c Change) bool {
	create, _ := c.(CreateGroup)
	begin, _ := c.(BeginImport)
	return create.Name != "" || begin.Name != ""
}
