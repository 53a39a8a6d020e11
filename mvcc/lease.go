package mvcc

import (
	"slices"

	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// Leases returns all leases by rising id. If there are none, it leaves the file closed.
func (m *Machine) Leases() (leases []Lease, err error) {
	if m.view.Load().leases == 0 {
		return nil, m.failure()
	}
	err = m.read(func(d *draft) error {
		leases = slices.Collect(d.eachLease)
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
	d.stamp(Lease{ID: id, TTL: max(ttl, 1)})
	return nil
}

func (d *draft) renew(id int64) {
	if l, found := d.lease(id); found {
		d.stamp(l)
	} else {
		d.out = mvccwire.AppendInt(d.out, 2, id)
	}
}

// stamp stores l with a new stamp, and answers with its id and TTL.
func (d *draft) stamp(l Lease) {
	d.Stamp++
	l.Stamp = d.Stamp
	d.setLease(l)
	d.notices = append(d.notices, notice{Lease: l})
	d.out = mvccwire.AppendInt(mvccwire.AppendInt(d.out, 2, l.ID), 3, l.TTL)
}

func (d *draft) expire(id int64, stamp uint64) error {
	if l, _ := d.lease(id); l.Stamp != stamp {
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
	d.notices = append(d.notices, notice{Lease: l, ended: true})
	return nil
}

func (d *draft) leaseInfo(id int64, withKeys bool) error {
	d.out = mvccwire.AppendInt(d.out, 2, id)
	l, found := d.lease(id)
	if !found {
		d.out = mvccwire.AppendInt(d.out, 3, -1)
		return nil
	}
	d.out = mvccwire.AppendInt(mvccwire.AppendInt(d.out, 3, l.TTL), 4, l.TTL)
	if !withKeys {
		return nil
	}
	return d.answerList(5, func(yield func([]byte) bool) { d.eachAttached(id, nil, yield) })
}

func (d *draft) listLeases() error {
	return d.answerList(2, func(yield func([]byte) bool) {
		d.eachLease(func(l Lease) bool {
			d.value = mvccwire.AppendInt(d.value[:0], 1, l.ID)
			return yield(d.value)
		})
	})
}
