package etcd

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc/watch"
)

// These errors have the codes and texts of etcd's Election service.
var (
	errNoLeaderKey = status.Error(codes.Unknown, `"leader" field must be provided`)
	errNotElected  = status.Error(codes.Unknown, "election: not leader")
	errNoneElected = status.Error(codes.Unknown, "election: no leader")
)

// campaign serves Campaign, which returns when the caller has become the leader of an election.
//
// This file is etcd's Election service, with which clients choose a leader among themselves. That
// has nothing to do with Raft's leader. An election is a lock (lock.go) whose keys have values.
// Each candidate puts a key under the election's name, attached to a lease, and the candidate with
// the oldest key is the leader. It stays the leader until its key is deleted, because it resigns or
// its lease ends. The value of its key is what it announces to the observers.
//
// The calls are carried out as ordinary transactions on these keys. transact takes a list of
// conditions and the operations to run if they hold. Requests with the same fields share a decoder:
// readCampaign also decodes the requests of Leader and Observe, and readProclaim that of Resign.
func (c *call) campaign(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	// acquire puts the candidate's key, and waits until it is the oldest.
	lock, revision, err := c.acquire(r)
	return c.responseWith(revision, etcdfield.CampaignResponseLeader, lock.leaderKey()), err
}

// proclaim serves Proclaim: it changes the leader's value, if the leader's key still exists. If the
// request names no lease, a new one is granted.
func (c *call) proclaim(request []byte) (encoded, error) {
	lock, value, err := readProclaim(request)
	if err == nil {
		lock.lease, err = c.leaseOrNew(lock.lease)
	}
	if err != nil {
		return nil, err
	}
	c.proclaims = true
	result, err := c.transact(lock.stillExists(), putOp(lock.key, value, lock.lease))
	if err == nil && !result.succeeded {
		return nil, errNotElected
	}
	return c.bareResponse(result.revision), err
}

// resign serves Resign: it deletes the leader's key.
func (c *call) resign(request []byte) (encoded, error) {
	lock, _, err := readProclaim(request)
	if err != nil {
		return nil, err
	}
	result, err := c.transact(lock.stillExists(), deleteOp(lock.key))
	return c.bareResponse(result.revision), err
}

// elected serves the method Leader: it returns the oldest key of the election, which is the
// leader's.
func (c *call) elected(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	result, err := c.transact(nil, rangeOp(oldestLockKey(r.name)))
	if err != nil {
		return nil, err
	}
	if len(result.found) == 0 {
		return nil, errNoneElected
	}
	kv, err := proto.Marshal(result.found[0])
	return c.responseWith(result.revision, etcdfield.LeaderResponseKv, kv), err
}

// observe serves Observe: it sends the leader's key and value, and again each time that the value
// changes. When that key is deleted, it goes on with the next leader. It returns only with an
// error, as when the client ends the call.
func (c *call) observe() error {
	request, err := c.recvRequest()
	if err != nil {
		return err
	}
	r, err := readCampaign(request)
	for err == nil {
		err = c.observeOne(r.name)
	}
	return err
}

// observeOne sends the values of the current leader until its key is deleted. If there is no
// leader, it first waits for one. It also returns nil if a compaction has ended its watch, and
// observe then starts again.
func (c *call) observeOne(name []byte) error {
	keyRange := oldestLockKey(name)
	result, err := c.transact(nil, rangeOp(keyRange))
	// A caller without a certificate may have access only because the operator has opened the
	// keyspace to everyone. The stream must then end if the operator withdraws that. Calling permit
	// marks the call for this, as it does a watch.
	if err == nil && c.conn.isAnonymous() {
		_, err = c.permit(mvccwire.NeedRead, keyRange.Key, keyRange.RangeEnd)
	}
	if err != nil {
		return err
	}

	// leader is the key of the present leader, or empty while there is none.
	var leader string
	if len(result.found) > 0 {
		leader = string(result.found[0].Key)
		kv, err := proto.Marshal(result.found[0])
		if err == nil {
			err = c.send(c.responseWith(result.revision, etcdfield.LeaderResponseKv, kv))
		}
		if err != nil {
			return err
		}
	}

	request := watch.Request{Key: keyRange.Key, End: keyRange.RangeEnd, Start: result.revision + 1}
	// The handler returns true to end the watch.
	return c.watchUntil(request, func(e watch.Event) (bool, error) {
		switch {
		// Ignore the keys of the other candidates. While there is no leader, this case does not
		// apply, and the first key that is put becomes the leader's below.
		case leader != "" && leader != string(e.Key):
			return false, nil
		case e.Deleted:
			return true, nil
		}
		leader = string(e.Key)
		return false, c.send(c.responseWith(e.Revision, etcdfield.LeaderResponseKv, e.KV))
	})
}
