package hostsim

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"time"

	"flotilla/integration/hostsim/check"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/ownfield"
	"flotilla/raft/multiraft"
)

// This file has the simulated clients of the keyspace, and checks the answers that they get.
//
// A client sends a read (readKeyspace) or a command (drawCommand). The results are checked against
// two models in s.keyspace, revisions and leases, which recordKeyspaceCommand feeds with each
// applied command. s.keyspace.acknowledged is the highest revision that any client has seen.
// A recovery from a lost quorum may discard writes (fork.go). So an answer is not checked if its
// host still has the discarded history (host.forked). A command is also ignored if such a recovery
// has happened while it was under way (sameHistory).

// longestTTL is the longest TTL that a client asks for, in seconds. A new leader gives every lease
// a grace period before it may expire, and this TTL is longer than that period.
const longestTTL = 90

// keyspaceRequest makes the client c send one random request to c.home, the node that it is
// connected to. Like etcd's clients, it never retries.
func (s *Sim) keyspaceRequest(c *client) {
	op := c.op
	h := s.hosts[c.home-1]
	// finish ends the operation. Both the answer and the timeout call it, and only the first
	// call counts.
	finish := func(err error) {
		if c.op != op {
			return
		}
		c.op = nil
		// A final operation is one that began after the faults had ended.
		c.finalDone = op.final && err == nil
		// Go to another node after a failure, and otherwise in 5% of the cases. The argument of
		// chance is in thousandths.
		if err != nil || chance(s.rng, 50) {
			s.switchNode(c)
		}
		s.scheduleNext(c)
	}
	if !h.servesKeyspace() {
		finish(errDeadline)
		return
	}

	s.after(callTimeout, func() { finish(errDeadline) })
	if !op.final && chance(s.rng, 200) {
		s.readKeyspace(h, finish)
		return
	}

	s.sendKeyspaceCommand(h, s.drawCommand(op), func(err error) {
		if err != nil {
			finish(err)
			return
		}
		s.chaseKeyspaceWrite(h, finish)
	})
}

// servesKeyspace reports whether a client's request would reach the keyspace at h.
func (h *host) servesKeyspace() bool { return h.up && !h.paused() && !h.forked(keyspaceGroup) }

// sendKeyspaceCommand sends a command to the host h, and calls finish with the result.
func (s *Sim) sendKeyspaceCommand(h *host, command []byte, finish func(error)) {
	k := s.keyspace
	notForked := s.sameHistory(keyspaceGroup)
	// A command is one byte for the operation, followed by its message. If h believes that it
	// leads, it tries to renew a lease without the log. leadsKeyspace returns its term in that
	// case, and otherwise 0.
	if mvccwire.Op(command[0]) == mvccwire.OpLeaseRenew && h.leadsKeyspace() != 0 {
		s.extendLease(h, command[1:], finish)
		return
	}

	s.submit(h, "keyspace's command", keyspaceGroup, command, func(r multiraft.Result, err error) {
		if err == nil && notForked() {
			answer, _ := mvccwire.ReadAnswer(r.Value)
			k.acknowledged = max(k.acknowledged, answer.Revision)
		}
		finish(err)
	})
}

