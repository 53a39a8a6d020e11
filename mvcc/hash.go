package mvcc

import (
	"encoding/binary"
	"hash/crc32"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// hash answers with the checksum of the snapshot.
func (d *draft) hash() error {
	h := crc32.New(castagnoli)
	err := d.writeState(h)
	d.out = mvccwire.AppendInt(d.out, etcdfield.HashResponseHash, int64(h.Sum32()))
	return err
}

// hashKV answers with the checksum that etcd computes over its bucket "key" once its compaction has
// finished. Of the records up to the compact revision, that covers the pairs that are still live at
// revision. If no key exists at revision, it covers all pairs.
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
