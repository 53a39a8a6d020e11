package catalog

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// commandVersion is the first value of every encoded command. To extend a command, add a new kind
// rather than fields to an existing kind.
const commandVersion = 1

// errUnknownCommand says that a command is of a kind or version that this version of flotilla does
// not know.
var errUnknownCommand = errors.New("unknown command")

// The kinds of commands. Values never change, and are never used again.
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

	kindSetWishes = 26
	kindSetZone   = 27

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
)

// readers has the function that decodes each kind.
var readers = map[uint64]func(*wire.Reader, int) Change{
	kindEpochBump:      read[EpochBump],
	kindAssignShards:   read[AssignShards],
	kindListNode:       read[ListNode],
	kindRegisterNode:   read[RegisterNode],
	kindSetNodeState:   read[SetNodeState],
	kindAdmitNode:      read[AdmitNode],
	kindReplaceNode:    read[ReplaceNode],
	kindMoveNode:       read[MoveNode],
	kindCreateGroup:    read[CreateGroup],
	kindCreateKeyspace: read[CreateGroup],
	kindDeleteGroup:    read[DeleteGroup],
	kindPlaceGroup:     read[PlaceGroup],
	kindReportMembers:  read[ReportMembers],
	kindReplicaEnded:   read[ReplicaEnded],
	kindReplicaBroken:  read[ReplicaBroken],
	kindPutToken:       read[PutToken],
	kindSpendToken:     read[SpendToken],
	kindBeginImport:    read[BeginImport],
	kindImportKeyspace: read[BeginImport],
	kindEndImport:      read[EndImport],
	kindUpgrade:        read[Upgrade],
	kindTrust:          read[Trust],
	kindDistrust:       read[Distrust],
	kindSetOpen:        read[SetOpen],
	kindSetWishes:      read[SetWishes],
	kindSetZone:        read[SetZone],
	kindRevoke:         read[Revoke],
	kindUnrevoke:       read[Unrevoke],
	kindSetSuspended:   read[SetSuspended],
	kindPrepareSwap:    read[PrepareSwap],
	kindSwap:           read[Swap],
	kindSetBackup:      read[SetBackup],
	kindDiscard:        read[Discard],
	kindRaiseLevel:     read[RaiseLevel],
	kindRecover:        read[Recover],
	kindShutOut:        read[ShutOut],
	kindSetMissing:     read[SetMissing],
	kindSetTenant:      read[SetTenant],
	kindSetStandby:     read[SetStandby],
	kindSetIssuers:     read[SetIssuers],
}

// Change is one command of group 0, which changes the catalog. Only types of this package
// implement it.
type Change interface {
	// Append appends the command's encoding [version, kind, fields...].
	Append(dst []byte) []byte
	// apply carries the command out on s. Earlier views share the slices of s, so apply replaces a
	// slice rather than writing to it. It is deterministic, and decides by s and the entry's
	// term alone.
	apply(s *pendingView, term wire.Term) Result
}

// EpochBump counts one acquisition of leadership of group 0. The new leader proposes it with its
// term. Result.Value is the epoch after it.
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

// VetChange returns an error unless command is a command of group 0. An application that proposes
// other bytes most likely meant them for a data group.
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
	fields := r.ArrayLen(maxText)
	version, kind := r.Uint(), r.Uint()
	if err := r.Err(); err != nil {
		return nil, err
	}
	if version != commandVersion || readers[kind] == nil {
		return nil, fmt.Errorf("%w: version %d, kind %d", errUnknownCommand, version, kind)
	}

	// The first two fields, the version and the kind, have been read.
	change := readers[kind](r, fields-2)
	if len(b) > wire.MaxEntryData {
		r.Fail("command", wire.ErrLimit)
	}
	// CreateGroup and BeginImport each have two kinds, one with the name of a keyspace and one
	// without. The kind must agree with the name.
	if hasName(change) != (kind == kindCreateKeyspace || kind == kindImportKeyspace) {
		r.Fail("name of a keyspace", wire.ErrInvalid)
	}
	if err := r.Done(); err != nil {
		return nil, err
	}
	return change, nil
}

// appendChange appends the command that c points to.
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
