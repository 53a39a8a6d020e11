package mvccwire

import (
	"slices"

	"flotilla/internal/format/ownfield"
)

// presentField is the extension field that OfPresent adds. etcd's requests have no field of this
// number.
const presentField = 1007

// NoSuccessor stands for the successor in the seal of a keyspace that is about to be deleted or set
// aside. No group has this id.
const NoSuccessor = 1 << 62

// Seal returns the command that seals a keyspace for the group that is about to take its name. From
// then on it refuses clients' writes, queries that have the mark of OfPresent, and each change of
// its quota, fences and link, with ErrSealed. The answer is its state.Head, which is thus final. A
// keyspace that is sealed for another group refuses the command with ErrSealed.
//
// The command is a form of Retire.
func Seal(successor uint64) []byte {
	return AppendInt(Retire(true), ownfield.RetireSuccessor, int64(successor))
}

// Unseal returns the command that lifts the seal for successor, and no other.
func Unseal(successor uint64) []byte {
	return AppendInt(Retire(false), ownfield.RetireSuccessor, int64(successor))
}

// OfPresent returns a copy of query with a mark which says that the caller takes the keyspace for
// the present owner of its name. A keyspace that is retired or sealed refuses such a query.
func OfPresent(query []byte) []byte { return AppendBool(slices.Clip(query), presentField, true) }

// CutOfPresent is like CutDespiteRetirement, for the mark of OfPresent.
func CutOfPresent(message []byte) (before []byte, found bool) { return cutMark(message, presentField) }
