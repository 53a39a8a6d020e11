package client

import (
	"context"
	"io"
	"strings"

	"flotilla/client/protocol"
)

// Imported describes a keyspace that was imported, restored or copied.
type Imported = protocol.Imported

// ImportKeyspace creates a keyspace from what `etcdctl snapshot save` wrote, with its revisions,
// history and leases. quota is in bytes, 0 for the default. It gives up when ctx ends, or after 30
// seconds without progress.
//
// After an error there is no new keyspace, except perhaps with ErrOutcomeUnknown. A taken name is
// ErrPrecondition, a damaged or foreign file ErrBadFile, and data beyond the quota ErrUsage. An
// error of r is returned unchanged.
func (c *Client) ImportKeyspace(ctx context.Context, name string, r io.Reader, quota int64) (Imported, error) {
	op := &longOp{
		keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceImport, Name: name, Quota: quota},
		input:      r,
		output:     io.Discard,
	}
	return c.makeKeyspace(ctx, op)
}

// makeKeyspace runs op, which creates a keyspace, and describes that keyspace.
func (c *Client) makeKeyspace(ctx context.Context, op *longOp) (Imported, error) {
	if err := c.runLongOp(ctx, op); err != nil {
		return Imported{}, err
	}
	notes := strings.FieldsFunc(op.reply.Text, func(r rune) bool { return r == '\n' })
	return Imported{Group: op.reply.Group, Revision: int64(op.reply.Revision), Notes: notes}, nil
}

// ExportKeyspace writes a file for `etcdutl snapshot restore` to w, and returns its revision. The
// file has every write that was acknowledged before the call. It gives up when ctx ends, or after
// 30 seconds without progress at the node. w may block for up to an hour. After a minute, other
// exports may displace this one.
//
// After an error, discard the output. An unknown name is ErrNotFound. An error of w is returned
// unchanged.
func (c *Client) ExportKeyspace(ctx context.Context, name string, w io.Writer) (revision int64, err error) {
	op := &longOp{keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceExport, Name: name}, output: w}
	err = c.runLongOp(ctx, op)
	return int64(op.reply.Revision), err
}
