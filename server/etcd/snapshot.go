package etcd

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/mvcc/mvccwire"
)

// snapshot streams the keyspace as a file of etcd. As there, the checksum comes last and does not
// count as remaining.
func (c *call) snapshot() error {
	if _, err := c.recv(); err != nil {
		return err
	}
	if err := c.permitLatest(mvccwire.NeedAdmin); err != nil {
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
