package contents

import (
	"context"
	"io"

	"flotilla/server/backup/internal/records"
	"flotilla/snapshotstream"
)

// This file finds the last command of a section, at the node that uploads it and at a node that
// reads it without the private key (see records.CommandID).

// StoredCommand is what a node can read of the last command of a piece. Hash is zero if the piece
// is encrypted, and ID if it is not. Both are zero if nothing can be read.
type StoredCommand struct {
	Hash records.ParentHash
	ID   records.CommandID
}

// CommandAtEnd returns what can be read of the command at the last index of a keyspace's piece.
func (r *Reader) CommandAtEnd(ctx context.Context, p Piece) StoredCommand {
	if hash := r.HashAtEnd(ctx, p); hash != (records.ParentHash{}) {
		return StoredCommand{Hash: hash}
	}
	id, _, _ := r.ReadStanza(ctx, p) // After an error, id is zero.
	if id.Index != p.To {
		return StoredCommand{}
	}
	return StoredCommand{ID: id}
}

// LastCommandOfSnapshot returns the command that the snapshot's uploader recorded as its last. If
// the snapshot cannot be read, its own index is the bound.
func (r *Reader) LastCommandOfSnapshot(ctx context.Context, p Piece) records.CommandID {
	id, isEncrypted, err := r.ReadStanza(ctx, p)
	if err == nil && !isEncrypted {
		err = r.Peek(ctx, p, func(content io.Reader) {
			id = records.ParentHashIn(content).LastCommand()
		})
	}
	if err != nil {
		return records.CommandID{Index: p.To}
	}
	return id
}

// ReadStanza returns the command that the last section of p names, or zero.
func (r *Reader) ReadStanza(ctx context.Context, p Piece) (id records.CommandID, isEncrypted bool, _ error) {
	last := p.Packed
	if last == nil {
		sections, err := r.IndexOf(ctx, p.Object)
		if err != nil || len(sections) == 0 {
			return id, false, err
		}
		last = &sections[len(sections)-1]
	}
	if !last.Encrypted {
		return id, false, nil
	}

	header, err := r.Fetch(ctx, p.Object.Key, last.Offset, min(last.Length, records.LastCommandBytes))
	if err != nil {
		return id, true, err
	}
	return records.ParseLastCommand(header), true, nil
}

// HashAtEnd returns the records.ParentHash of the last entry that a piece covers, or zero if that
// cannot be read.
func (r *Reader) HashAtEnd(ctx context.Context, p Piece) (hash records.ParentHash) {
	switch {
	case p.Packed != nil && p.Packed.Encrypted:
		// The piece is encrypted, and nodes have no private key, so the hash stays zero.
	case p.Kind == records.KindBase:
		// After an error the hash stays zero.
		_ = r.Peek(ctx, p, func(content io.Reader) { hash = records.ParentHashIn(content) })
	case p.Kind == records.KindChanges:
		// Skip the sections of the piece that end before its last entry.
		p.after = p.To - 1
		if last, err := r.lastParentHash(ctx, p, p.To-1, p.To); err == nil {
			hash = last
		}
	}
	return hash
}

// SnapshotState returns the index and the term of a snapshot, and whether they can be read.
func (r *Reader) SnapshotState(ctx context.Context, p Piece) (state snapshotstream.State, read bool) {
	_ = r.Peek(ctx, p, func(content io.Reader) { // After an error, read stays false.
		if d, err := snapshotstream.NewDecoder(content); err == nil {
			state, read = d.Header().State, true
		}
	})
	return state, read
}
