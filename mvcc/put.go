package mvcc

import (
	"cmp"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// applyPut carries out etcd's Put. It works on a draft, which is a private working copy of the
// keyspace's state. It makes three checks before it changes anything:
//   - permitPut checks the caller's rights.
//   - admit checks that the request's cost, in bytes, fits into the quota.
//   - checkPut checks that the lease and the key exist, if the request depends on them.
//
// A request may set ignoreValue or ignoreLease, in order to keep the key's present value or lease.
// It may set withPrev, in order to get the replaced key and value in the response.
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

// busyBytes is the threshold for a busy keyspace. A keyspace is busy if the changes that it holds
// in memory, and has not yet written to its file, take at least this many bytes.
const busyBytes = 512 << 10

// latestForPut returns the latest version of key, which a put is about to replace. A version
// describes a change of a key without its value: count is etcd's Version, and position leads to the
// record that has the value.
//
// The lookup may read a leaf of the tree in the keyspace's file. There are two ways to do that.
// d.latest adds the leaf to the page cache, which all keyspaces share, and d.peek does not. If the
// cache is full, only a busy keyspace may add leaves. Otherwise the leaves of many idle keyspaces
// would push out the trees' branches, which every lookup needs.
func (d *draft) latestForPut(key []byte) version {
	if d.data.Recent.Bytes >= busyBytes || d.data.Stored.File.CacheHasSpace() {
		return d.latest(key)
	}
	// latestKey builds the tree's key for the latest version, in the scratch buffer d.key.
	return readVersion(d.peek(latestKey(d.key[:0], key)))
}

// put carries out a request that has passed checkPut.
func (d *draft) put(p *putRequest) error {
	old, revision := d.latestForPut(p.key), d.Revision+1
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
		// Read the old key and value, and add them to the response.
		if err := d.appendPairs(etcdfield.PutResponsePrevKv, []hit{{version: old}}); err != nil {
			return err
		}
	}
	if p.ignoreValue {
		kv.Value = d.record(old.position).decode().Value
	}

	d.change(old, kv)
	// The check of the quota in applyPut counts only the bytes of the request. With ignoreValue,
	// that misses the old value, which is stored again. If the proposer has wrapped the command
	// with mvccwire.Exact, d.exact is set, and the quota is checked a second time, now that the
	// change is counted. After the error, the caller rolls the change back.
	if d.exact && d.head.freeBytes() < 0 {
		return mvccwire.ErrNoSpace
	}
	return nil
}
