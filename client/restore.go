package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"

	"flotilla/catalog"
	"flotilla/client/protocol"
)

// RestoreOptions say how RestoreKeyspace reads its input, and what it does to the name.
type RestoreOptions struct {
	// State says that the input is not a snapshot of etcd but a stream of package mvcc/state, as
	// found in archives and in package server/backup.
	State bool
	// Quota is in bytes. With 0, a state keeps its own, and a snapshot of etcd gets that of the
	// keyspace which it replaces, or the default.
	Quota int64
	// Bump is added to the revision, and the history is then compacted there.
	Bump int64
	// Replace lets the result take the place of the keyspace with that name. It works even if that
	// keyspace has no majority, or does not exist. The revision rises above all that the name has
	// had, so every watcher is told to list again. The old keyspace is kept for a day, suspended,
	// under a name that Imported.Notes gives. If its majority cannot be notified, it is kept until
	// it is deleted: see docs/reference/recovery.md.
	Replace bool
	// Renumber replaces revisions of more than 14 digits, which clients in Lua round, with shorter
	// ones in the same order. The revision then falls even with Replace, so all clients of the
	// keyspace must be restarted.
	Renumber bool
	// Recover says that the state is the latest of a keyspace that has lost its quorum, or that the
	// cluster no longer knows. The keyspace then keeps the saved link. If it follows a source, it
	// keeps its revisions too. It needs State and Replace.
	Recover bool
}

// RestoreKeyspace is ImportKeyspace with options. It needs a node later than version 0.2.
//
// It restores data only. For a state from a continuous backup, take o.Bump from Reader.RevisionBump
// of package server/backup. If the name was free, the keyspace has none of its saved trust,
// settings, suspension and revocations: Reader.Terms returns them.
func (c *Client) RestoreKeyspace(ctx context.Context, name string, r io.Reader, o RestoreOptions) (Imported, error) {
	return c.makeKeyspace(ctx, &longOp{
		keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceRestore, Name: name, Quota: o.Quota},
		value: protocol.Restoring{
			State:    o.State,
			Replace:  o.Replace,
			Bump:     max(o.Bump, 0),
			Renumber: o.Renumber,
			Recover:  o.Recover,
		}.Marshal(),
		from: r, to: io.Discard,
	})
}

// CopyKeyspace creates the keyspace name with all that the keyspace from has: keys, history,
// leases, users and quota. With a revision other than 0, keys and history are as of then, and
// leases and users as of now. The data does not leave the cluster.
func (c *Client) CopyKeyspace(ctx context.Context, from, name string, revision int64) (Imported, error) {
	made, err := c.makeKeyspace(ctx, &longOp{
		keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceCopy, Name: name},
		value:      protocol.Restoring{From: from, Revision: max(revision, 0)}.Marshal(),
		to:         io.Discard,
	})
	if e, ok := errors.AsType[*Error](err); ok && errors.Is(err, ErrNotFound) {
		e.Key = from
	}
	return made, err
}

// ExportRemains is ExportKeyspace for a keyspace without a majority. It takes the most advanced
// replica that is reachable, which may lack writes that were acknowledged.
func (c *Client) ExportRemains(ctx context.Context, name string, w io.Writer) (revision int64, err error) {
	m := &longOp{keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceRemains, Name: name}, to: w}
	err = c.runLongOp(ctx, m)
	return int64(m.reply.Revision), err
}

// HashKeyspace hashes the state of one replica of a keyspace, so that a backup can be compared
// with it.
func (c *Client) HashKeyspace(ctx context.Context, name string) (h protocol.StateHash, err error) {
	err = c.fetchJSON(ctx, protocol.Keyspace{Op: protocol.KeyspaceHash, Name: name}, &h)
	return h, err
}

// BackupSettings returns where the cluster's continuous backup goes, as one node knows it. They are
// zero if there is none.
func (c *Client) BackupSettings(ctx context.Context) (b catalog.Backup, err error) {
	err = c.fetchJSON(ctx, protocol.Keyspace{Op: protocol.KeyspaceBackupSettings}, &b)
	return b, err
}

// ConfigureBackup starts or changes the continuous backup, or ends it if b is zero. It is refused
// unless every node that is up can write to the backup's location. If b.Series is 0 and the
// location and keys are unchanged, the present backup continues. With any other Series, every
// keyspace gets a new full copy to start from.
func (c *Client) ConfigureBackup(ctx context.Context, b catalog.Backup) error {
	value, _ := json.Marshal(b) // it has only texts and numbers
	return c.runLongOp(ctx, &longOp{
		keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceSetBackup},
		value:      value,
		to:         io.Discard,
	})
}

func (c *Client) fetchJSON(ctx context.Context, ask protocol.Keyspace, into any) error {
	var answer bytes.Buffer
	m := &longOp{keyspaceOp: ask, to: &answer}
	if err := c.runLongOp(ctx, m); err != nil {
		return err
	}
	if err := json.Unmarshal(answer.Bytes(), into); err != nil {
		return noEffectError(m.operation().Action, nil, errors.Join(errUnexpected, err))
	}
	return nil
}
