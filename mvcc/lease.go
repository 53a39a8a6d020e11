package mvcc

import (
	"math"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// Leases returns all leases by rising id. If there are none, it leaves the file closed.
func (m *Machine) Leases() (leases []Lease, err error) {
	return m.LeasesFrom(math.MinInt64, math.MaxInt)
}

// LeasesFrom is Leases for at most limit leases, from an id on.
func (m *Machine) LeasesFrom(id int64, limit int) (leases []Lease, err error) {
	if m.view.Load().leases == 0 || limit <= 0 {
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

func (d *draft) grant(id, ttl int64) error {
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

func (d *draft) renew(id int64) {
	if l, found := d.answerRenewal(id); found {
		d.restampLease(l)
	}
}

// answerRenewal answers without a TTL if the lease is unknown, as etcd does.
func (d *draft) answerRenewal(id int64) (Lease, bool) {
	l, found := d.lease(id)
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseKeepAliveResponseID, id)
	d.out = mvccwire.AppendInt(d.out, etcdfield.LeaseKeepAliveResponseTTL, l.TTL)
	return l, found
}

// restampLease stores l with a new stamp (the sequence number of a grant or renewal), so that an
// expiry which was proposed before no longer ends it.
func (d *draft) restampLease(l Lease) {
	d.Stamp++
	l.Stamp = d.Stamp
	d.setLease(l)
	d.leaseEvents = append(d.leaseEvents, leaseEvent{Lease: l})
}

// expire revokes a lease, unless it has been renewed since the expiry was proposed. The second
// argument is the stamp that the lease had then.
func (d *draft) expire(id int64, restampLease uint64) error {
	if l, _ := d.lease(id); l.Stamp != restampLease {
		return mvccwire.ErrLeaseNotFound
	}
	return d.revoke(id)
}

// revoke deletes a lease's keys in their order, in one revision.
func (d *draft) revoke(id int64) error {
	l, found := d.lease(id)
	if !found {
		return mvccwire.ErrLeaseNotFound
	}

	// The draft must not change during a scan, so gather and delete the keys in slices. next is
	// the first key of the next slice, or nil after the last.
	var keys [][]byte
	for next := []byte{}; next != nil && d.data.Err == nil; {
		first := next
		keys, next = keys[:0], nil
		d.eachAttached(id, first, func(key []byte) bool {
			if len(keys) == deleteSlice {
				next = key
			} else {
				keys = append(keys, key)
			}
			return next == nil
		})
		for _, key := range keys {
			d.change(d.latest(key), mvccwire.KeyValue{Key: key})
		}
	}

	d.set(leaseKey(d.key[:0], id), nil)
	d.leases--
	d.leaseEvents = append(d.leaseEvents, leaseEvent{Lease: l, ended: true})
	return nil
}

// leaseInfo answers etcd's LeaseTimeToLive. The machine reads no clock, so it gives the granted TTL
// as the remaining one.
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

func (d *draft) listLeases() error {
	return d.appendList(etcdfield.LeaseLeasesResponseLeases, func(yield func([]byte) bool) {
		d.eachLease(func(l Lease) bool {
			d.value = mvccwire.AppendInt(d.value[:0], etcdfield.LeaseStatusID, l.ID)
			return yield(d.value)
		})
	})
}
