package mvcc

import (
	"encoding/binary"
	"hash/crc32"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// hash answers etcd's Hash with the checksum of the keyspace's snapshot.
func (d *draft) hash() error {
	h := crc32.New(castagnoli)
	err := d.writeState(h)
	d.out = mvccwire.AppendInt(d.out, etcdfield.HashResponseHash, int64(h.Sum32()))
	return err
}

// hashKV answers etcd's HashKV. The result must equal the checksum that etcd would compute for the
// same history, once its compaction has finished. etcd stores one record for each change of a key,
// in its bucket "key". It hashes the bucket's name, and then the key and the value of each record,
// in the order of revisions. hashKV feeds the checksum the same bytes.
//
// The checksum covers all records after the compact revision, up to and including revision. Of the
// older records it covers only those that are still the current value of their key at revision. If
// no key at all exists at revision, it takes those that were current at the compact revision
// instead, as etcd does.
func (d *draft) hashKV(revision int64) error {
	// readAt turns 0 into the current revision, and refuses a revision that cannot be read. A
	// negative revision is used as it is.
	if revision >= 0 {
		var err error
		revision, err = d.readAt(revision)
		if err != nil {
			return err
		}
	}

	// Once keeps the scans below from filling the cache.
	d.data.Once = true
	// A record up to the compact revision counts only if it is the current value of its key at
	// liveAt. That is revision if any key exists there, and otherwise the compact revision. The
	// span covers all keys, and the scan stops at the first.
	liveAt := d.Compacted
	d.eachKey(span{end: []byte{0}}, revision, func([]byte, version) bool {
		liveAt = revision
		return false
	})
	key := []byte("key")
	sum := crc32.Checksum(key, castagnoli)
	// Visit the records from the first one up to revision. Returning true goes on to the next.
	d.eachRecord(position{}, revision, func(r record) bool {
		if r.revision <= d.Compacted && (r.deleted || !d.isLatestAt(r, liveAt)) {
			return true
		}

		// Build the record's key in etcd's bucket: the revision, '_', the number of the change
		// within that revision (sub), and 't' for a deletion. The value there is r.pair, the
		// encoded KeyValue.
		key = binary.BigEndian.AppendUint64(key[:0], uint64(r.revision))
		key = binary.BigEndian.AppendUint64(append(key, '_'), uint64(r.sub))
		if r.deleted {
			key = append(key, 't')
		}
		sum = crc32.Update(crc32.Update(sum, castagnoli, key), castagnoli, r.pair)
		return true
	})
	d.out = mvccwire.AppendInt(d.out, etcdfield.HashKVResponseHash, int64(sum))
	d.out = mvccwire.AppendInt(d.out, etcdfield.HashKVResponseCompactRevision, d.Compacted)
	d.out = mvccwire.AppendInt(d.out, etcdfield.HashKVResponseHashRevision, revision)
	return nil
}
