package etcd

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
)

// snapshot serves etcd's Snapshot: it streams the keyspace in the format of etcd's snapshot file.
// As in etcd, the checksum comes last and does not count in RemainingBytes.
func (c *call) snapshot() error {
	// The request has no fields, so its content is ignored.
	if _, err := c.recv(); err != nil {
		return err
	}
	if err := c.permitLatest(mvccwire.NeedAdmin); err != nil {
		return err
	}
	// The export goes by the group's id, so first have the group confirm that it was not replaced.
	if _, err := answerOf(c.read(mvccwire.Request(mvccwire.OpSummary, nil), linearizableRead, noExtraTime)); err != nil {
		return err
	}
	if err := c.recordFollowerOfSnapshot(); err != nil {
		return err
	}

	file, err := c.server.node.Snapshot(c.ctx, c.keyspace.id)
	if err != nil {
		return err
	}

	c.learnTerm()
	left := file.Size
	return file.Send(c.ctx, func(chunk []byte) error {
		left = max(left-int64(len(chunk)), 0)
		message, err := encode(&pb.SnapshotResponse{
			Header:         c.header(file.Revision),
			RemainingBytes: uint64(left),
			Blob:           chunk,
			Version:        clusterVersion,
		})
		if err != nil {
			return err
		}
		return c.send(message)
	})
}
