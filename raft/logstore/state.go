package logstore

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"flotilla/raft/wire"
)

// The log is a series of segments, each of which is a bbolt file. The updates of one commit are
// stored in it as one blob. Old segments are removed, so a segment must not depend on earlier ones
// for a group's vote, membership or range of entries.
//
// So each segment has a state bucket, with the state of every group as it was when the segment
// began. It has one record for each group, and a marker that lists the groups. All of these are
// written in the same transaction as the segment's first blob, so they are there together or not
// at all.
//
// This file encodes and decodes those values. Each is a CRC32C of four bytes, followed by the
// payload. The checksum also covers the segment's number (seg) and the key. A decoder that finds a
// value corrupt returns a *blobDamage. FORMAT.md has the fields.

const (
	// formatVersion is stored in the marker. In this format a segment may have a journal, a second
	// file with recent blobs that its bbolt file lacks. An older program knows only
	// formatWithoutJournal and refuses this version, so it cannot overlook a journal.
	formatVersion        = 2
	formatWithoutJournal = 1
	// stateVersion is stored in each group's record.
	stateVersion = 1
)

var (
	bucketState = []byte("s")
	bucketBlobs = []byte("j")
	markerKey   = []byte("marker")
	// A large blob has a bucket of its own inside bucketBlobs (putBlob). blobKey is the only key in
	// it.
	blobKey = []byte("b")
)

// termRun is a run of consecutive entries with the same term. It begins at the index first, and
// ends where the next run begins.
type termRun struct {
	first wire.Index
	term  wire.Term
}

// marker is the record that describes a segment: its format, where its blobs begin, and which
// groups have a state record in it.
type marker struct {
	version uint64
	segment uint32
	// base is the sequence number of the segment's first blob, and tx the id of the bbolt
	// transaction that wrote it.
	base   uint64
	tx     uint64
	groups []wire.GroupID
}

// known reports whether this program can read the marker's format.
func (m *marker) known() bool {
	return m.version == formatVersion || m.version == formatWithoutJournal
}

// groupRecord is one group's state at the beginning of a segment.
type groupRecord struct {
	state wire.GroupState
	runs  []termRun
	// quarantineReason says why the group was taken out of service. It is empty if it was not.
	quarantineReason string
}

func groupKey(g wire.GroupID) []byte {
	return binary.BigEndian.AppendUint64([]byte{'g'}, uint64(g))
}

// stateValues is the content of a segment's state bucket, by key.
type stateValues map[string][]byte

func (s stateValues) put(key, value []byte) error {
	s[string(key)] = slices.Clone(value)
	return nil
}

func sequenceKey(seq uint64) []byte { return binary.BigEndian.AppendUint64(nil, seq) }

func stateSum(seg uint32, key, payload []byte) uint32 {
	var position [8]byte
	binary.BigEndian.PutUint64(position[:], uint64(seg))
	sum := crc32.Update(crc32.Update(0, castagnoli, position[:]), castagnoli, key)
	return crc32.Update(sum, castagnoli, payload)
}

// addChecksum puts the checksum into the first four bytes of value, whose payload follows them.
func addChecksum(value []byte, seg uint32, key []byte) []byte {
	binary.BigEndian.PutUint32(value, stateSum(seg, key, value[4:]))
	return value
}

// verifyChecksum verifies value and returns its payload.
func verifyChecksum(value []byte, seg uint32, key []byte) ([]byte, *blobDamage) {
	if len(value) < 4 {
		return nil, &blobDamage{what: "state record too short"}
	}
	want := binary.BigEndian.Uint32(value)
	got := stateSum(seg, key, value[4:])
	if want != got {
		return nil, &blobDamage{what: "state record", want: want, got: got}
	}
	return value[4:], nil
}

// encodeMarker returns the value that is stored under markerKey.
func encodeMarker(m *marker) []byte {
	// The first four bytes are left for the checksum. An id takes nine bytes at most.
	dst := make([]byte, 4, 64+9*len(m.groups))
	dst = wire.AppendUint(dst, m.version)
	dst = wire.AppendUint(dst, uint64(m.segment))
	dst = wire.AppendUint(dst, m.base)
	dst = wire.AppendUint(dst, m.tx)
	dst = wire.AppendArray(dst, len(m.groups))
	for _, g := range m.groups {
		dst = wire.AppendUint(dst, uint64(g))
	}
	return addChecksum(dst, m.segment, markerKey)
}

