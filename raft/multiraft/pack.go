package multiraft

import (
	"fmt"

	"flotilla/raft/wire"
)

// packVersion is the version of the format in which commands are packed into a log entry.
//
// Commands that are proposed together share one entry. The data of an entry of kind EntryData is a
// MessagePack array. Its first element is the version, and one to maxPackedCommands commands follow
// as byte strings. The result of a command is identified by the entry's index and the command's
// position.
const packVersion = 1

// maxUnpackedCommands bounds the commands that are read from one entry. It is higher than
// maxPackedCommands, the limit for writing. So a later release can raise that limit, and nodes of
// this release can still read its entries.
const maxUnpackedCommands = 1 << 16

// packOverhead is the most bytes that packing adds to one command: a header with the
// command's length.
const packOverhead = 5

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
	dst := wire.AppendArray(make([]byte, 0, size), len(props)+1)
	dst = wire.AppendUint(dst, packVersion)
	for _, p := range props {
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
	if e.Kind != wire.EntryData || isClosing(e) {
		return dst, nil
	}
	return unpack(dst, e)
}

// unpack appends the commands of e to dst. Their data alias the entry. An entry that cannot be
// understood is an error for the whole replica, never skipped.
func unpack(dst []Command, e *wire.Entry) ([]Command, error) {
	var r wire.Reader
	r.Reset(e.Data)
	n := r.ArrayLen(maxUnpackedCommands + 1)
	if version := r.Uint(); r.Err() == nil && version != packVersion {
		r.Fail("pack version", wire.ErrInvalid)
	}

	// The first element was the version.
	for range n - 1 {
		data := r.Bytes()
		if r.Err() != nil {
			break
		}
		dst = append(dst, Command{Index: e.Index, Term: e.Term, Data: data})
	}
	if err := r.Done(); err != nil {
		return dst, fmt.Errorf("unpack entry %d of term %d: %w", e.Index, e.Term, err)
	}
	return dst, nil
}
