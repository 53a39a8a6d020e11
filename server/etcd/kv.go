package etcd

import (
	"time"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/server/internal/querykind"
)

// This file serves etcd's KV service. A call is one request of a client, with its keyspace already
// chosen. Requests and responses stay in protobuf's encoding: this server only checks a request,
// and the keyspace's state machine decodes it and builds the answer. answerOf decodes the machine's
// result, and c.reply puts etcd's response header in front of it. The type encoded is a response in
// several pieces. The package comment describes the whole path.
//
// kvPut serves etcd's Put.
func (c *call) kvPut(request []byte) (encoded, error) { return c.serveOp(mvccwire.OpPut, request) }

// kvRange serves etcd's Range.
func (c *call) kvRange(request []byte) (encoded, error) {
	return c.serveOp(mvccwire.OpRange, request)
}

// kvDeleteRange serves etcd's DeleteRange.
func (c *call) kvDeleteRange(request []byte) (encoded, error) {
	return c.serveOp(mvccwire.OpDeleteRange, request)
}

// kvTxn serves etcd's Txn. This server marks its own transactions for Lock and Campaign with a
// mvccwire.ClaimMark, and replicas trust such a mark without checking the caller's rights. So kvTxn
// removes any marks that a client has put into its request.
func (c *call) kvTxn(request []byte) (encoded, error) {
	return c.serveOp(mvccwire.OpTxn, mvccwire.WithoutMarks(request))
}

// kvCompact serves etcd's Compact.
func (c *call) kvCompact(request []byte) (encoded, error) {
	return c.serveOp(mvccwire.OpCompact, request)
}

// serveOp checks a request and passes it to the keyspace's machine: through the log if it may
// change something, and else as a query.
func (c *call) serveOp(op mvccwire.Op, message []byte) (encoded, error) {
	// A large transaction can have many small parts (comparisons and operations), and each takes
	// about txnPartMemory bytes when it is decoded. Reserve that memory first. A message of up to
	// minCountedBytes bytes is too small to matter.
	if op == mvccwire.OpTxn && len(message) > minCountedBytes {
		if err := c.awaitMemory(countParts(message, 0) * txnPartMemory); err != nil {
			return nil, err
		}
	}

	// What may be a write is encoded with its caller at once, which spares its values a copy. The
	// check skips the caller, as it does every field that etcd's requests lack.
	var request []byte
	hasCaller := op != mvccwire.OpRange && c.caller != nil
	if hasCaller {
		request = c.requestOf(op, message)
	} else {
		request = mvccwire.Request(op, message)
	}
	traits, err := mvcc.Check(request, c.maxTxnOps())
	switch {
	case err != nil:
		return nil, err
	case !traits.ReadOnly:
		return c.reply(answerOf(c.write(op, message, request)))
	case hasCaller:
		request = mvccwire.Request(op, message) // A query gets its caller later.
	}
	defer c.countRead(c.arrival())

	var answer mvccwire.Answer
	// A request that may read many keys runs as a scan, for which there are separate limits.
	if querykind.IsScan(request) {
		answer, err = answerOf(c.scan(request, traits.Serializable))
	} else {
		answer, err = answerOf(c.read(request, traits.Serializable, noExtraTime))
	}
	c.keysRead.Add(keysIn(op, answer.Message))
	return c.reply(answer, err)
}

// countRead records the duration of a read that has begun at the time began and ends now. It goes
// into the keyspace's statistics, and to the callback Config.Read.
func (c *call) countRead(began time.Time) {
	took := time.Since(began)
	c.keyspace.tenant.Meter.Read(took)
	if read := c.server.cfg.Read; read != nil {
		read(took)
	}
}

// rangeStream serves etcd's RangeStream, which returns a range of keys in several responses, called
// chunks. It reads each chunk only when the client has taken the previous one.
func (c *call) rangeStream() error {
	message, err := c.recvRequest()
	if err != nil {
		return err
	}

	traits, err := mvcc.Check(mvccwire.Request(mvccwire.OpRange, message), c.maxTxnOps())
	if err != nil {
		return err
	}

	ask := func(query []byte) ([]byte, error) {
		defer c.countRead(c.arrival())
		return c.scan(query, traits.Serializable)
	}
	return mvcc.StreamRange(message, ask, func(chunk mvccwire.Answer, last bool) error {
		c.keysRead.Add(keysIn(mvccwire.OpRange, chunk.Message))
		var header []byte
		if last {
			header = c.appendHeader(nil, chunk.Revision)
		}
		// A RangeStreamResponse has one field, which holds a RangeResponse. To avoid copying the
		// chunk, send it after a separate piece, head, with that field's tag and length and the
		// response header.
		size := len(header) + len(chunk.Message)
		head := mvccwire.AppendLength(nil, etcdfield.RangeStreamResponseRangeResponse, size)
		head = append(head, header...)
		// Until the client has read the chunk, it counts against the limit on unread lists of keys.
		return c.sendResponse(encoded{head, chunk.Message}, c.unreadLists())
	})
}
