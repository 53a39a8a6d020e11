package hostsim

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"time"

	"flotilla/integration/hostsim/check"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/multiraft"
)

// longestTTL is in seconds. It exceeds the grace that a new leader gives.
const longestTTL = 90

// visitKeyspace has a client of the keyspace send one request. As etcd's clients do, it repeats none.
func (s *Sim) visitKeyspace(c *client) {
	op, h, k := c.op, s.hosts[c.home-1], s.keyspace
	finish := func(err error) {
		if c.op != op {
			return
		}
		if c.op, c.final = nil, op.final && err == nil; err != nil || chance(s.rng, 50) {
			s.move(c)
		}
		s.rest(c)
	}
	if !h.up || h.paused() {
		finish(errDeadline)
		return
	}
	s.after(callTimeout, func() { finish(errDeadline) })
	if !op.final && chance(s.rng, 200) {
		s.readKeyspace(h, finish)
		return
	}
	s.submit(h, "keyspace's command", keyspaceGroup, s.drawCommand(op), func(r multiraft.Result, err error) {
		if err == nil {
			answer, _ := mvccwire.ReadAnswer(r.Value)
			k.acknowledged = max(k.acknowledged, answer.Revision)
		}
		finish(err)
	})
}

// request encodes a request whose fields are all integers.
func request(op mvccwire.Op, fields ...int64) []byte {
	b := mvccwire.Request(op, nil)
	for i, v := range fields {
		b = mvccwire.AppendInt(b, i+1, v)
	}
	return b
}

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
		return request(mvccwire.OpLeaseGrant, int64(pick(s.rng, 1, 1, 2, 2, 5, 20, longestTTL)), k.lastLease)
	case n < 95:
		return request(mvccwire.OpLeaseRenew, s.recentLease(20))
	case n < 97:
		return request(mvccwire.OpLeaseRevoke, s.recentLease(4))
	}
	return request(mvccwire.OpCompact, s.recentRevision())
}

// recentLease draws one of the last n ids. Its lease may be dead.
func (s *Sim) recentLease(n int64) int64 { return max(1, s.keyspace.lastLease-s.rng.Int64N(n)) }

func (s *Sim) recentRevision() int64 { return max(1, s.keyspace.acknowledged-s.rng.Int64N(60)) }

func (s *Sim) drawTxn(op *operation) *check.Txn {
	t := &check.Txn{}
	if chance(s.rng, 300) {
		t.Guard = string(s.key())
		t.At = s.keyspace.revisions.Of(t.Guard)
	}
	for _, key := range s.rng.Perm(s.plan.Keys + 2)[:pick(s.rng, 1, 1, 2, 3)] {
		w := check.Write{Key: "k" + strconv.Itoa(key)}
		if chance(s.rng, 800) {
			if w.Value = string(s.value(op)); chance(s.rng, 300) {
				w.Lease = s.recentLease(4)
			}
		}
		t.Writes = append(t.Writes, w)
	}
	return t
}

// encodeTxn returns the command for t. The numbers are those of the fields of etcd's TxnRequest and its parts.
func encodeTxn(t *check.Txn) []byte {
	const compareMod, opPut, opDelete = 2, 2, 3
	b := mvccwire.Request(mvccwire.OpTxn, nil)
	if t.Guard != "" {
		compare := mvccwire.AppendBytes(mvccwire.AppendInt(nil, 2, compareMod), 3, []byte(t.Guard))
		b = mvccwire.AppendBytes(b, 1, mvccwire.AppendInt(compare, 6, t.At))
	}
	for _, w := range t.Writes {
		kind, op := opDelete, mvccwire.AppendBytes(nil, 1, []byte(w.Key))
		if w.Value != "" {
			kind, op = opPut, mvccwire.AppendInt(mvccwire.AppendBytes(op, 2, []byte(w.Value)), 3, w.Lease)
		}
		b = mvccwire.AppendBytes(b, 2, mvccwire.AppendBytes(nil, kind, op))
	}
	return b
}