// extendLease renews a lease at h, which believes that it leads, and calls then with the result. As
// in a real node, a linearizable query first asks whether the lease may be renewed. h then tries to
// extend the lease in its queue of deadlines, which is only in its memory. If the queue refuses,
// for example because h's term has changed, the renewal is sent as a command through the log.
func (s *Sim) extendLease(h *host, message []byte, then func(error)) {
	askedAt := s.now
	term := h.leadsKeyspace()
	notForked := s.sameHistory(keyspaceGroup)

	// replyFields holds the integer fields of the reply, by field number.
	var replyFields [etcdfield.LeaseKeepAliveResponseTTL + 1]int64
	askMayRenew := func(done func(error)) *multiraft.Call {
		query := mvccwire.Request(mvccwire.OpMayRenew, message)
		return h.stepper.Query(keyspaceGroup, query, func(reply []byte, err error) {
			if err == nil {
				answer, refusal := mvccwire.ReadAnswer(reply)
				s.failIf("machines", errors.Join(refusal, mvccwire.Decode(answer.Message, replyFields[:], nil)))
			}
			done(err)
		})
	}

	s.requestThen(h, "keyspace's keep-alive", askMayRenew, func(err error) {
		id := replyFields[etcdfield.LeaseKeepAliveResponseID]
		ttl := time.Duration(replyFields[etcdfield.LeaseKeepAliveResponseTTL]) * time.Second
		// A TTL of 0 means that the lease does not exist.
		if err != nil || ttl == 0 || !notForked() {
			then(err)
			return
		}

		// Tell the queue in which term h leads by now. Extend refuses if that is not the term from
		// before the query.
		h.keyspace.queue.Lead(keyspaceGroup, h.leadsKeyspace(), s.now)
		if !h.keyspace.queue.Extend(keyspaceGroup, id, term, s.now) {
			renew := mvccwire.Request(mvccwire.OpLeaseRenew, message)
			s.submit(h, "keyspace's command", keyspaceGroup, renew, func(_ multiraft.Result, err error) { then(err) })
			return
		}
		s.stats.Extended++
		s.failIf("leases", s.keyspace.leases.Extended(id, ttl, askedAt))
		then(nil)
	})
}

// request encodes a request with one integer field. Further fields can be appended.
func request(op mvccwire.Op, field int, value int64) []byte {
	return mvccwire.AppendInt(mvccwire.Request(op, nil), field, value)
}

// drawCommand returns a random command. Of 100 commands, 65 are transactions, 8 grant a lease, 22
// renew one, 2 revoke one, and 3 are compactions. An operation that began after the faults had
// ended (op.final) is always a transaction, whose success proves that the group takes writes again.
func (s *Sim) drawCommand(op *operation) []byte {
	k := s.keyspace
	switch n := s.rng.IntN(100); {
	case n < 65 || op.final:
		t := s.drawTxn(op)
		command := encodeTxn(t)
		k.txns[string(command)] = t
		return command
	case n < 73:
		k.lastLease++
		ttl := int64(pick(s.rng, 1, 1, 2, 2, 5, 20, longestTTL))
		grant := request(mvccwire.OpLeaseGrant, etcdfield.LeaseGrantRequestTTL, ttl)
		return mvccwire.AppendInt(grant, etcdfield.LeaseGrantRequestID, k.lastLease)
	case n < 95:
		return request(mvccwire.OpLeaseRenew, etcdfield.LeaseKeepAliveRequestID, s.recentLease(20))
	case n < 97:
		return request(mvccwire.OpLeaseRevoke, etcdfield.LeaseRevokeRequestID, s.recentLease(4))
	}
	return request(mvccwire.OpCompact, etcdfield.CompactionRequestRevision, s.recentRevision())
}

// recentLease draws one of the last n lease ids. The lease may have ended.
func (s *Sim) recentLease(n int64) int64 { return max(1, s.keyspace.lastLease-s.rng.Int64N(n)) }

// recentRevision draws one of the last 60 revisions that clients have seen.
func (s *Sim) recentRevision() int64 { return max(1, s.keyspace.acknowledged-s.rng.Int64N(60)) }

// drawTxn draws a transaction with one to three writes to different keys. Most are puts, some with
// a lease, and the rest are deletions. Three in ten transactions are conditional on the revision of
// a key.
func (s *Sim) drawTxn(op *operation) *check.Txn {
	t := &check.Txn{}
	if chance(s.rng, 300) {
		// The transaction writes only if the key Guard still has the revision At.
		t.Guard = string(s.randomKey())
		t.At = s.keyspace.revisions.Of(t.Guard)
	}
	// There must be three different keys to choose from even if the plan has only one, hence the 2.
	for _, key := range s.rng.Perm(s.plan.Keys + 2)[:pick(s.rng, 1, 1, 2, 3)] {
		w := check.Write{Key: "k" + strconv.Itoa(key)}
		if chance(s.rng, 800) {
			w.Value = string(s.putValue(op))
			if chance(s.rng, 300) {
				w.Lease = s.recentLease(4)
			}
		}
		t.Writes = append(t.Writes, w)
	}
	return t
}

