package catalog

import (
	"encoding/binary"
	"hash/crc32"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

var (
	bucketName = []byte("flotilla")
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// The catalog's file is a bbolt bucket with a few records, each of which holds one part of the
// catalog. A record is stored as a checksum followed by a body. One more record, the seal, lists
// all others with their checksums, and is written in every transaction. So damage is noticed even
// if a record is missing, or is intact but outdated.
//
// These are the keys of the records in the newest format. FORMAT.md describes
// the bodies.
const (
	keyFormat           = "format"
	keyIdentity         = "identity"
	keyNode             = "node"
	keySettings         = "settings"
	keyTopology         = "topology"
	keyGroups           = "groups"
	keyRouting          = "routing"
	keyProgress         = "progress"
	keyTokens           = "tokens"
	keyImports          = "imports"
	keyKeyspaces        = "keyspaces" // only with View.storesSpent
	keyPagesSeal        = "revoked"   // the seal of the revoked names, once they have had a page
	keyReservationsSeal = "reserved"  // likewise, of the reservations
	keySeal             = "seal"
	maxRecords          = 64 // far more than a catalog has; a file with more is corrupt
	checksumLength      = 4
)

// records maps the key of each record to its body. It does not include the seal.
type records map[string][]byte

// checksum covers both key and body, so that a body under the wrong key is detected.
func checksum(key string, body []byte) uint32 {
	sum := crc32.Update(0, castagnoli, []byte(key))
	sum = crc32.Update(sum, castagnoli, []byte{0})
	return crc32.Update(sum, castagnoli, body)
}

// frame returns a record as it is stored: the checksum, then the body.
func frame(key string, body []byte) []byte {
	b := binary.BigEndian.AppendUint32(make([]byte, 0, checksumLength+len(body)), checksum(key, body))
	return append(b, body...)
}

// unframe verifies a stored record v, as frame returns it, and returns its body. The body
// aliases v.
func unframe(key string, v []byte) ([]byte, error) {
	if len(v) < checksumLength {
		return nil, &CorruptionError{Key: key, Reason: "the record is too short"}
	}
	body := v[checksumLength:]
	if want, got := binary.BigEndian.Uint32(v), checksum(key, body); want != got {
		return nil, &CorruptionError{Key: key, Want: want, Got: got, Reason: "checksum differs"}
	}
	return body, nil
}

// seal returns the body of the seal for r: an array with the key and the checksum of each record,
// sorted by key.
func (r records) seal() []byte {
	b := wire.AppendArray(nil, len(r))
	for _, key := range slices.Sorted(maps.Keys(r)) {
		b = wire.AppendString(wire.AppendArray(b, 2), key)
		b = wire.AppendUint(b, uint64(checksum(key, r[key])))
	}
	return b
}

// store writes the records that differ from old, and a new seal, within tx.
func (r records) store(tx *bbolt.Tx, old records) error {
	assert.That(len(r) > 0 && len(r) <= maxRecords && r[keyFormat] != nil, "catalog: storing %d records", len(r))
	b, err := tx.CreateBucketIfNotExists(bucketName)
	if err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(r)) {
		if was, found := old[key]; found && slices.Equal(was, r[key]) {
			continue
		}
		if err := b.Put([]byte(key), frame(key, r[key])); err != nil {
			return err
		}
	}
	return b.Put([]byte(keySeal), frame(keySeal, r.seal()))
}

// loadRecords reads all records, and verifies their checksums and the seal. The bodies that it
// returns are copies, which outlive tx.
func loadRecords(tx *bbolt.Tx) (records, error) {
	b := tx.Bucket(bucketName)
	if b == nil {
		return nil, &CorruptionError{Reason: "its bucket is missing"}
	}

	all := records{}
	c := b.Cursor()
	for k, v := c.First(); k != nil; k, v = c.Next() {
		key := string(k)
		if len(all) > maxRecords || len(key) > maxText {
			return nil, &CorruptionError{Reason: "it holds more records than expected"}
		}
		body, err := unframe(key, v)
		if err != nil {
			return nil, err
		}
		all[key] = slices.Clone(body)
	}

	seal, found := all[keySeal]
	delete(all, keySeal)
	if !found {
		return nil, &CorruptionError{Key: keySeal, Reason: "the record is missing"}
	}
	if want := all.seal(); !slices.Equal(seal, want) {
		return nil, &CorruptionError{
			Key:    keySeal,
			Want:   crc32.Checksum(seal, castagnoli),
			Got:    crc32.Checksum(want, castagnoli),
			Reason: "its records come from different commits",
		}
	}
	return all, nil
}
