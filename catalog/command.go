package catalog

import (
	"errors"
	"fmt"

	"flotilla/catalog/internal/layout"
	"flotilla/internal/assert"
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

	kindUpgrade = 22

	kindTrust    = 23
	kindDistrust = 24
	kindSetOpen  = 25
)

// readers has the function that decodes each kind.
var readers = map[uint64]func(*wire.Reader, uint64) (Change, int){
	kindEpochBump: read[EpochBump], kindAssignShards: read[AssignShards],
	kindListNode: read[ListNode], kindRegisterNode: read[RegisterNode], kindSetNodeState: read[SetNodeState],
	kindAdmitNode: read[AdmitNode], kindReplaceNode: read[ReplaceNode], kindMoveNode: read[MoveNode],
	kindCreateGroup: read[CreateGroup], kindCreateKeyspace: read[CreateGroup], kindDeleteGroup: read[DeleteGroup], kindPlaceGroup: read[PlaceGroup],
	kindReportMembers: read[ReportMembers], kindReplicaEnded: read[ReplicaEnded], kindReplicaBroken: read[ReplicaBroken],
	kindPutToken: read[PutToken], kindSpendToken: read[SpendToken],
	kindBeginImport: read[BeginImport], kindImportKeyspace: read[BeginImport], kindEndImport: read[EndImport],
	kindUpgrade: read[Upgrade], kindTrust: read[Trust], kindDistrust: read[Distrust], kindSetOpen: read[SetOpen],
}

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

// Append implements Change.
func (c EpochBump) Append(dst []byte) []byte { return appendChange(dst, kindEpochBump, &c) }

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
	if err := r.Err(); err != nil {
		return nil, err
	}
	if version != commandVersion || readers[kind] == nil {
		return nil, fmt.Errorf("%w: version %d, kind %d", errUnknownCommand, version, kind)
	}
	change, want := readers[kind](r, kind)
	if err := r.Done(); err != nil {
		return nil, err
	}
	if fields != 2+want {
		return nil, fmt.Errorf("%w: kind %d with %d fields", errUnknownCommand, kind, fields)
	}
	return change, nil
}

// appendChange appends the command that c points to.
func appendChange(dst []byte, kind uint64, c Change) []byte {
	header := []layout.Field{layout.Uint(new(uint64(commandVersion))), layout.Uint(&kind)}
	return layout.Array(append(header, fieldsOf(c)...)...).Append(dst)
}

// read reads the fields of a command and returns how many they are.
func read[C Change](r *wire.Reader, kind uint64) (Change, int) {
	var c C
	fields := fieldsOf(&c)
	if kind == kindCreateGroup || kind == kindBeginImport {
		fields = fields[:len(fields)-1] // only the kinds for keyspaces have the name
	}
	for _, f := range fields {
		f.Read(r)
	}
	return c, len(fields)
}

// fieldsOf returns the encoding of the command that c points to.
func fieldsOf(c any) []layout.Field {
	type fields = []layout.Field
	text := func(p *string) layout.Field { return layout.Text(p, wire.MaxEntryData) } // apply refuses a long one
	switch c := c.(type) {
	case *EpochBump:
		return fields{layout.Number(&c.Term)}
	case *ListNode:
		return fields{layout.Number(&c.ID), text(&c.Addr)}
	case *RegisterNode:
		return fields{layout.Number(&c.ID), layout.Uint(&c.Generation), text(&c.Addr), text(&c.HTTP), text(&c.Version)}
	case *SetNodeState:
		return fields{layout.Number(&c.ID), layout.UpTo(&c.State, 0xff), layout.Uint(&c.IfVersion)}
	case *AdmitNode:
		return fields{layout.Number(&c.ID), layout.Uint(&c.Generation), layout.Uint(&c.Old), text(&c.Addr), text(&c.HTTP), text(&c.Version)}
	case *ReplaceNode:
		return fieldsOf(&c.AdmitNode)
	case *MoveNode:
		return fields{layout.Number(&c.ID), text(&c.Addr)}
	case *CreateGroup:
		return fields{layout.Number(&c.ID), text(&c.Kind), layout.Nodes(&c.Voters), layout.Nodes(&c.Learners), layout.Number(&c.Leader), nameField(&c.Name)}
	case *DeleteGroup:
		return fields{layout.Number(&c.ID)}
	case *PlaceGroup:
		return fields{layout.Number(&c.ID), layout.Nodes(&c.Voters), layout.Nodes(&c.Learners), layout.Number(&c.Leader), layout.Uint(&c.IfVersion)}
	case *ReportMembers:
		return fields{layout.Number(&c.ID), layout.Members(&c.Members)}
	case *ReplicaEnded:
		return fields{layout.Number(&c.ID), layout.Number(&c.Node), layout.Uint(&c.Generation), layout.Number(&c.Index)}
	case *ReplicaBroken:
		return fields{layout.Number(&c.ID), layout.Number(&c.Node), layout.Uint(&c.Generation), layout.Number(&c.Since)}
	case *AssignShards:
		return fields{layout.List(&c.Claims, maxClaims, claimField), layout.Uint(&c.IfVersion)}
	case *PutToken:
		return fields{hashField(&c.Hash), layout.Number(&c.Expires), layout.Number(&c.Now)}
	case *SpendToken:
		return fields{hashField(&c.Hash), layout.Number(&c.Now), layout.Number(&c.Node)}
	case *BeginImport:
		return fields{text(&c.Kind), layout.Number(&c.Node), layout.Uint(&c.Token), nameField(&c.Name)}
	case *Upgrade:
		return fields{layout.Nodes(&c.Seen)}
	case *Trust:
		return fields{layout.Number(&c.ID), layout.List(&c.Authorities, MaxAuthorities, authorityField)}
	case *Distrust:
		return fields{layout.Number(&c.ID), layout.List(&c.Fingerprints, MaxAuthorities, hashField)}
	case *SetOpen:
		return fields{layout.Number(&c.ID), layout.Bool(&c.Open)}
	case *EndImport:
		return fields{layout.Number(&c.ID), layout.Uint(&c.Token), layout.Bool(&c.Made)}
	}
	assert.That(false, "catalog: %T has no encoding", c)
	return nil
}

func claimField(c *Claim) layout.Field {
	return layout.Array(layout.UpTo(&c.From, wire.Shards), layout.UpTo(&c.To, wire.Shards), layout.Number(&c.Group))
}
