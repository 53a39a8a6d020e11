package mvccwire

import (
	"slices"

	"flotilla/internal/format/ownfield"
)

// despiteField is the extension field that DespiteRetirement adds. etcd's requests have no field of
// this number.
const despiteField = 1003

// Retire returns the command that says whether a restore has given the keyspace's name to another.
// From then on, the writes of clients are refused with ErrRetired, unless they are marked with
// DespiteRetirement.
func Retire(on bool) []byte { return AppendBool([]byte{byte(OpRetire)}, ownfield.RetireOn, on) }

// DespiteRetirement returns a copy of command which says that its node knows that the keyspace is
// retired.
func DespiteRetirement(command []byte) []byte {
	return AppendBool(slices.Clip(command), despiteField, true)
}

// CutDespiteRetirement returns what precedes that field in the message of a command, or all of it.
func CutDespiteRetirement(message []byte) (before []byte, found bool) {
	for f, rest := (Fields{Rest: message}), message; f.Next(); rest = f.Rest {
		if f.Number == despiteField {
			return message[:len(message)-len(rest)], true
		}
	}
	return message, false
}
