package local

import (
	"errors"
	"slices"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/ownfield"
	"flotilla/server/backup/internal/records"
)

// ParentHashAt returns the hash of the last command in the entry at index of group g's local log.
func (n *Node) ParentHashAt(g flotilla.GroupID, index flotilla.Index) records.ParentHash {
	return records.ParentHashOf(n.CommandAt(g, index))
}

// CommandAt returns the last command in the entry at index of group g's local log. The result is
// zero if that entry is empty, or cannot be read.
func (n *Node) CommandAt(g flotilla.GroupID, index flotilla.Index) flotilla.Command {
	commands, _, _ := n.Host.Group(g).Commands(max(index, 1)-1, index, 1)
	return LastOf(commands)
}

// LastOf returns the last of the commands, or zero if there are none.
func LastOf(commands []flotilla.Command) flotilla.Command {
	if len(commands) == 0 {
		return flotilla.Command{}
	}
	return commands[len(commands)-1]
}

// IDOf returns the id by which an encrypted section names c.
func IDOf(c flotilla.Command) records.CommandID {
	return records.CommandID{Index: c.Index, Term: c.Term, Time: TimeIn(c.Data)}
}

// TimeIn returns the time at which a command was made, or 0. The command with which a recovery
// begins carries that time in a field of its own.
func TimeIn(command []byte) int64 {
	if len(command) > 0 && mvccwire.Op(command[0]) == mvccwire.OpRecover {
		var fields [ownfield.RecoverTime + 1]int64
		_ = mvccwire.Decode(command[1:], fields[:], nil) // A malformed command has no time.
		return fields[ownfield.RecoverTime]
	}
	proposedAt, _ := mvccwire.ReadTime(command)
	return proposedAt
}

// HasCompacted reports whether the local log of g dropped the entry after index.
func (n *Node) HasCompacted(g flotilla.GroupID, index flotilla.Index) bool {
	// In a restored cluster, Commands also returns ErrCompacted for an index beyond the log's end.
	r, _ := n.Host.Replica(g)
	index = min(index, r.Commit)
	_, _, err := n.Host.Group(g).Commands(index, index+1, 1)
	return errors.Is(err, flotilla.ErrCompacted)
}

// AllTimed reports whether each command carries the time at which its leader proposed it. Commands
// from before the backup was configured carry none, and the backup would date them too late.
func AllTimed(commands []flotilla.Command) bool {
	return !slices.ContainsFunc(commands, func(c flotilla.Command) bool {
		_, found := mvccwire.ReadTime(c.Data)
		return !found
	})
}
