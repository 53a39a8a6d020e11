package logstore

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"flotilla/raft/wire"
)

// The log store keeps the Raft logs of all groups together, in a series of segments. It writes the
// updates of many groups in one commit, and a blob is the bytes of one commit. A blob has one
// record for each update (a wire.LogUpdate: new entries, hard state and so on, of one group). Two
// numbers identify a blob: seg is the segment that holds it (error texts say "edition"), and seq is
// the blob's sequence number. FORMAT.md has the byte table. Numbers are big endian.
//
//	header (32)  magic u32, version u32, segment u64, sequence u64, count u32,
//	             CRC32C u32 of header and directory
//	directory    count times {group u64, length u32}
//	records      count times {length u32, CRC32C u32, payload}
//
// Each record carries its own checksum, so a flipped bit concerns only one group. Each length is
// stored both in the directory and in the record. So if one of the two is damaged, the records
// after it can still be found. A record's checksum also covers its segment, sequence and offset, so
// a record is valid only at the position that it was written to.
const (
	blobMagic       = 0x464c544a // "FLTJ"
	blobVersion     = 1
	blobHeaderBytes = 32
	dirEntryBytes   = 12
	recHeaderBytes  = 8

	// minEntryBytes is the size of the smallest encoded entry. It bounds the memory that a damaged
	// count can make the decoder allocate.
	minEntryBytes = 5
)

// A payload begins with a number made of these flags, which say what parts of a wire.LogUpdate it
// has. allParts has all flags set, and so is the highest valid value.
const (
	hasCreate = 1 << iota
	hasDrop
	hasHardState
	hasMembership
	hasCompact
	hasEntries
	hasMoved
	hasReset

	allParts = hasReset<<1 - 1
)

