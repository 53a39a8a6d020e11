package etcd

import (
	"context"

	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
)

// This file lets a client read its own writes, even with serializable reads and watches.
//
// A member of etcd answers a write only after it has applied it, so whatever the client asks that
// member next includes the write. Here a node passes the leader's response on immediately, and the
// next read waits instead: the keyspace's handle is monotonic, and watches begin no earlier than
// keyspace.writtenRevision.
//
// A node can be cut off after such a response, before the write reaches its replica. It then
// refuses the serializable reads of connections that have written. Other connections get what the
// replica has, because serializable reads are all that is left without a majority.

// recordWrite records the response to a write.
func (c *call) recordWrite(reply []byte) {
	c.conn.wrote.Store(true)
	answer, _ := mvccwire.ReadAnswer(reply) // the caller reports a refusal
	syncutil.StoreMax(&c.keyspace.writtenRevision, answer.Revision)
}

// readSerializable runs a read that needs no majority. It normally uses k.group, a monotonic handle
// that waits for the writes which this node has answered. If the replica is cut off and the caller
// can accept older data, it uses a plain handle, which does not wait.
func (c *call) readSerializable(ctx context.Context, query []byte) ([]byte, error) {
	k := c.keyspace
	// A check of rights shows no data, and must succeed so that a watch can wait for a leader.
	permit := mvccwire.Op(query[0]) == mvccwire.OpPermit
	if permit || c.isDiagnostic || !c.conn.wrote.Load() {
		r, _ := c.server.host.Replica(k.id)
		if r.Condition.HasState() && (r.Leader == wire.NoNode || c.stranded()) {
			return c.server.host.Group(k.id).QuerySerializable(ctx, query)
		}
	}
	return k.group.QuerySerializable(ctx, query)
}