// encodeTxn returns the command for t.
func encodeTxn(t *check.Txn) []byte {
	const targetMod = 2 // etcd's Compare_MOD
	b := mvccwire.Request(mvccwire.OpTxn, nil)
	if t.Guard != "" {
		compare := mvccwire.AppendInt(nil, etcdfield.CompareTarget, targetMod)
		compare = mvccwire.AppendBytes(compare, etcdfield.CompareKey, []byte(t.Guard))
		compare = mvccwire.AppendInt(compare, etcdfield.CompareModRevision, t.At)
		b = mvccwire.AppendBytes(b, etcdfield.TxnRequestCompare, compare)
	}

	for _, w := range t.Writes {
		// A write without a value is a deletion.
		kind := etcdfield.RequestOpRequestDeleteRange
		op := mvccwire.AppendBytes(nil, etcdfield.DeleteRangeRequestKey, []byte(w.Key))
		if w.Value != "" {
			kind = etcdfield.RequestOpRequestPut
			op = mvccwire.AppendBytes(nil, etcdfield.PutRequestKey, []byte(w.Key))
			op = mvccwire.AppendBytes(op, etcdfield.PutRequestValue, []byte(w.Value))
			op = mvccwire.AppendInt(op, etcdfield.PutRequestLease, w.Lease)
		}
		b = mvccwire.AppendBytes(b, etcdfield.TxnRequestSuccess, mvccwire.AppendBytes(nil, kind, op))
	}
	return b
}

// recordKeyspaceCommand feeds a command to the two models, and checks its result against them. It
// is called when the first node applies the command.
func (s *Sim) recordKeyspaceCommand(c *recorded) {
	k := s.keyspace
	answer, refusal := mvccwire.ReadAnswer(c.result)
	// These hold the integer fields of the request and of the reply, by field number.
	// Only the fields 1 to 3 are of interest.
	var requestFields, replyFields [4]int64
	s.failIf("machines", errors.Join(
		mvccwire.Decode(c.Data[1:], requestFields[:], nil),
		mvccwire.Decode(answer.Message, replyFields[:], nil),
	))
	switch mvccwire.Op(c.Data[0]) {
	case mvccwire.OpTxn:
		k.revisions.Txn(k.txns[string(c.Data)], &k.leases)
	case mvccwire.OpCompact:
		k.revisions.Compact(requestFields[etcdfield.CompactionRequestRevision])
	case mvccwire.OpRecover:
		// A recovery from a lost quorum raises the revision by a jump.
		s.failIf("recovery", k.revisions.Bump(answer.Revision))
	case mvccwire.OpLeaseGrant:
		k.leases.Granted(
			requestFields[etcdfield.LeaseGrantRequestID],
			time.Duration(requestFields[etcdfield.LeaseGrantRequestTTL])*time.Second,
			c.at,
		)
	case mvccwire.OpLeaseRenew:
		ttl := time.Duration(replyFields[etcdfield.LeaseKeepAliveResponseTTL]) * time.Second
		s.failIf("leases", k.leases.Renewed(requestFields[etcdfield.LeaseKeepAliveRequestID], ttl, c.at))
	case mvccwire.OpLeaseRevoke:
		k.leases.Revoked(requestFields[etcdfield.LeaseRevokeRequestID])
		k.revisions.LeaseEnded(requestFields[etcdfield.LeaseRevokeRequestID])
	case mvccwire.OpLeaseExpire:
		s.recordKeyspaceExpiry(c, requestFields[ownfield.ExpireLease], refusal)
	}

	s.tracef("keyspace: op %d %v at index %d leaves revision %d: %v",
		c.Data[0], requestFields[1:], c.Index, answer.Revision, refusal)
	s.failIf("revisions", k.revisions.Answered(answer.Revision))
	s.stats.Revisions = int(k.revisions.Now())
}

