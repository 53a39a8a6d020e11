package mvcc

import (
	"encoding/binary"
	"hash/crc32"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// hash answers etcd's Hash with the checksum of the keyspace's snapshot.
func (d *draft) hash() error {
	h := crc32.New(castagnoli)
	err := d.writeState(h)
	d.out = mvccwire.AppendInt(d.out, etcdfield.HashResponseHash, int64(h.Sum32()))
	return err
}

// hashKV answers etcd's HashKV with the checksum that etcd computes over its bucket "key" once its
// compaction has finished.
//
// The checksum covers all records after the compact revision, through revision. Of the older
// records it covers the pairs that are still live at revision. If no key at all exists at revision,
// it covers the pairs that were live at the compact revision instead, as etcd does.
func (d *draft) hashKV(revision int64) error {
	if revision >= 0 {
		var err error
		revision, err = d.readAt(revision)
		if err != nil {
			return err
		}
	}

	d.data.Once = true
	liveAt := d.Compacted
	d.eachKey(span{end: []byte{0}}, revision, func([]byte, version) bool {
		liveAt = revision
		return false
	})
	key := []byte("key")
	sum := crc32.Checksum(key, castagnoli)
	d.eachRecord(position{}, revision, func(r record) bool {
		if r.revision <= d.Compacted && (r.deleted || !d.isLatestAt(r, liveAt)) {
			return true
		}

		// Build the record's key in etcd's bucket: revision, '_', sub, and 't' for a tombstone.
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
