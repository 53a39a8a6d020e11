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

// campaign serves Campaign. An election is a lock (lock.go) whose key has a value: the candidate
// with the oldest key under the election's name is its leader.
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

// observe serves Observe: it streams the values of one leader after the other.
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
	// Check the right as for a watch. That makes the stream end if it relies on the keyspace being
	// open, and the keyspace is closed.
	if err == nil && c.conn.isAnonymous() {
		_, err = c.permit(mvccwire.NeedRead, keyRange.Key, keyRange.RangeEnd)
	}
	if err != nil {
		return err
	}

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
		// Ignore the other candidates. While there is no leader, the first key that is put
		// becomes it.
		case leader != "" && leader != string(e.Key):
			return false, nil
		case e.Deleted:
			return true, nil
		}
		leader = string(e.Key)
		return false, c.send(c.responseWith(e.Revision, etcdfield.LeaderResponseKv, e.KV))
	})
}
