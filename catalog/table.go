package catalog

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"flotilla/raft/wire"
)

// tableBucket is the bbolt bucket of the group table, which has one record for each group.
//
// The catalog is stored in a bbolt file with several buckets. The main bucket has one record for
// each part of the catalog other than the groups. The groups have their own bucket, so that a
// change of one group writes only that group. For the same reason, the tables of names are cut into
// pieces, called pages, which have buckets of their own (pagedTable).
//
// A stored record is a checksum followed by a body (frame). The checksum cannot expose a record
// that is missing or outdated. So the table has a seal, which is the record keyGroups in the main
// bucket. The seal holds the number of groups and the sum of their checksums, and
// loadRecordsAndGroups compares it with the table. A change subtracts the group's old checksum and
// adds the new one, so it need not read the other groups.
//
// A deleted group stays in the table for a while as a tombstone. The group is called swept once
// that tombstone has been garbage-collected.
var tableBucket = []byte("groups")

func groupKey(id wire.GroupID) string { return fmt.Sprintf("group %016x", uint64(id)) }

// tableSeal returns the body of the seal of a bucket with count records, whose checksums add up
// to sum.
func tableSeal(count int, sum uint64) []byte {
	return wire.AppendUint(wire.AppendUint(wire.AppendArray(nil, 2), uint64(count)), sum)
}

// stored is a summary of what the file holds now. The catalog keeps it in memory, so that it can
// compute the next update without reading the file.
type stored struct {
	// records has the bodies of the records in the main bucket, by key.
	records  records
	sum      uint64 // the sum of the checksums in tableBucket
	pageSums pageSums
}

// update is what one transaction writes. The embedded stored describes the file afterwards.
type update struct {
	stored
	changedGroups records  // the records of the groups that changed
	swept         []string // the keys of the groups that were garbage-collected
	replaceAll    bool     // changedGroups has all groups, and replaces the table
	pages         pageUpdates
}

// updateTo returns the update that changes the file from the state was to the state now. The update
// has only the groups that changed, unless the file has an older format and must be rewritten.
func (s stored) updateTo(was, now *View) update {
	u := update{stored: s, changedGroups: records{}}
	// Treat a file of an older format as empty, so that every group is written.
	if was.Format < currentFormat {
		was, u.sum, u.replaceAll = &View{}, 0, true
	}
	// Spent is a bound on group ids: all ids below it have been used, so such an id needs no
	// tombstone to count as deleted. Sweeping tombstones always changes Spent. So if Spent is
	// unchanged, there is no swept group to look for.
	if was.Spent != now.Spent {
		u.removeSwept(was, now)
	}

	// Collect the changed groups, and keep the count and the sum for the seal up to date.
	count := len(was.Groups) - len(u.swept)
	for g := range now.ChangedSince(was) {
		if now.Swept(g.ID) {
			continue
		}
		key := groupKey(g.ID)
		if i, found := was.searchGroup(g.ID); found {
			u.sum -= uint64(checksum(key, marshalRow(was.Groups[i])))
		} else {
			count++
		}
		u.changedGroups[key] = marshalRow(*g)
		u.sum += uint64(checksum(key, u.changedGroups[key]))
	}

	// The count can be wrong if now comes from a snapshot. now may then lack a group of was that
	// does not count as swept. In that case start again from an empty view. Its Format is 0, so the
	// whole table is rewritten.
	if count != len(now.Groups) {
		return s.updateTo(&View{}, now)
	}
	// The main bucket gets the other parts of the catalog, and the new seal.
	u.records = recordsWith(now, tableSeal(count, u.sum))
	return u
}

// removeSwept adds to u the deletion of the groups that are in was and have been garbage-collected
// in now.
func (u *update) removeSwept(was, now *View) {
	for i := range was.Groups {
		if g := &was.Groups[i]; now.Swept(g.ID) {
			key := groupKey(g.ID)
			u.swept = append(u.swept, key)
			u.sum -= uint64(checksum(key, marshalRow(*g)))
		}
	}
}

// size estimates how many bytes of the file u rewrites. Each changed record may lie on a bbolt page
// of its own, so pageSize is added for each. The total of those additions is capped at
// reserveBytes, the free disk space that the catalog requires for any change.
func (u *update) size(pageSize int) (n int64) {
	for _, body := range u.records {
		n += int64(len(body))
	}
	for _, body := range u.changedGroups {
		n += int64(len(body))
	}
	pages, pageBytes := u.pages.added()
	return n + int64(pageBytes) +
		min(int64((len(u.changedGroups)+len(u.swept)+pages)*pageSize), reserveBytes)
}

// store writes u within tx. old are the records that the main bucket holds before.
func (u *update) store(tx *bbolt.Tx, old records) error {
	if u.replaceAll && tx.Bucket(tableBucket) != nil {
		if err := tx.DeleteBucket(tableBucket); err != nil {
			return err
		}
	}

	b, err := tx.CreateBucketIfNotExists(tableBucket)
	if err != nil {
		return err
	}

	for _, key := range u.swept {
		if err := b.Delete([]byte(key)); err != nil {
			return err
		}
	}

	for _, key := range slices.Sorted(maps.Keys(u.changedGroups)) {
		if err := b.Put([]byte(key), frame(key, u.changedGroups[key])); err != nil {
			return err
		}
	}
	if err := u.pages.store(tx); err != nil {
		return err
	}
	return u.records.store(tx, old)
}

// loadRecordsAndGroups reads and checks the main bucket and the group table. whole has the same
// data in the form that parseState reads, in which the record keyGroups holds all groups instead of
// the seal.
func loadRecordsAndGroups(tx *bbolt.Tx) (s stored, whole records, err error) {
	s.records, err = loadRecords(tx)
	// There is no group table to read in a catalog that is not bootstrapped, or in an older format,
	// which has all groups in one record.
	if err != nil || s.records[keyGroups] == nil || wire.NewReader(s.records[keyFormat]).Uint() < currentFormat {
		return s, s.records, err
	}

	b := tx.Bucket(tableBucket)
	if b == nil {
		return s, nil, &CorruptionError{Key: keyGroups, Reason: "their bucket is missing"}
	}

	var bodies []byte
	count, c := 0, b.Cursor()
	for k, v := c.First(); k != nil; k, v = c.Next() {
		count++
		if count > maxGroups || len(k) > maxText {
			return s, nil, &CorruptionError{Key: keyGroups, Reason: "it holds more records than expected"}
		}
		body, err := unframe(string(k), v)
		if err != nil {
			return s, nil, err
		}
		// Check that a lookup finds the record that the cursor has found. If a branch page of bbolt
		// is damaged, it does not, and the next write would store the group twice.
		if !bytes.Equal(b.Get(k), v) {
			return s, nil, &CorruptionError{Key: string(k), Reason: "the record is not found by its key"}
		}
		bodies = append(bodies, body...)
		// A stored record begins with its checksum.
		s.sum += uint64(binary.BigEndian.Uint32(v))
	}

	if !bytes.Equal(s.records[keyGroups], tableSeal(count, s.sum)) {
		return s, nil, &CorruptionError{Key: keyGroups, Reason: "its records come from different commits"}
	}
	whole = maps.Clone(s.records)
	whole[keyGroups] = append(wire.AppendArray(nil, count), bodies...)
	return s, whole, nil
}
