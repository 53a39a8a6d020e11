package mvcc

import (
	"cmp"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

// applyPut carries out etcd's Put. It checks the caller's rights, the quota and the lease, in that
// order. It works on a draft, which is a private working copy of the keyspace's state.
func (d *draft) applyPut(message []byte) error {
	p, err := parsePut(message)
	if err != nil {
		return err
	}
	if err := cmp.Or(d.permitPut(&p), d.admit(p.cost()), d.checkPut(&p)); err != nil {
		return err
	}
	return d.put(&p)
}

// checkPut refuses a put that names an unknown lease, or that keeps the value or lease of a key
// which does not exist.
func (d *draft) checkPut(p *putRequest) error {
	if p.lease != 0 {
		if _, found := d.lease(p.lease); !found {
			return mvccwire.ErrLeaseNotFound
		}
	}
	if (p.ignoreValue || p.ignoreLease) && !d.latest(p.key).exists() {
		return mvccwire.ErrKeyNotFound
	}
	return nil
}

// busyBytes is the size of the recent changes in memory from which a keyspace counts as busy.
const busyBytes = 512 << 10

// replaced returns the latest version of key, which a put is about to replace. A version describes
// a change of a key without its value: count is etcd's Version, and position leads to the record
// that has the value.
//
// The lookup reads a leaf of the file's tree. latest keeps that leaf in the cache, which all
// keyspaces share, and peek does not. If the cache is full, only a busy keyspace may add leaves,
// because those of many idle keyspaces would push out the trees' branches, which every
// lookup needs.
func (d *draft) replaced(key []byte) version {
	if d.data.Recent.Bytes >= busyBytes || d.data.Stored.File.CacheHasSpace() {
		return d.latest(key)
	}
	return readVersion(d.peek(latestKey(d.key[:0], key)))
}

// put carries out a request that has passed checkPut.
func (d *draft) put(p *putRequest) error {
	old, revision := d.replaced(p.key), d.Revision+1
	kv := mvccwire.KeyValue{
		Key:            p.key,
		Value:          p.value,
		Lease:          p.lease,
		CreateRevision: revision,
		ModRevision:    revision,
		Version:        old.count + 1,
	}
	if old.exists() {
		kv.CreateRevision = old.created
	} else if p.ignoreValue || p.ignoreLease {
		return mvccwire.ErrKeyNotFound // the same transaction has deleted the key since checkPut
	}

	if p.ignoreLease {
		kv.Lease = old.lease
	}
	if p.withPrev && old.exists() {
		if err := d.appendPairs(etcdfield.PutResponsePrevKv, []hit{{version: old}}); err != nil {
			return err
		}
	}
	if p.ignoreValue {
		kv.Value = d.record(old.position).decode().Value
	}

	d.change(old, kv)
	// The first check of the quota counts only the request, which lacks a value that is kept by
	// ignore_value. A command that was wrapped by mvccwire.Exact asks for this second check, with
	// the record as it is stored. After the error, the caller rolls the change back.
	if d.exact && d.head.freeBytes() < 0 {
		return mvccwire.ErrNoSpace
	}
	return nil
}
