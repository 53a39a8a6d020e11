package flotilla

import (
	"errors"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// ErrCompacted says that the log no longer has the entries that were asked for, because a snapshot has taken their place.
var ErrCompacted = wire.ErrCompacted

// Commands returns the committed commands that this node's replica has after the index after, up to through at most. It stops early once it has about
// maxBytes, and last says how far it came. It does not wake the group. The commands must not be changed.
//
// Errors are ErrCompacted, an *Error with CodeUnknownGroup if no replica serves here, and those of the disk.
func (g *Group) Commands(after, through Index, maxBytes int) (commands []Command, last Index, err error) {
	s, here := g.host.engine.GroupStatus(g.id)
	if !here || s.Err != nil {
		return nil, after, &Error{Code: CodeUnknownGroup, Group: g.id, Detail: "no replica serves here"}
	}
	if through = min(through, s.Commit); through <= after {
		return nil, after, nil
	}
	entries, err := g.host.store.Entries(g.id, nil, after+1, through+1, maxBytes)
	if errors.Is(err, wire.ErrCompacted) {
		return nil, after, ErrCompacted
	}
	for i := 0; i < len(entries) && err == nil; i++ {
		commands, err = multiraft.AppendCommands(commands, &entries[i])
	}
	if err != nil {
		return nil, after, err
	}
	return commands, entries[len(entries)-1].Index, nil
}