// record is one group's part of a blob. Normally it is an update that the group has made. If moved
// is set, it instead holds entries that the store has copied out of an old segment, in order to
// delete that segment (see drain.go).
type record struct {
	update wire.LogUpdate
	moved  bool
	off    uint32 // the offset of the record's header in the blob
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// recordSum returns the checksum of a record's payload and of its position.
func recordSum(seg uint32, seq uint64, off uint32, payload []byte) uint32 {
	var position [20]byte
	binary.BigEndian.PutUint64(position[0:], uint64(seg))
	binary.BigEndian.PutUint64(position[8:], seq)
	binary.BigEndian.PutUint32(position[16:], off)
	return crc32.Update(crc32.Update(0, castagnoli, position[:]), castagnoli, payload)
}

// headerSum returns the checksum of the header, without its last four bytes, and the directory.
func headerSum(header, directory []byte) uint32 {
	return crc32.Update(crc32.Update(0, castagnoli, header[:blobHeaderBytes-4]), castagnoli, directory)
}

// appendBlob appends the blob of recs to dst, which must be empty, and sets each record's offset.
func appendBlob(dst []byte, seg uint32, seq uint64, recs []record) []byte {
	// Leave room for header and directory. Each record fills in its directory entry, and the header
	// comes last.
	recordsStart := blobHeaderBytes + len(recs)*dirEntryBytes
	dst = slices.Grow(dst, recordsStart)[:recordsStart]
	for i := range recs {
		rec := &recs[i]
		start := len(dst)
		rec.off = uint32(start)
		// Leave room for the record's length and checksum.
		dst = append(dst, 0, 0, 0, 0, 0, 0, 0, 0)
		dst = appendPayload(dst, rec)
		payload := dst[start+recHeaderBytes:]
		binary.BigEndian.PutUint32(dst[start:], uint32(len(payload)))
		binary.BigEndian.PutUint32(dst[start+4:], recordSum(seg, seq, rec.off, payload))
		dir := dst[blobHeaderBytes+i*dirEntryBytes:]
		binary.BigEndian.PutUint64(dir, uint64(rec.update.Group))
		binary.BigEndian.PutUint32(dir[8:], uint32(len(payload)))
	}

	binary.BigEndian.PutUint32(dst[0:], blobMagic)
	binary.BigEndian.PutUint32(dst[4:], blobVersion)
	binary.BigEndian.PutUint64(dst[8:], uint64(seg))
	binary.BigEndian.PutUint64(dst[16:], seq)
	binary.BigEndian.PutUint32(dst[24:], uint32(len(recs)))
	binary.BigEndian.PutUint32(dst[28:], headerSum(dst, dst[blobHeaderBytes:recordsStart]))
	return dst
}

// appendPayload appends the payload of rec to dst: the flags, the group, and then each part that
// the flags announce.
func appendPayload(dst []byte, rec *record) []byte {
	u := &rec.update
	dst = wire.AppendUint(dst, partFlags(rec))
	dst = wire.AppendUint(dst, uint64(u.Group))
	if u.SetHardState {
		dst = wire.AppendHardState(dst, u.HardState)
	}
	if u.Create || u.SetMembership {
		dst = wire.AppendMembership(dst, &u.Membership)
	}
	if u.ResetTo != 0 {
		dst = wire.AppendUint(dst, uint64(u.ResetTo))
		dst = wire.AppendUint(dst, uint64(u.ResetTerm))
	}
	if u.CompactTo != 0 {
		dst = wire.AppendUint(dst, uint64(u.CompactTo))
	}

	if len(u.Entries) != 0 {
		dst = wire.AppendArray(dst, len(u.Entries))
		for i := range u.Entries {
			dst = wire.AppendEntry(dst, &u.Entries[i])
		}
	}
	return dst
}

// partFlags returns the flags for the parts that rec has.
func partFlags(rec *record) uint64 {
	u := &rec.update
	var flags uint64
	for _, part := range [...]struct {
		is  bool
		bit uint64
	}{
		{u.Create, hasCreate},
		{u.Drop, hasDrop},
		{u.SetHardState, hasHardState},
		{u.SetMembership, hasMembership},
		{u.CompactTo != 0, hasCompact},
		{len(u.Entries) != 0, hasEntries},
		{rec.moved, hasMoved},
		{u.ResetTo != 0, hasReset},
	} {
		if part.is {
			flags |= part.bit
		}
	}
	return flags
}

// decodePayload decodes the result of appendPayload, and checks that the entries have consecutive
// indexes. The entries are appended to dst, and their data points into b. The reader r remembers
// its first error, which r.Done returns.
func decodePayload(b []byte, dst []wire.Entry) (record, error) {
	r := wire.NewReader(b)
	flags := r.UintMax(allParts)
	rec := record{moved: flags&hasMoved != 0}
	u := &rec.update
	u.Group = wire.GroupID(r.UintMax(wire.MaxNumber))
	u.Create, u.Drop = flags&hasCreate != 0, flags&hasDrop != 0
	u.SetHardState = flags&hasHardState != 0
	if u.SetHardState {
		u.HardState = wire.ReadHardState(r)
	}

	u.SetMembership = flags&hasMembership != 0
	if u.Create || u.SetMembership {
		u.Membership = wire.ReadMembership(r)
	}
	if flags&hasReset != 0 {
		u.ResetTo = wire.Index(r.UintMax(wire.MaxNumber))
		u.ResetTerm = wire.Term(r.UintMax(wire.MaxNumber))
		if r.Err() == nil && u.ResetTo == 0 {
			r.Fail("reset", wire.ErrInvalid)
		}
	}
	if flags&hasCompact != 0 {
		u.CompactTo = wire.Index(r.UintMax(wire.MaxNumber))
	}

	if flags&hasEntries != 0 {
		u.Entries = readEntries(r, dst)
	}
	return rec, r.Done()
}

// readEntries appends an array of entries to dst, and returns only the appended ones. It makes r
// fail if the array is empty, or if the indexes are not consecutive.
func readEntries(r *wire.Reader, dst []wire.Entry) []wire.Entry {
	start := len(dst)
	n := r.ArrayLen(r.Len() / minEntryBytes)
	dst = slices.Grow(dst, n)
	for i := range n {
		e := wire.ReadEntry(r)
		if r.Err() == nil && i > 0 && e.Index != dst[len(dst)-1].Index+1 {
			r.Fail("entries", wire.ErrInvalid)
		}
		dst = append(dst, e)
	}
	if r.Err() == nil && len(dst) == start {
		r.Fail("entries", wire.ErrInvalid)
	}
	return dst[start:]
}

// blobDamage describes one thing that is wrong with a blob. The field what is a text for errors. If
// a single record is damaged, group is its group. If a checksum has failed, want is the stored one
// and got the computed one.
type blobDamage struct {
	what      string
	group     wire.GroupID
	want, got uint32
	// whole means that the whole blob is unreadable, so the affected groups are unknown.
	whole bool
	// harmless means that only header or directory is damaged, and every record was found intact.
	harmless bool
	// version is set if an intact header names an unknown format version.
	version uint32
}

// readBlob decodes the blob b, which is expected to have the numbers seg and seq. It calls use for
// each intact record, in order, and returns the damage that it has found. The data of the entries
// points into b.
func readBlob(b []byte, seg uint32, seq uint64, use func(record)) []blobDamage {
	dir, bad := readDirectory(b, seg, seq)
	if bad != nil {
		// Header or directory is damaged. Unless the blob is of an unknown version, look for the
		// records without them. findRecords returns all of them or none.
		if bad.version == 0 {
			for _, rec := range findRecords(b, seg, seq) {
				bad.harmless, bad.whole = true, false
				use(rec)
			}
		}
		return []blobDamage{*bad}
	}

	var damage []blobDamage
	off := blobHeaderBytes + len(dir)
	for ; len(dir) > 0; dir = dir[dirEntryBytes:] {
		group := wire.GroupID(binary.BigEndian.Uint64(dir))
		length := int(binary.BigEndian.Uint32(dir[8:]))
		raw := b[off : off+recHeaderBytes+length]
		if rec, d := checkRecord(raw, seg, seq, uint32(off), group); d != nil {
			damage = append(damage, *d)
		} else {
			use(rec)
		}
		off += len(raw)
	}
	return damage
}

// checkRecord verifies and decodes one record. raw includes the record's header, off is its offset
// in the blob, and group is the group that the directory names for it.
func checkRecord(raw []byte, seg uint32, seq uint64, off uint32, group wire.GroupID) (record, *blobDamage) {
	want := binary.BigEndian.Uint32(raw[4:])
	payload := raw[recHeaderBytes:]
	got := recordSum(seg, seq, off, payload)
	damage := &blobDamage{group: group, want: want, got: got}
	if want != got {
		damage.what = "record"
		return record{}, damage
	}
	if binary.BigEndian.Uint32(raw) != uint32(len(payload)) {
		damage.what = "record length"
		return record{}, damage
	}

	rec, err := decodePayload(payload, nil)
	if err != nil || rec.update.Group != group {
		damage.what = fmt.Sprintf("record does not decode: %v", err)
		return record{}, damage
	}
	rec.off = off
	return rec, nil
}

// readDirectory verifies header and directory and returns the latter.
func readDirectory(b []byte, seg uint32, seq uint64) ([]byte, *blobDamage) {
	if len(b) < blobHeaderBytes {
		return nil, &blobDamage{what: "blob shorter than its header", whole: true}
	}
	want := binary.BigEndian.Uint32(b[28:])
	count := uint64(binary.BigEndian.Uint32(b[24:]))
	if count*dirEntryBytes > uint64(len(b)-blobHeaderBytes) {
		return nil, &blobDamage{what: "directory longer than the blob", whole: true}
	}

	dir := b[blobHeaderBytes : blobHeaderBytes+count*dirEntryBytes]
	if got := headerSum(b, dir); got != want {
		return nil, &blobDamage{what: "directory", want: want, got: got, whole: true}
	}

	version := binary.BigEndian.Uint32(b[4:])
	switch {
	case binary.BigEndian.Uint32(b) != blobMagic:
		return nil, &blobDamage{what: "no blob", whole: true}
	case version != blobVersion:
		return nil, &blobDamage{
			what:    fmt.Sprintf("blob version %d", version),
			whole:   true,
			version: version,
		}
	case binary.BigEndian.Uint64(b[8:]) != uint64(seg) || binary.BigEndian.Uint64(b[16:]) != seq:
		return nil, &blobDamage{what: "blob of another edition or sequence", whole: true}
	}

	// The lengths in the directory must add up to the size of the blob.
	total := uint64(blobHeaderBytes + len(dir))
	for d := dir; len(d) > 0; d = d[dirEntryBytes:] {
		total += recHeaderBytes + uint64(binary.BigEndian.Uint32(d[8:]))
	}
	if total != uint64(len(b)) {
		return nil, &blobDamage{what: "directory does not fit the blob", whole: true}
	}
	return dir, nil
}

// findRecords finds the records of a blob whose header or directory is damaged. It does not know
// the number of records, and so not where they begin. It therefore assumes a directory of 1, 2, 3
// and more entries, until that many valid records fill the rest of the blob exactly. If no number
// fits, it returns nil.
func findRecords(b []byte, seg uint32, seq uint64) []record {
	for off := blobHeaderBytes + dirEntryBytes; off < len(b); off += dirEntryBytes {
		// If the records begin at off, the directory before them has one entry for each.
		if countRecords(b[off:]) != (off-blobHeaderBytes)/dirEntryBytes {
			continue
		}
		if recs := intactRecords(b, off, seg, seq); recs != nil {
			return recs
		}
	}
	return nil
}

// intactRecords decodes all records in b from the offset off on. It returns nil if any is damaged.
// The caller must have checked with countRecords that their lengths fit b.
func intactRecords(b []byte, off int, seg uint32, seq uint64) (recs []record) {
	for off < len(b) {
		length := binary.BigEndian.Uint32(b[off:])
		storedSum := binary.BigEndian.Uint32(b[off+4:])
		payload := b[off+recHeaderBytes:][:length]
		if recordSum(seg, seq, uint32(off), payload) != storedSum {
			return nil
		}
		rec, err := decodePayload(payload, nil)
		if err != nil {
			return nil
		}
		rec.off = uint32(off)
		recs = append(recs, rec)
		off = off + recHeaderBytes + len(payload)
	}
	return recs
}

// countRecords counts the records in b by following their lengths. It returns -1 if they do not end
// where b does.
func countRecords(b []byte) (n int) {
	for ; len(b) > 0; n++ {
		if len(b) < recHeaderBytes || int64(binary.BigEndian.Uint32(b)) > int64(len(b)-recHeaderBytes) {
			return -1
		}
		// Skip the record's header, and the payload whose length it begins with.
		b = b[recHeaderBytes:][binary.BigEndian.Uint32(b):]
	}
	return n
}