// decodeMarker decodes the marker of segment seg. If its format is unknown, only version is set.
func decodeMarker(value []byte, seg uint32) (marker, *blobDamage) {
	payload, bad := verifyChecksum(value, seg, markerKey)
	if bad != nil {
		return marker{}, bad
	}

	r := wire.NewReader(payload)
	m := marker{version: r.Uint()}
	if r.Err() == nil && !m.known() {
		return m, nil // The rest has an unknown format. The caller sees the version and reports it.
	}

	m.segment = uint32(r.UintMax(1<<32 - 1))
	m.base = r.Uint()
	m.tx = r.Uint()
	n := r.ArrayLen(maxGroupsPerStore)
	m.groups = make([]wire.GroupID, 0, n)
	for range n {
		m.groups = append(m.groups, wire.GroupID(r.UintMax(wire.MaxNumber)))
	}

	if err := r.Done(); err != nil || m.segment != seg || m.base == 0 || !slices.IsSorted(m.groups) {
		return marker{}, &blobDamage{what: fmt.Sprintf("marker does not decode: %v", err)}
	}
	return m, nil
}

// encodeGroupRecord returns the value that segment seg stores under the group's key.
func encodeGroupRecord(seg uint32, rec *groupRecord) []byte {
	s := &rec.state
	// The first four bytes are left for the checksum.
	dst := make([]byte, 4, 128)
	dst = wire.AppendUint(dst, stateVersion)
	dst = wire.AppendUint(dst, uint64(s.Group))
	dst = wire.AppendHardState(dst, s.HardState)
	dst = wire.AppendMembership(dst, &s.Membership)
	dst = wire.AppendUint(dst, uint64(s.First))
	dst = wire.AppendUint(dst, uint64(s.Last))
	dst = wire.AppendUint(dst, uint64(s.PrevTerm))
	// The runs are one flat array, with two numbers for each.
	dst = wire.AppendArray(dst, 2*len(rec.runs))
	for _, run := range rec.runs {
		dst = wire.AppendUint(dst, uint64(run.first))
		dst = wire.AppendUint(dst, uint64(run.term))
	}
	dst = wire.AppendString(dst, rec.quarantineReason)
	return addChecksum(dst, seg, groupKey(s.Group))
}

// decodeGroupRecord decodes the state record of group in segment seg, and checks it for sense.
func decodeGroupRecord(value []byte, seg uint32, group wire.GroupID) (groupRecord, *blobDamage) {
	payload, bad := verifyChecksum(value, seg, groupKey(group))
	if bad != nil {
		bad.group = group
		return groupRecord{}, bad
	}

	r := wire.NewReader(payload)
	if v := r.Uint(); r.Err() == nil && v != stateVersion {
		r.Fail("version", wire.ErrInvalid)
	}

	rec := groupRecord{state: wire.GroupState{
		Group:      wire.GroupID(r.UintMax(wire.MaxNumber)),
		HardState:  wire.ReadHardState(r),
		Membership: wire.ReadMembership(r),
		First:      wire.Index(r.UintMax(wire.MaxNumber)),
		Last:       wire.Index(r.UintMax(wire.MaxNumber)),
		PrevTerm:   wire.Term(r.UintMax(wire.MaxNumber)),
	}}
	n := r.ArrayLen(len(payload))
	if n%2 != 0 {
		r.Fail("term runs", wire.ErrInvalid)
	}

	for range n / 2 {
		first := wire.Index(r.UintMax(wire.MaxNumber))
		term := wire.Term(r.UintMax(wire.MaxNumber))
		rec.runs = append(rec.runs, termRun{first: first, term: term})
	}

	rec.quarantineReason = r.String(maxReasonBytes)
	if r.Err() == nil && !rec.plausible(group) {
		r.Fail("group state", wire.ErrInvalid)
	}
	if err := r.Done(); err != nil {
		return groupRecord{}, &blobDamage{group: group, what: fmt.Sprintf("state does not decode: %v", err)}
	}
	return rec, nil
}

// plausible reports whether r has the invariants of every record that is written. First and Last
// are the indexes of the log's first and last entries. In an empty log, Last is First-1.
func (r *groupRecord) plausible(group wire.GroupID) bool {
	s := &r.state
	if s.Group != group || s.First == 0 || s.Last+1 < s.First || s.HardState.Commit > s.Last {
		return false
	}
	if s.Last < s.First {
		return len(r.runs) == 0
	}
	// The log has entries, so the runs must cover the first of them, and none may begin after
	// the last.
	if len(r.runs) == 0 || r.runs[0].first > s.First || r.runs[len(r.runs)-1].first > s.Last {
		return false
	}
	return slices.IsSortedFunc(r.runs, func(a, b termRun) int {
		return cmp.Compare(a.first, b.first)
	})
}
