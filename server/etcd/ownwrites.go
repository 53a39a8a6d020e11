package etcd

import (
	"context"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// This file lets a client read its own writes, even with serializable reads and watches.
//
// A member of etcd answers a write only after it has applied it, so whatever the client asks that
// member next includes the write. Here a node answers from its own replica or with the leader's
// response, whichever comes first. So its replica may lack the write, and the next read waits:
//
//   - Serializable reads go through keyspace.group, a monotonic handle. Such a handle waits until
//     the replica has applied every write that was made through it.
//   - Watches begin no earlier than keyspace.writtenRevision, the highest revision in any such
//     response.
//
// A node can be cut off after a response, before the write reaches its replica. It then refuses the
// serializable reads of connections that have written. Other connections get what the replica has,
// because serializable reads are the only ones that work without a majority.

// recordWrite records the response to a write.
func (c *call) recordWrite(reply []byte) {
	c.conn.wrote.Store(true)
	answer, _ := mvccwire.ReadAnswer(reply) // the caller reports a refusal
	syncutil.StoreMax(&c.keyspace.writtenRevision, answer.Revision)
}

// readSerializable runs a read that needs no majority. It normally uses the monotonic handle
// k.group. But a replica that is cut off would never catch up with the writes. So if the caller can
// accept older data, and the replica has a state but no leader or is otherwise stranded, it uses a
// plain handle, which does not wait.
func (c *call) readSerializable(ctx context.Context, query []byte) ([]byte, error) {
	k := c.keyspace
	// Three kinds of callers can accept older data: a connection that has not written, a call that
	// only reports on the node (isDiagnostic), and a check of rights. That check shows no data, and
	// must succeed so that a watch can begin and wait for a leader.
	permit := mvccwire.Op(query[0]) == mvccwire.OpPermit
	if permit || c.isDiagnostic || !c.conn.wrote.Load() {
		r, _ := c.server.host.Replica(k.id)
		if r.Condition.HasState() && (r.Leader == wire.NoNode || c.stranded()) {
			return c.server.host.Group(k.id).QuerySerializable(ctx, query)
		}
	}
	return k.group.QuerySerializable(ctx, query)
}
