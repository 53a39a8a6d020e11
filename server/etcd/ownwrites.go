package etcd

import (
	"context"

	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
)

// A member of etcd answers a write only after it has applied it, so whatever a client asks there
// next includes the write. Here the leader's response is passed on at once, and it is the next read
// that waits: the keyspace's handle is monotonic, and watches begin no earlier than
// keyspace.writtenRevision.
//
// A node can be cut off between such a response and the write's arrival at its replica. It then
// refuses the serializable reads of connections that have written. Others get what the replica has,
// because these reads are what is left without a majority.

// recordWrite records the response to a write.
func (c *call) recordWrite(reply []byte) {
	c.conn.wrote.Store(true)
	answer, _ := mvccwire.ReadAnswer(reply) // the caller reports a refusal
	syncutil.StoreMax(&c.keyspace.writtenRevision, answer.Revision)
}

// readSerializable is a read that needs no majority.
func (c *call) readSerializable(ctx context.Context, query []byte) ([]byte, error) {
	k := c.keyspace
	// shows no data, and a watch must be able to wait for a leader
	permit := mvccwire.Op(query[0]) == mvccwire.OpPermit
	if permit || c.isDiagnostic || !c.conn.wrote.Load() {
		r, _ := c.server.host.Replica(k.id)
		if r.Condition.HasState() && (r.Leader == wire.NoNode || c.stranded()) {
			return c.server.host.Group(k.id).QuerySerializable(ctx, query)
		}
	}
	return k.group.QuerySerializable(ctx, query)
}