// recordKeyspaceExpiry feeds the command c, an expiry of lease, to the models. The keyspace refuses
// an expiry if the lease was renewed or has ended since the expiry was proposed.
func (s *Sim) recordKeyspaceExpiry(c *recorded, lease int64, refusal error) {
	k := s.keyspace
	if refusal != nil {
		if k.leases.IsLive(lease) {
			s.stats.OutlivedExpiry++
		}
		return
	}
	s.stats.Expired++
	leaderElectedAt := k.elected[c.Term]
	s.failIf("leases", k.leases.Expired(lease, leaderElectedAt, c.at))
	k.revisions.LeaseEnded(lease)
}

// rangeQuery returns a query for all keys at a revision, or at the current one if revision is 0.
// All keys begin with "k".
func rangeQuery(revision int64) []byte {
	keys := mvccwire.AppendBytes(nil, etcdfield.RangeRequestKey, []byte("k"))
	keys = mvccwire.AppendBytes(keys, etcdfield.RangeRequestRangeEnd, []byte("l"))
	return mvccwire.Request(mvccwire.OpRange, mvccwire.AppendInt(keys, etcdfield.RangeRequestRevision, revision))
}

// readKeyspace reads all keys linearizably, at the current or a recent revision, and checks
// the reply.
func (s *Sim) readKeyspace(h *host, then func(error)) {
	// past is the revision to read, or 0 for the current one. minIndex is the lowest revision that
	// the reply may have. A read of the current state must be at least as new as the last
	// acknowledged revision. A read of a past revision has no such minIndex.
	minIndex, past := s.keyspace.acknowledged, int64(0)
	if chance(s.rng, 400) {
		minIndex, past = 0, s.recentRevision()
	}
	s.requestThen(h, "keyspace's range", func(done func(error)) *multiraft.Call {
		return h.stepper.Query(keyspaceGroup, rangeQuery(past), func(reply []byte, err error) {
			if err == nil && !h.forked(keyspaceGroup) {
				s.checkRange(reply, minIndex, past)
			}
			done(err)
		})
	}, then)
}

// checkRange checks the reply to rangeQuery(past). Its revision must be at least minIndex.
func (s *Sim) checkRange(reply []byte, minIndex, past int64) {
	k := s.keyspace
	answer, err := mvccwire.ReadAnswer(reply)
	switch {
	case past != 0 && errors.Is(err, mvccwire.ErrCompacted):
		err = k.revisions.CheckCompacted(past)
	case err != nil:
		err = fmt.Errorf("a read of revision %d at %d: %w", past, answer.Revision, err)
	default:
		var got []check.Write
		// Each field of the reply that has bytes is one KeyValue.
		for f := (mvccwire.Fields{Rest: answer.Message}); f.Next(); {
			if f.Bytes != nil {
				got = append(got, s.writeOf(f.Bytes))
			}
		}
		err = k.revisions.Read(minIndex, cmp.Or(past, answer.Revision), got)
	}
	s.failIf("revisions", err)
	k.acknowledged = max(k.acknowledged, answer.Revision)
}

// writeOf decodes etcd's message KeyValue into the form that the model uses.
func (s *Sim) writeOf(message []byte) check.Write {
	kv, err := mvccwire.ReadKeyValue(message)
	s.failIf("machines", err)
	return check.Write{
		Key:      string(kv.Key),
		Value:    string(kv.Value),
		Lease:    kv.Lease,
		Revision: kv.ModRevision,
	}
}
