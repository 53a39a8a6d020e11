package catalog

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"

	"go.etcd.io/bbolt"

	"flotilla/raft/wire"
)

// pagedTable describes a table of group 0's Access that has a bbolt bucket of its own.
//
// Such a table grows with each tenant that leaves, so it is not stored in one record. It is cut
// into pages, each with a sorted run of names. (They have nothing to do with bbolt's own pages.)
// Each page is a record whose key is the first name in the page. So a change rewrites only one
// page, however long the table is.
//
// Each record has a checksum, but that cannot show that a record is missing or outdated. So the
// main bucket has a seal: the number of pages and the sum of their checksums. It is written in the
// same transaction as the pages. A table that has never had a page has neither a bucket nor a seal.
type pagedTable struct {
	bucket []byte
	// sealKey is the key of the seal in the main bucket.
	sealKey string
	// in returns the table's field.
	in func(*Access) *RevokedNames
}

var pagedTables = [...]pagedTable{
	{[]byte("revoked names"), keyPagesSeal, func(a *Access) *RevokedNames { return &a.RevokedNames }},
	{[]byte("reserved names"), keyReservationsSeal, func(a *Access) *RevokedNames {
		return (*RevokedNames)(&a.Reservations)
	}},
}

// These have an element for each of pagedTables. A sum is that of the checksums of its pages.
type (
	loadedPages [len(pagedTables)]RevokedNames
	pageSums    [len(pagedTables)]uint64
	pageUpdates [len(pagedTables)]pageUpdate
)

// marshalRow returns the record of g in tableBucket, which has one record (a row) for each group.
// It leaves out the pagedTables.
func marshalRow(g Group) []byte {
	g.Access.RevokedNames, g.Access.Reservations = nil, nil
	return codec.Marshal(&g)
}

// pageUpdate has the pages that one transaction removes from a table, and writes to it.
type pageUpdate struct{ dropped, added RevokedNames }

// withPages adds the changes of the pagedTables to u, the update that one transaction will write.
// It adds the pages that differ between the two views, and the new seals. before is the view that
// the file holds, and after the view that it is to hold. old has the file's present records and
// sums of checksums.
func (u update) withPages(old stored, before, after *View) update {
	was, now := before.ClusterAccess(), after.ClusterAccess()
	for i, table := range pagedTables {
		pages := *table.in(&now)
		if len(pages) == 0 && old.records[table.sealKey] == nil {
			continue
		}
		dropped, added := pages.Diff(*table.in(&was))
		u.pages[i] = pageUpdate{dropped, added}
		u.pageSums[i] = old.pageSums[i] - sumOfChecksums(dropped) + sumOfChecksums(added)
		u.records[table.sealKey] = tableSeal(len(pages), u.pageSums[i])
	}
	return u
}

// added returns the number and the size of the pages that are written.
func (all *pageUpdates) added() (pages, size int) {
	for _, u := range all {
		pages += len(u.added)
		size += u.added.Bytes()
	}
	return pages, size
}

func (all *pageUpdates) store(tx *bbolt.Tx) error {
	for i, u := range all {
		if err := u.store(tx, pagedTables[i].bucket); err != nil {
			return err
		}
	}
	return nil
}

func sumOfChecksums(pages RevokedNames) (sum uint64) {
	for _, page := range pages {
		sum += uint64(checksum(firstName(page), []byte(page)))
	}
	return sum
}

func (u pageUpdate) store(tx *bbolt.Tx, bucket []byte) error {
	if len(u.dropped)+len(u.added) == 0 {
		return nil
	}
	b, err := tx.CreateBucketIfNotExists(bucket)
	if err != nil {
		return err
	}

	for _, page := range u.dropped {
		if err := b.Delete([]byte(firstName(page))); err != nil {
			return err
		}
	}

	for _, page := range u.added {
		if err := b.Put([]byte(firstName(page)), frame(firstName(page), []byte(page))); err != nil {
			return err
		}
	}
	return nil
}

// loadPages reads the pagedTables, and leaves the sums of their checksums in s.pageSums.
func (s *stored) loadPages(tx *bbolt.Tx) (all loadedPages, err error) {
	for i, table := range pagedTables {
		all[i], s.pageSums[i], err = table.load(tx, s.records[table.sealKey])
		if err != nil {
			return all, err
		}
	}
	return all, nil
}

// load reads the table's pages, and checks them against their seal.
func (t pagedTable) load(tx *bbolt.Tx, seal []byte) (pages RevokedNames, sum uint64, _ error) {
	if seal == nil {
		return nil, 0, nil
	}
	b := tx.Bucket(t.bucket)
	if b == nil {
		return nil, 0, &CorruptionError{Key: t.sealKey, Reason: "their bucket is missing"}
	}

	size, c := 0, b.Cursor()
	for k, v := c.First(); k != nil; k, v = c.Next() {
		size += len(v)
		// No valid catalog is this large or has so long a name, so the file is damaged.
		if size > MaxState || len(k) > maxName {
			return nil, 0, &CorruptionError{Key: t.sealKey, Reason: "it holds more records than expected"}
		}
		body, err := unframe(string(k), v)
		if err != nil {
			return nil, 0, err
		}
		// The cursor has found this record, but a lookup by key may still miss it, if an inner node
		// of bbolt's tree is damaged. The next write would then store the record twice.
		if !bytes.Equal(b.Get(k), v) {
			return nil, 0, &CorruptionError{Key: string(k), Reason: "the record is not found by its key"}
		}
		pages = append(pages, string(body))
		// A stored record begins with its checksum.
		sum += uint64(binary.BigEndian.Uint32(v))
	}

	if !bytes.Equal(seal, tableSeal(len(pages), sum)) {
		return nil, 0, &CorruptionError{Key: t.sealKey, Reason: "its records come from different commits"}
	}
	return pages, sum, nil
}

// parseFile builds the view from the file's content, and validates it. all has the records that
// loadRecordsAndGroups has read, and loaded is the result of loadPages.
func parseFile(all records, loaded loadedPages) (*View, error) {
	all = maps.Clone(all)
	// The seals belong to the file and not to the state, so parseState must not see them.
	for _, table := range pagedTables {
		delete(all, table.sealKey)
	}
	view, err := parseState(all)
	if err != nil {
		return view, err
	}
	for i, table := range pagedTables {
		if err := table.attach(view, loaded[i]); err != nil {
			return nil, err
		}
	}
	return view, nil
}

// attach gives view the table's pages, and validates the result.
func (t pagedTable) attach(view *View, pages RevokedNames) error {
	if len(pages) == 0 {
		return nil
	}
	// A catalog that has not been bootstrapped has had no keyspace.
	if !view.Born {
		return &CorruptionError{
			Key:    t.sealKey,
			Reason: fmt.Sprintf("%d pages in a catalog without an identity", len(pages)),
		}
	}

	// The row of group 0 is the first row of every valid view.
	meta := &view.Groups[wire.MetadataGroup]
	*t.in(&meta.Access) = pages
	if err := validClusterAccess(view, meta.Access); err != nil {
		return &CorruptionError{Key: t.sealKey, Reason: "it is invalid", Cause: err}
	}
	return nil
}
