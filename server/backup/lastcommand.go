package backup

import (
	"context"
	"io"

	"flotilla"
	"flotilla/server/backup/internal/records"
)

// This file finds the last command of a section, at the node that ships it and at a node that reads
// it without the private key (see records.CommandID).

func idOf(c flotilla.Command) records.CommandID {
	return records.CommandID{Index: c.Index, Term: c.Term, Time: timeIn(c.Data)}
}

// tiesOfBase returns the ties of the base with the extent e.
func (pk *packer) tiesOfBase(e records.Extent) records.Ties {
	c := pk.commandAt(e.Group, e.To)
	return records.Ties{Parent: records.ParentHashOf(c), Last: idOf(c)}
}

// tiesOfChanges returns the ties of a section of commands.
func tiesOfChanges(parent records.ParentHash, commands []flotilla.Command) records.Ties {
	return records.Ties{Parent: parent, Last: idOf(lastOf(commands))}
}

// tiesOfSnapshot returns the ties of a snapshot of a group that is neither a keyspace nor group 0.
// Both name its last command, and are zero if the group has never had one.
func (s *snapshotSaver) tiesOfSnapshot(e records.Extent) (tied records.Ties) {
	for index := e.To; index > 0 && tied.Last.Index == 0; index-- {
		commands, _, err := s.host.Group(e.Group).Commands(index-1, index, 1)
		if err != nil {
			tied.Last = records.CommandID{Index: index}
		} else if len(commands) > 0 {
			tied.Last = records.CommandID{Index: index, Term: commands[0].Term}
		}
	}
	tied.Parent = records.ParentHashOfSnapshot(tied.Last)
	return tied
}

// storedCommand is what a node can read of the last command of a piece. hash is zero if the piece
// is encrypted, and id if it is not. Both are zero if nothing can be read.
type storedCommand struct {
	hash records.ParentHash
	id   records.CommandID
}

// isSame compares c with a command of a keyspace's log. isKnown is false if c does not tell.
func (c storedCommand) isSame(hash records.ParentHash, id records.CommandID) (isSame, isKnown bool) {
	switch {
	case c.hash != records.ParentHash{}:
		return c.hash == hash, true
	case c.id == records.CommandID{}:
		return false, false
	}
	// After a revert, another command can have the same index and term, so it takes a time.
	return c.id == id && id.Time != 0, c.id != id || id.Time != 0
}

// commandAtEnd returns what can be read of the command at the last index of a keyspace's piece.
func (r *Reader) commandAtEnd(ctx context.Context, p piece) storedCommand {
	if hash := r.hashAtEnd(ctx, p); hash != (records.ParentHash{}) {
		return storedCommand{hash: hash}
	}
	id, _, _ := r.readStanza(ctx, p) // After an error, id is zero.
	if id.Index != p.To {
		return storedCommand{}
	}
	return storedCommand{id: id}
}

// lastCommandOfSnapshot returns the command that tiesOfSnapshot has named. If the snapshot cannot
// be read, its own index is the bound.
func (r *Reader) lastCommandOfSnapshot(ctx context.Context, p piece) records.CommandID {
	id, isEncrypted, err := r.readStanza(ctx, p)
	if err == nil && !isEncrypted {
		err = r.peek(ctx, p, func(content io.Reader) {
			id = records.ParentHashIn(content).LastCommand()
		})
	}
	if err != nil {
		return records.CommandID{Index: p.To}
	}
	return id
}

// readStanza returns the command that the last section of p names, or zero.
func (r *Reader) readStanza(ctx context.Context, p piece) (id records.CommandID, isEncrypted bool, _ error) {
	last := p.packed
	if last == nil {
		sections, err := r.indexOf(ctx, p.object)
		if err != nil || len(sections) == 0 {
			return id, false, err
		}
		last = &sections[len(sections)-1]
	}
	if !last.Encrypted {
		return id, false, nil
	}

	header, err := r.fetch(ctx, p.object.Key, last.Offset, min(last.Length, records.LastCommandBytes))
	if err != nil {
		return id, true, err
	}
	return records.ParseLastCommand(header), true, nil
}
