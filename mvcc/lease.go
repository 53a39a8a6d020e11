package mvcc

import (
	"math"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// Leases returns all leases, sorted by id. If there are none, it does not open the keyspace's file.
func (m *Machine) Leases() (leases []Lease, err error) {
	return m.LeasesFrom(math.MinInt64, math.MaxInt)
}

// LeasesFrom is like Leases, but returns only leases whose id is at least id, and at most limit
// of them.
func (m *Machine) LeasesFrom(id int64, limit int) (leases []Lease, err error) {
	if m.view.Load().leases == 0 || limit <= 0 {
		// The result is empty. The error is nil unless the machine has failed.
		return nil, m.failure()
	}
	err = m.read(func(d *draft) error {
		leases = make([]Lease, 0, min(int64(limit), d.leases))
		d.eachLeaseFrom(id, func(l Lease) bool {
			leases = append(leases, l)
			return len(leases) < limit
		})
		return nil
	})
	if err != nil {
		return nil, err
	}
	return leases, nil
}

// LeasesWithTTL returns the ids of the captured leases that were granted for ttl seconds, in order.
func (c Capture) LeasesWithTTL(ttl int64) (ids []int64, _ error) {
	f := c.Frozen.(*frozen)
	f.draft.eachLeaseFrom(math.MinInt64, func(l Lease) bool {
		if l.TTL == ttl {
			ids = append(ids, l.ID)
		}
		return true
	})
	if data := &f.draft.data; data.Err != nil {
		return nil, f.machine.handleFileError(data.Stored.File, data.Err)
	}
	return ids, nil
}

// grant carries out etcd's LeaseGrant. A draft is the working copy of the keyspace's state that a
// command or query sees. Its methods in this file append their response to d.out, and d.leases is
// its number of leases.
//
// A lease has an id and a TTL in seconds, and keys can be attached to it. The machine reads no
// clock, so it never ends a lease on its own. The leader watches the time, and proposes an expiry.
// That command could be committed just after a renewal, and must then have no effect. So each grant
// and renewal gives the lease a new stamp, a number from the keyspace's counter d.Stamp. An expiry
// carries the stamp that the leader saw, and takes effect only if the lease still has it.
func (d *draft) grant(id, ttl int64) error {
	// A lease counts as leaseOverhead bytes towards the quota. admit fails if they do not fit.
	if err := d.admit(leaseOverhead); err != nil {
		return err
	}
	switch _, found := d.lease(id); {
	case id == 0:
		return mvccwire.ErrLeaseNotFound
	case ttl > state.MaxTTL:
		return mvccwire.ErrLeaseTTLTooLarge
	case found:
		return mvccwire.ErrLeaseExists
	}

	d.leases++
	ttl = max(ttl, 1)
	d.restampLease(Lease{ID: id, TTL: ttl})
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseGrantResponseID, id)
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseGrantResponseTTL, ttl)
	return nil
}

// renew carries out etcd's LeaseKeepAlive.
func (d *draft) renew(id int64) {
	if l, found := d.answerRenewal(id); found {
		d.restampLease(l)
	}
}

// answerRenewal appends the response to a renewal, and returns the lease and whether it exists. If
// the lease is unknown, the response has no TTL, as in etcd.
func (d *draft) answerRenewal(id int64) (Lease, bool) {
	l, found := d.lease(id)
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseKeepAliveResponseID, id)
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseKeepAliveResponseTTL, l.TTL)
	return l, found
}

// restampLease stores l with a new stamp, so that an expiry that was proposed earlier does not end
// the lease. It also records the change in d.leaseEvents. Those events are later passed to the
// observers that track when leases are due.
func (d *draft) restampLease(l Lease) {
	d.Stamp++
	l.Stamp = d.Stamp
	d.setLease(l)
	d.leaseEvents = append(d.leaseEvents, leaseEvent{Lease: l})
}

// expire revokes a lease, unless it has been renewed since the expiry was proposed. The expiry
// names the stamp that the lease had at that time. For example, an expiry with stamp 7 is refused
// if a renewal has meanwhile given the lease stamp 9.
func (d *draft) expire(id int64, stamp uint64) error {
	if l, _ := d.lease(id); l.Stamp != stamp {
		return mvccwire.ErrLeaseNotFound
	}
	return d.revoke(id)
}

// revoke ends a lease, and deletes the keys that are attached to it. It deletes them in key order,
// all in one revision.
func (d *draft) revoke(id int64) error {
	l, found := d.lease(id)
	if !found {
		return mvccwire.ErrLeaseNotFound
	}

	// The draft must not change during a scan, so gather up to deleteSlice keys, delete them, and
	// repeat. The loop also ends if reading the keyspace's file has failed (d.data.Err).
	var keys [][]byte
	var next []byte // the key at which the next scan begins
	for more := true; more && d.data.Err == nil; {
		keys, more = keys[:0], false
		d.eachAttached(id, next, func(key []byte) bool {
			if len(keys) == deleteSlice {
				next, more = key, true
				return false
			}
			keys = append(keys, key)
			return true
		})
		// Delete each key. d.change takes the key's current version and its new pair, and a pair
		// that has only a key stands for a deletion.
		for _, key := range keys {
			d.change(d.latest(key), mvccwire.KeyValue{Key: key})
		}
	}

	// Delete the lease's own entry. d.key is a scratch buffer.
	d.set(leaseKey(d.key[:0], id), nil)
	d.leases--
	d.leaseEvents = append(d.leaseEvents, leaseEvent{Lease: l, ended: true})
	return nil
}

// leaseInfo answers etcd's LeaseTimeToLive. The machine reads no clock, so it reports the granted
// TTL as the remaining time. As in etcd, a TTL of -1 means that the lease does not exist.
func (d *draft) leaseInfo(id int64, withKeys bool) error {
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseTimeToLiveResponseID, id)
	l, found := d.lease(id)
	if !found {
		d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseTimeToLiveResponseTTL, -1)
		return nil
	}
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseTimeToLiveResponseTTL, l.TTL)
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseTimeToLiveResponseGrantedTTL, l.TTL)
	if !withKeys {
		return nil
	}
	return d.appendList(etcdfield.LeaseTimeToLiveResponseKeys, func(yield func([]byte) bool) {
		d.eachAttached(id, nil, yield)
	})
}

// listLeases answers etcd's LeaseLeases with the ids of all leases.
func (d *draft) listLeases() error {
	return d.appendList(etcdfield.LeaseLeasesResponseLeases, func(yield func([]byte) bool) {
		d.eachLease(func(l Lease) bool {
			d.value = mvccwire.AppendInt(d.value[:0], etcdfield.LeaseStatusID, l.ID)
			return yield(d.value)
		})
	})
}
