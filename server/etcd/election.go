package etcd

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
)

// Codes and texts are etcd's.
var (
	errNoLeaderKey = status.Error(codes.Unknown, `"leader" field must be provided`)
	errNotElected  = status.Error(codes.Unknown, "election: not leader")
	errNoneElected = status.Error(codes.Unknown, "election: no leader")
)

func (c *call) campaign(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	cl, revision, err := c.acquire(r)
	return c.responseWith(revision, etcdfield.CampaignResponseLeader, cl.leaderKey()), err
}

func (c *call) proclaim(request []byte) (encoded, error) {
	cl, value, err := readProclaim(request)
	if err == nil {
		cl.lease, err = c.leaseOrNew(cl.lease)
	}
	if err != nil {
		return nil, err
	}
	done, err := c.transact(cl.stillExists(), putOp(cl.key, value, cl.lease))
	if err == nil && !done.succeeded {
		return nil, errNotElected
	}
	return c.bareResponse(done.revision), err
}

func (c *call) resign(request []byte) (encoded, error) {
	cl, _, err := readProclaim(request)
	if err != nil {
		return nil, err
	}
	done, err := c.transact(cl.stillExists(), deleteOp(cl.key))
	return c.bareResponse(done.revision), err
}

func (c *call) elected(request []byte) (encoded, error) {
	r, err := readCampaign(request)
	if err != nil {
		return nil, err
	}
	seen, err := c.transact(nil, rangeOp(oldestClaim(r.name)))
	if err != nil {
		return nil, err
	}
	if len(seen.found) == 0 {
		return nil, errNoneElected
	}
	kv, err := proto.Marshal(seen.found[0])
	return c.responseWith(seen.revision, etcdfield.LeaderResponseKv, kv), err
}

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

// observeOne sends the values of the present leader, or else of the next, until its claim ends.
func (c *call) observeOne(name []byte) error {
	claims := oldestClaim(name)
	seen, err := c.transact(nil, rangeOp(claims))
	if err == nil && c.conn.isAnonymous() { // as for a watch, so that the stream ends if it relies on the keyspace being open
		_, err = c.permit(mvccwire.NeedRead, claims.Key, claims.RangeEnd)
	}
	if err != nil {
		return err
	}
	var leader string
	if len(seen.found) > 0 {
		leader = string(seen.found[0].Key)
		kv, err := proto.Marshal(seen.found[0])
		if err == nil {
			err = c.send(c.responseWith(seen.revision, etcdfield.LeaderResponseKv, kv))
		}
		if err != nil {
			return err
		}
	}
	return c.watchUntil(watch.Request{Key: claims.Key, End: claims.RangeEnd, Start: seen.revision + 1}, func(e watch.Event) (bool, error) {
		switch {
		case leader != "" && leader != string(e.Key):
			return false, nil
		case e.Deleted:
			return true, nil
		}
		leader = string(e.Key)
		return false, c.send(c.responseWith(e.Revision, etcdfield.LeaderResponseKv, e.KV))
	})
}