// learnKeyspace plays a command to the checkers when the first node applies it.
func (s *Sim) learnKeyspace(c *multiraft.Command, result []byte) {
	k := s.keyspace
	answer, refusal := mvccwire.ReadAnswer(result)
	var asked, answered [4]int64
	s.broken("machines", errors.Join(mvccwire.Decode(c.Data[1:], asked[:], nil), mvccwire.Decode(answer.Message, answered[:], nil)))
	switch mvccwire.Op(c.Data[0]) {
	case mvccwire.OpTxn:
		k.revisions.Txn(k.txns[string(c.Data)], &k.leases)
	case mvccwire.OpCompact:
		k.revisions.Compact(asked[1])
	case mvccwire.OpLeaseGrant:
		k.leases.Granted(asked[2], time.Duration(asked[1])*time.Second, s.now)
	case mvccwire.OpLeaseRenew:
		s.broken("leases", k.leases.Renewed(asked[1], time.Duration(answered[3])*time.Second, s.now))
	case mvccwire.OpLeaseRevoke:
		k.leases.Revoked(asked[1])
		k.revisions.LeaseEnded(asked[1])
	case mvccwire.OpLeaseExpire:
		if refusal == nil {
			s.stats.Expired++
			s.broken("leases", k.leases.Expired(asked[1], k.elected[c.Term], s.now))
			k.revisions.LeaseEnded(asked[1])
		} else if k.leases.Lives(asked[1]) {
			s.stats.Spared++
		}
	}
	s.note("keyspace: op %d %v at index %d leaves revision %d: %v", c.Data[0], asked[1:], c.Index, answer.Revision, refusal)
	s.broken("revisions", k.revisions.Answered(answer.Revision))
	s.stats.Revisions = int(k.revisions.Now())
}

// rangeQuery asks for all keys at a revision, or now if it is 0.
func rangeQuery(revision int64) []byte {
	keys := mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, []byte("k")), 2, []byte("l"))
	return mvccwire.Request(mvccwire.OpRange, mvccwire.AppendInt(keys, 4, revision))
}

// readKeyspace reads the present or the past linearizably.
func (s *Sim) readKeyspace(h *host, then func(error)) {
	floor, past := s.keyspace.acknowledged, int64(0)
	if chance(s.rng, 400) {
		floor, past = 0, s.recentRevision()
	}
	s.ask(h, "keyspace's range", func(done func(error)) *multiraft.Call {
		return h.stepper.Query(keyspaceGroup, rangeQuery(past), func(reply []byte, err error) {
			if err == nil {
				s.checkRange(reply, floor, past)
			}
			done(err)
		})
	}, then)
}

// checkRange checks the reply to rangeQuery(past).
func (s *Sim) checkRange(reply []byte, floor, past int64) {
	k := s.keyspace
	answer, err := mvccwire.ReadAnswer(reply)
	switch {
	case past != 0 && errors.Is(err, mvccwire.ErrCompacted):
		err = k.revisions.Gone(past)
	case err != nil:
		err = fmt.Errorf("a read of revision %d at %d: %w", past, answer.Revision, err)
	default:
		var got []check.Write
		for f := (mvccwire.Fields{Rest: answer.Message}); f.Next(); {
			if f.Bytes != nil {
				got = append(got, s.writeOf(f.Bytes))
			}
		}
		err = k.revisions.Read(floor, cmp.Or(past, answer.Revision), got)
	}
	s.broken("revisions", err)
	k.acknowledged = max(k.acknowledged, answer.Revision)
}

// writeOf decodes a KeyValue.
func (s *Sim) writeOf(message []byte) check.Write {
	kv, err := mvccwire.ReadKeyValue(message)
	s.broken("machines", err)
	return check.Write{Key: string(kv.Key), Value: string(kv.Value), Lease: kv.Lease, Revision: kv.ModRevision}
}
