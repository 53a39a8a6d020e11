package client

import (
	"context"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/kvwire"
)

// ShowKeyspace returns the figures of one keyspace with its history, and the status of its group.
// If there is none of that name, the error is ErrNotFound. It needs no quorum and wakes no
// keyspace.
func (c *Client) ShowKeyspace(
	ctx context.Context,
	name string,
) (k protocol.KeyspaceStatus, g protocol.GroupStatus, _ error) {
	op := ops.ShowKeyspace.Action
	r, err := c.read(ctx, nil, &protocol.Request{
		Kind:     protocol.KindKeyspace,
		Keyspace: protocol.Keyspace{Op: protocol.KeyspaceShow, Name: name},
	})
	switch {
	case err != nil:
	case r.Status != nil && len(r.Status.Keyspaces) == 1 && len(r.Status.Groups) == 1:
		return r.Status.Keyspaces[0], r.Status.Groups[0], nil
	case r.Outcome == kvwire.NotFound:
		return k, g, keyspaceOutcome(op, name, &r)
	default:
		err = errUnexpected
	}
	return k, g, aboutKeyspace(name, noEffectError(op, nil, err))
}
