package etcd

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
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
// The calls are carried out as ordinary transactions on these keys (transact). Requests with the
// same fields share a reader: readCampaign also reads those of Leader and Observe, and readProclaim
// that of Resign.
func (c *call) campaign(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	lock, revision, err := c.acquire(r)
	return c.responseWith(revision, etcdfield.CampaignResponseLeader, lock.leaderKey()), err
}

// proclaim serves Proclaim: it changes the leader's value, if the leader's key still exists.
func (c *call) proclaim(request []byte) (encoded, error) {
	lock, value, err := readProclaim(request)
	if err == nil {
		lock.lease, err = c.leaseOrNew(lock.lease)
	}
	if err != nil {
		return nil, err
	}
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

// elected serves Leader: it returns the oldest key of the election.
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

// observe serves Observe: it streams the leader's key each time that its value changes, and goes on
// with the next leader when the key is deleted.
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

// observeOne sends the values of the current leader until its key is deleted. Without a leader it
// waits for the next one.
func (c *call) observeOne(name []byte) error {
	keyRange := oldestLockKey(name)
	result, err := c.transact(nil, rangeOp(keyRange))
	// An anonymous caller may be admitted only because the operator has opened the keyspace to
	// everyone. permit records such an admission, as it does for a watch, so that the stream ends
	// if the operator closes the keyspace.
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
