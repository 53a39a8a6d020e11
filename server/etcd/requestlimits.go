package etcd

import "cmp"

// The size of a request and the operations of a transaction are limited by the keyspace's settings
// max-request-bytes and max-txn-ops, or else by the node's Limits
// (server/DESIGN.md#limits-of-a-tenant). A call looks them up in the catalog for each message, so a
// change reaches open connections too.
//
// They act only here, at the port. A replica applies whatever is in its log, under any limit.

// messageOverhead is how far a message may exceed the limit on requests. As in etcd, such a request
// is read and then refused. A following keyspace infers its source's limit from this.
const messageOverhead = 512 << 10

// largestRequest returns the most that any keyspace can be allowed at this node. A request must fit
// into the log, into its keyspace's limit, and into the half of Bytes that is not kept for
// keyspaces that use little.
func (l *Limits) largestRequest() int { return min(MaxRequestBytes, l.KeyspaceBytes, l.Bytes/2) }

// maxRequestBytes returns the size of the largest write that the call's keyspace takes.
func (c *call) maxRequestBytes() int {
	limits := &c.server.cfg.Limits
	own, _ := c.server.host.View().RequestLimitsOf(c.keyspace.id)
	return cmp.Or(int(min(own, uint64(limits.largestRequest()))), limits.RequestBytes)
}

// maxMessageBytes returns the size of the largest message that the server reads for the call.
func (c *call) maxMessageBytes() int { return c.maxRequestBytes() + messageOverhead }

// maxTxnOps returns the most operations that a transaction of the call's keyspace may have.
func (c *call) maxTxnOps() int {
	_, own := c.server.host.View().RequestLimitsOf(c.keyspace.id)
	return cmp.Or(int(own), c.server.cfg.Limits.TxnOps)
}
