package mvccwire

import (
	"slices"

	"flotilla/internal/format/ownfield"
)

// despiteField is the extension field that DespiteRetirement adds. etcd's requests have no field of
// this number.
const despiteField = 1003

// Retire returns the command that retires a keyspace, or undoes that. A keyspace is retired when a
// restore has given its name to another. It then refuses the writes of clients with ErrRetired, so
// that a node that has not heard of the restore cannot write to the old keyspace. Writes that are
// marked with DespiteRetirement still pass.
func Retire(on bool) []byte { return AppendBool([]byte{byte(OpRetire)}, ownfield.RetireOn, on) }

// DespiteRetirement returns a copy of command with a mark that lets it pass a retirement or a seal.
// A node adds the mark if an operator has resumed the old keyspace, so that the write is intended.
func DespiteRetirement(command []byte) []byte {
	return AppendBool(slices.Clip(command), despiteField, true)
}

// CutDespiteRetirement looks for the mark of DespiteRetirement in message, which is a command
// without its first byte, the operation. It returns the part before the mark, and whether there is
// a mark. Without one it returns the whole message.
func CutDespiteRetirement(message []byte) (before []byte, found bool) {
	return cutMark(message, despiteField)
}

func cutMark(message []byte, field int) (before []byte, found bool) {
	for f, rest := (Fields{Rest: message}), message; f.Next(); rest = f.Rest {
		if f.Number == field {
			return message[:len(message)-len(rest)], true
		}
	}
	return message, false
}
