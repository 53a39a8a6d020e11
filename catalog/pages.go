package catalog

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"

	"go.etcd.io/bbolt"

	"flotilla/raft/wire"
)

// pagesBucket is the bbolt bucket for Access.RevokedNames, the names of keyspaces whose
// certificates are revoked.
//
// That list grows with each tenant that leaves, so it is not stored in one record. It is cut into
// pages, each with a sorted run of names. (They have nothing to do with bbolt's own pages.) Each
// page is a record whose key is the first name in the page. So a revocation rewrites only one page,
// however long the list is.
//
// Each record has a checksum, but that cannot show that a record is missing or outdated. So the
// main bucket has a seal under the key keyPagesSeal: the number of pages and the sum of their
// checksums. It is written in the same transaction as the pages. A file that has never had a page
// has neither this bucket nor the seal.
var pagesBucket = []byte("revoked names")

// marshalRow returns the record of g in tableBucket, which has one record (a row) for each group.
// It leaves out the revoked names, which are stored in pagesBucket.
func marshalRow(g Group) []byte {
	g.Access.RevokedNames = nil
	return codec.Marshal(&g)
}

// pageUpdate has the pages that one transaction removes and writes.
type pageUpdate struct{ dropped, added RevokedNames }

// withPages adds the changes of the revoked names to u, the update that one transaction will write.
// It adds the pages that differ between the two views, and the new seal. before is the view that
// the file holds, and after the view that it is to hold. old has the file's present records and
// sums of checksums.
func (u update) withPages(old stored, before, after *View) update {
	pages := after.ClusterAccess().RevokedNames
	if len(pages) == 0 && old.records[keyPagesSeal] == nil {
		return u
	}
	u.pages.dropped, u.pages.added = pages.Diff(before.ClusterAccess().RevokedNames)
	u.pageSum = old.pageSum - sumOfChecksums(u.pages.dropped) + sumOfChecksums(u.pages.added)
	u.records[keyPagesSeal] = tableSeal(len(pages), u.pageSum)
	return u
}

func sumOfChecksums(pages RevokedNames) (sum uint64) {
	for _, page := range pages {
		sum += uint64(checksum(firstName(page), []byte(page)))
	}
	return sum
}

func (u pageUpdate) store(tx *bbolt.Tx) error {
	if len(u.dropped)+len(u.added) == 0 {
		return nil
	}
	b, err := tx.CreateBucketIfNotExists(pagesBucket)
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

// loadPages reads the pages and checks them against their seal. It leaves the sum of their
// checksums in s.pageSum.
func (s *stored) loadPages(tx *bbolt.Tx) (pages RevokedNames, _ error) {
	if s.records[keyPagesSeal] == nil {
		return nil, nil
	}
	b := tx.Bucket(pagesBucket)
	if b == nil {
		return nil, &CorruptionError{Key: keyPagesSeal, Reason: "their bucket is missing"}
	}

	size, c := 0, b.Cursor()
	for k, v := c.First(); k != nil; k, v = c.Next() {
		size += len(v)
		// No valid catalog is this large or has so long a name, so the file is damaged.
		if size > MaxState || len(k) > maxName {
			return nil, &CorruptionError{Key: keyPagesSeal, Reason: "it holds more records than there are"}
		}
		body, err := unframe(string(k), v)
		if err != nil {
			return nil, err
		}
		// The cursor has found this record, but a lookup by key may still miss it, if an inner node
		// of bbolt's tree is damaged. The next write would then store the record twice.
		if !bytes.Equal(b.Get(k), v) {
			return nil, &CorruptionError{Key: string(k), Reason: "the record is not found by its key"}
		}
		pages = append(pages, string(body))
		// A stored record begins with its checksum.
		s.pageSum += uint64(binary.BigEndian.Uint32(v))
	}

	if !bytes.Equal(s.records[keyPagesSeal], tableSeal(len(pages), s.pageSum)) {
		return nil, &CorruptionError{Key: keyPagesSeal, Reason: "the records are not those that were written together"}
	}
	return pages, nil
}

// parseFile builds the view from the file's content, and validates it. all has the records that
// loadRecordsAndGroups has read, and pages is the result of loadPages.
func parseFile(all records, pages RevokedNames) (*View, error) {
	all = maps.Clone(all)
	// The seal of the pages belongs to the file and not to the state, so parseState must not
	// see it.
	delete(all, keyPagesSeal)
	view, err := parseState(all)
	if err != nil || len(pages) == 0 {
		return view, err
	}
	// A catalog that has not been bootstrapped cannot have revoked anything.
	if !view.Born {
		return nil, &CorruptionError{
			Key:    keyPagesSeal,
			Reason: fmt.Sprintf("%d pages in a catalog without an identity", len(pages)),
		}
	}

	// The revoked names are kept in the row of group 0, which is the first row of every valid view.
	meta := &view.Groups[wire.MetadataGroup]
	meta.Access.RevokedNames = pages
	if err := validClusterAccess(view, meta.Access); err != nil {
		return nil, &CorruptionError{Key: keyPagesSeal, Reason: "it is invalid", Cause: err}
	}
	return view, nil
}
