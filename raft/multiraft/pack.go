package multiraft

import (
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// packVersion is the version of the format in which commands are packed into a log entry.
//
// Commands that are proposed together share one entry. The data of an entry of kind EntryData is a
// MessagePack array. Its first element is the version, and one to maxPackedCommands commands follow
// as byte strings. The result of a command is identified by the entry's index and the command's
// position.
const packVersion = 1

// taggedPackVersion is the version of an entry in which some command has a tag (claim.go). Each
// command then follows the id of its tag, or 0 if it has none.
const taggedPackVersion = 2

// maxUnpackedCommands bounds the commands that are read from one entry. It is higher than
// maxPackedCommands, the limit for writing. So a later release can raise that limit, and nodes of
// this release can still read its entries.
const maxUnpackedCommands = 1 << 16

// packOverhead is the most bytes that packing adds to one command: the id of its tag, and a header
// with the command's length.
const packOverhead = 9 + 5

// countForNextEntry returns how many of props go into the next entry, at least one. Commands are
// packed up to the limits. A membership change gets an entry of its own, and so does a barrier
// (p.empty), which is an entry without content.
func countForNextEntry(props []*proposal) int {
	size := 0
	for n, p := range props {
		size += len(p.data) + packOverhead
		switch {
		case p.change != nil || p.empty:
			// End the entry before p. If p is the first proposal, it makes up the entry alone.
			return max(n, 1)
		case n > 0 && (n >= maxPackedCommands || size > maxPackedBytes):
			return n
		}
	}
	return len(props)
}

// packOne encodes one command into an entry's data.
func packOne(data []byte) []byte {
	return pack([]*proposal{{data: data}})
}

// pack encodes the commands of props into one entry's data, in an allocation of its own.
func pack(props []*proposal) []byte {
	// The version takes one byte. The rest is enough for the array's header.
	size := 2 + packOverhead
	for _, p := range props {
		size += len(p.data) + packOverhead
	}
	tagged := slices.ContainsFunc(props, (*proposal).isTagged)
	version, elements := uint64(packVersion), len(props)
	if tagged {
		version, elements = taggedPackVersion, 2*len(props)
	}

	dst := wire.AppendArray(make([]byte, 0, size), 1+elements)
	dst = wire.AppendUint(dst, version)
	for _, p := range props {
		if tagged {
			dst = wire.AppendUint(dst, p.tag.id)
		}
		dst = appendCommand(dst, p.data)
	}
	return dst
}

// appendCommand appends one command; nil and empty are the same command.
func appendCommand(dst, data []byte) []byte {
	if data == nil {
		data = []byte{}
	}
	return wire.AppendBytes(dst, data)
}

// AppendCommands appends the commands that a state machine gets from e to dst. Only data entries
// have any, and the entry that closes a group has none. The commands share their memory with e.
func AppendCommands(dst []Command, e *wire.Entry) ([]Command, error) {
	return unpack(dst, e, nil)
}

// unpack is AppendCommands. Unless onTag is nil, it gets the id of each tagged command and that
// command's position in dst. An entry that cannot be understood is an error for the whole replica,
// never skipped.
func unpack(dst []Command, e *wire.Entry, onTag func(id uint64, position int)) ([]Command, error) {
	if e.Kind != wire.EntryData || isClosing(e) {
		return dst, nil
	}

	var r wire.Reader
	r.Reset(e.Data)
	// The first element is the version.
	commands := r.ArrayLen(maxUnpackedCommands+1) - 1
	version := r.Uint()
	tagged := version == taggedPackVersion && commands%2 == 0
	if tagged {
		commands /= 2
	} else if r.Err() == nil && version != packVersion {
		r.Fail("pack version", wire.ErrInvalid)
	}

	for range commands {
		var id uint64
		if tagged {
			id = r.Uint()
		}
		data := r.Bytes()
		if r.Err() != nil {
			break
		}
		if id != 0 && onTag != nil {
			onTag(id, len(dst))
		}
		dst = append(dst, Command{Index: e.Index, Term: e.Term, Data: data})
	}
	if err := r.Done(); err != nil {
		return dst, fmt.Errorf("unpack entry %d of term %d: %w", e.Index, e.Term, err)
	}
	return dst, nil
}
