package backup

import (
	"flotilla"
	"flotilla/server/backup/internal/records"
)

// parentHashAt returns the hash of the last command in the entry at index of group g's local log.
func (n *Node) parentHashAt(g flotilla.GroupID, index flotilla.Index) records.ParentHash {
	return records.ParentHashOf(n.commandAt(g, index))
}

// commandAt returns the last command in the entry at index of group g's local log. The result is
// zero if that entry has no command, or cannot be read.
func (n *Node) commandAt(g flotilla.GroupID, index flotilla.Index) flotilla.Command {
	commands, _, _ := n.host.Group(g).Commands(max(index, 1)-1, index, 1)
	return lastOf(commands)
}

func lastOf(commands []flotilla.Command) flotilla.Command {
	if len(commands) == 0 {
		return flotilla.Command{}
	}
	return commands[len(commands)-1]
}
