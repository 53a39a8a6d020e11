package catalog

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// commandVersion is the first value of every command. Fields are never added to a kind: a new kind is.
const commandVersion = 1

// errUnknownCommand says that a command is of a kind or version that this version of flotilla does not know.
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

	maxKindOfChange = kindImportKeyspace
)

// Change is one metadata command, a type of this package.
type Change interface {
	// Append appends the command's encoding [version, kind, fields...].
	Append(dst []byte) []byte
	// apply changes s, replacing slices rather than writing to them. It is deterministic, and decides by s
	// and the entry's term alone.
	apply(s *draft, term wire.Term) Result
}

// EpochBump counts one acquisition of leadership of group 0. The new leader proposes it with its
// term. Result.Value is the epoch after it.
type EpochBump struct{ Term wire.Term }

func header(dst []byte, fields int, kind uint64) []byte {
	return wire.AppendUint(wire.AppendUint(wire.AppendArray(dst, 2+fields), commandVersion), kind)
}

// Append implements Change.
func (c EpochBump) Append(dst []byte) []byte {
	return wire.AppendUint(header(dst, 1, kindEpochBump), uint64(c.Term))
}

// Encode returns c's encoding, or an error if ParseChange would reject it. An unreadable command in the log stops group 0, so
// check every command with Encode or ParseChange before proposing it.
func Encode(c Change) ([]byte, error) {
	b := c.Append(nil)
	if _, err := ParseChange(b); err != nil {
		return nil, fmt.Errorf("encode %T: %w", c, err)
	}
	return b, nil
}

// VetChange rejects bytes that are not a command of group 0. Most likely an application meant them for a data group.
func VetChange(command []byte) error {
	if _, err := ParseChange(command); err != nil {
		return fmt.Errorf("group 0 is the cluster's own, data groups begin at 1: %w", err)
	}
	return nil
}

// ParseChange reads what Append appends. Whatever it cannot read is an error: skipping it would make
// replicas differ.
func ParseChange(b []byte) (Change, error) {
	r := wire.NewReader(b)
	fields := r.ArrayLen(maxText)
	version, kind := r.Uint(), r.Uint()
	if r.Err() == nil && (version != commandVersion || kind == 0 || kind == kindReserved || kind > maxKindOfChange) {
		return nil, fmt.Errorf("%w: version %d, kind %d", errUnknownCommand, version, kind)
	}
	change, want := readChange(r, kind)
	if err := r.Done(); err != nil {
		return nil, err
	}
	if fields != 2+want {
		return nil, fmt.Errorf("%w: kind %d with %d fields", errUnknownCommand, kind, fields)
	}
	return change, nil
}

// readChange reads the fields of a kind and returns how many they are.
func readChange(r *wire.Reader, kind uint64) (Change, int) {
	node := func() wire.NodeID { return wire.NodeID(r.UintMax(uint64(wire.MaxNodeID))) }
	group := func() wire.GroupID { return wire.GroupID(r.UintMax(wire.MaxNumber)) }
	switch kind {
	case kindEpochBump:
		return EpochBump{Term: wire.Term(r.UintMax(wire.MaxNumber))}, 1
	case kindRegisterNode:
		return RegisterNode{
			ID: node(), Generation: wire.Generation(r.Uint()),
			Addr: r.String(wire.MaxEntryData), HTTP: r.String(wire.MaxEntryData), Version: r.String(wire.MaxEntryData),
		}, 5
	case kindListNode:
		return ListNode{ID: node(), Addr: r.String(wire.MaxEntryData)}, 2
	case kindSetNodeState:
		return SetNodeState{ID: node(), State: NodeState(r.UintMax(0xff)), IfVersion: r.Uint()}, 3
	case kindAssignShards:
		return AssignShards{Claims: readClaims(r), IfVersion: r.Uint()}, 2
	case kindAdmitNode, kindReplaceNode:
		c := AdmitNode{
			ID: node(), Generation: wire.Generation(r.Uint()), Old: wire.Generation(r.Uint()),
			Addr: r.String(wire.MaxEntryData), HTTP: r.String(wire.MaxEntryData), Version: r.String(wire.MaxEntryData),
		}
		if kind == kindReplaceNode {
			return ReplaceNode{c}, 6
		}
		return c, 6
	case kindCreateGroup, kindCreateKeyspace:
		c := CreateGroup{ID: group(), Kind: r.String(wire.MaxEntryData), Voters: wire.ReadNodes(r), Learners: wire.ReadNodes(r), Leader: node()}
		c.Name = readName(r, kind == kindCreateKeyspace)
		return c, withName(5, c.Name)
	case kindDeleteGroup:
		return DeleteGroup{ID: group()}, 1
	case kindPlaceGroup:
		return PlaceGroup{ID: group(), Voters: wire.ReadNodes(r), Learners: wire.ReadNodes(r), Leader: node(), IfVersion: r.Uint()}, 5
	case kindReportMembers:
		return ReportMembers{ID: group(), Members: wire.ReadMembership(r)}, 2
	case kindReplicaEnded:
		return ReplicaEnded{ID: group(), Node: node(), Generation: wire.Generation(r.Uint()), Index: wire.Index(r.UintMax(wire.MaxNumber))}, 4
	case kindReplicaBroken:
		return ReplicaBroken{ID: group(), Node: node(), Generation: wire.Generation(r.Uint()), Since: wire.Index(r.UintMax(wire.MaxNumber))}, 4
	case kindMoveNode:
		return MoveNode{ID: node(), Addr: r.String(wire.MaxEntryData)}, 2
	case kindPutToken, kindSpendToken:
		return readTokenChange(r, kind)
	case kindBeginImport, kindImportKeyspace, kindEndImport:
		return readImportChange(r, kind)
	}
	return nil, 0
}
