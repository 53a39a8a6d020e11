package multiraft

import "flotilla/raft/wire"

// AppendCommands appends the commands that a state machine gets from e to dst. Only data entries have any.
// The commands share their memory with e.
func AppendCommands(dst []Command, e *wire.Entry) ([]Command, error) {
	if e.Kind != wire.EntryData {
		return dst, nil
	}
	return unpack(dst, e)
}
