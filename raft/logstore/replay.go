package logstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/wire"
)

// replay finds out what the log holds, and which groups have lost data. It reads the segments, the
// files of the log, oldest first, and builds the index (index.go). Open, Scrub and the offline
// Reader all use it. The index has, for each group, the terms of its entries (runs) and their
// places in the files (spans). counts says how many spans point into each segment.
//
// A segment is a bbolt file. It begins with state records, which hold the state of every group at
// that point, and a marker, which lists the groups. Blobs follow, one for each commit, with a
// record for each update. Blobs are numbered by a sequence that continues from one segment to the
// next, and the marker has the first (base). The latest blobs may be in a separate journal instead
// of in bbolt. The replay compares the state records with its result so far, which detects a blob
// that vanished with its page.
//
// Damage does not end a replay, because the damaged data may not be needed any more. If the record
// with entry 5 of group 7 is unreadable, but the group has since compacted its log up to 9, nothing
// is lost. So damage is handled in these steps:
//
//   - It makes the affected groups suspect, or all groups if it is unclear which are affected.
//   - The next segment's state records clear the suspicion, and say which entries each log
//     must hold.
//   - Entries that are missing then form a hole. A later record may close the hole, by compacting
//     the entries or by holding a copy of them.
//   - Groups that are still suspect or have a hole at the end are quarantined: their logs are
//     not used.
type replay struct {
	fs       fileSystem
	groups   map[wire.GroupID]*group
	counts   spanCounts
	segments []*segment
	// next is the sequence number of the blob that is expected next, or 0 before the first segment.
	// blobs is the number of blobs replayed.
	next  uint64
	blobs uint64

	// suspects holds the damage for which a group is suspect. allSuspect is set while all
	// groups are.
	suspects   map[wire.GroupID]*CorruptionError
	allSuspect *CorruptionError
	// causes and anyCause keep the damage that was in suspects and allSuspect, even after the
	// suspicion is cleared. They serve to explain a hole that remains.
	causes   map[wire.GroupID]*CorruptionError
	anyCause *CorruptionError

	// leftovers lists the files that hold nothing of use. lastFileDamage is the damage that makes
	// the last file so far unreadable, or nil if that file is readable.
	leftovers      []string
	lastFileDamage *CorruptionError
	report         func(Corrupted)
	// unreadable lists the bbolt files that are too damaged to become segments.
	unreadable []string
	// borrowedStates lists the damaged state records for which the earlier segments have stood in.
	borrowedStates []statePlace
	// pace, if set, is called with the size of each blob and may sleep. Its error ends the replay.
	pace func(n int) error
}

// statePlace names the state record of a group in a segment.
type statePlace struct {
	segment uint32
	group   wire.GroupID
}

func newReplay(fs fileSystem, report func(Corrupted)) *replay {
	return &replay{
		fs: fs, groups: map[wire.GroupID]*group{}, counts: spanCounts{}, report: report,
		suspects: map[wire.GroupID]*CorruptionError{}, causes: map[wire.GroupID]*CorruptionError{},
	}
}

// replayFile replays the segment with the number num. Damage is not returned as an error. An error
// is either a failure of the disk or a *FormatError.
func (r *replay) replayFile(num uint32, path string) error {
	file, err := openSealed(r.fs, path)
	if damage, ok := errors.AsType[*CorruptionError](err); ok {
		r.lastFileDamage = damage
		r.suspectAll(damage)
		r.unreadable = append(r.unreadable, path)
		return nil
	}
	if err != nil {
		return err
	}
	// Skip a file that was prepared as the next segment and never got a commit, so that its last
	// transaction is the one that prepared it. But if one of bbolt's two meta pages is invalid
	// (LostMeta), that page may have recorded a commit, so the file is not skipped.
	if file.LastTx() <= preparedTx && !file.LostMeta() {
		r.leftovers = append(r.leftovers, path)
		return file.Close()
	}

	seg := &segment{num: num, path: path, bytes: file.Bytes(), source: newSource(nil, file)}
	if hasMarker, err := r.replaySegment(seg, file); err != nil || !hasMarker {
		return errors.Join(err, file.Close())
	}
	return nil
}

// replaySegment replays seg from file. hasMarker is false if the marker, which gives the sequence
// of the first blob, is unreadable. The blobs are then skipped.
func (r *replay) replaySegment(seg *segment, file *sealed) (hasMarker bool, err error) {
	records, err := r.readStateRecords(seg, file)
	if err != nil {
		return false, err
	}
	m, err := r.beginSegment(seg, records)
	if m == nil || err != nil {
		return false, err
	}
	return true, r.replayBlobs(seg, file, m)
}

// replayBlobs replays the blobs of seg: first those in bbolt, then those in the journal. file is
// the segment's file, opened for reading only, and m is its marker.
func (r *replay) replayBlobs(seg *segment, file *sealed, m *marker) error {
	file.base = m.base
	// The end record says at which sequence the blobs in bbolt end. If it is unreadable, take all
	// blobs that are there, and report the damage afterwards.
	end, endErr := file.endRecord(seg, m)
	if endErr != nil {
		end.next = math.MaxUint64
	}

	root, ok, err := file.Bucket(bucketBlobs)
	err = r.tolerateDamage(err)
	if err != nil {
		return err
	}
	if ok {
		w := boltfile.Walker{
			Own: blobKey,
			Bad: r.handleDamage,
			Use: func(k, v []byte, at boltfile.Place) error {
				file.notePlace(k, at)
				return r.replayBlob(seg, end.next, k, v)
			},
		}
		if err := w.Walk(root); err != nil {
			return err
		}
	}

	if file.LostMeta() {
		r.suspectAll(file.damage("meta", "one meta page is invalid, the last commit may be missing"))
	}
	if endErr != nil {
		return r.tolerateDamage(endErr)
	}
	r.checkEnd(seg, end.next)
	return r.replayJournal(seg, file, end)
}

// checkEnd checks that the replay has reached sequence want, the end of seg's blobs. If not, all
// groups become suspect.
func (r *replay) checkEnd(seg *segment, want uint64) {
	if r.next != want {
		r.suspectAll(&CorruptionError{
			File:   seg.path,
			Key:    blobName(r.next),
			Detail: fmt.Sprintf("blobs should go up to %d", want-1),
		})
		r.next = want
	}
}

// tolerateDamage makes all groups suspect if err reports damage, so that the replay can go on. It
// returns any other error.
func (r *replay) tolerateDamage(err error) error {
	if damage, ok := errors.AsType[*CorruptionError](corruption(err)); ok {
		r.suspectAll(damage)
		return nil
	}
	return err
}

// handleDamage is tolerateDamage in the form that a boltfile.Walker calls for a damaged page.
func (r *replay) handleDamage(d *boltfile.Damage) error { return r.tolerateDamage(d) }

// suspectAll reports damage that may concern any group.
func (r *replay) suspectAll(damage *CorruptionError) {
	r.report(Corrupted{Err: damage})
	if r.allSuspect == nil {
		r.allSuspect, r.anyCause = damage, damage
	}
}

// suspect reports damage that concerns only group id.
func (r *replay) suspect(id wire.GroupID, damage *CorruptionError) {
	damage.Groups = []wire.GroupID{id}
	r.report(Corrupted{Err: damage})
	if r.suspects[id] == nil {
		r.suspects[id], r.causes[id] = damage, damage
	}
}

// readStateRecords reads the state records and the marker of seg. Damaged pages are passed
// to report.
func (r *replay) readStateRecords(seg *segment, file *sealed) (stateValues, error) {
	records := stateValues{}
	root, ok, err := file.Bucket(bucketState)
	err = r.tolerateDamage(err)
	if err != nil || !ok {
		return records, err
	}
	w := boltfile.Walker{
		Own: blobKey,
		Use: func(k, v []byte, _ boltfile.Place) error { return records.put(k, v) },
		// Only report a damaged page. align finds out which records are missing.
		Bad: func(d *boltfile.Damage) error {
			r.report(Corrupted{Err: &CorruptionError{File: seg.path, Key: d.Key, Detail: d.Detail}})
			return nil
		},
	}
	return records, w.Walk(root)
}

// beginSegment aligns the index with the state records of seg and returns the decoded marker. If
// the marker is unreadable it returns nil, and seg cannot be replayed.
func (r *replay) beginSegment(seg *segment, records stateValues) (*marker, error) {
	m, bad := decodeMarker(records[string(markerKey)], seg.num)
	switch {
	case bad != nil:
		r.suspectAll(&CorruptionError{
			File:   seg.path,
			Key:    "s/marker",
			Want:   bad.want,
			Got:    bad.got,
			Detail: bad.what,
		})
		r.lastFileDamage = r.allSuspect
		r.unreadable = append(r.unreadable, seg.path)
		return nil, nil
	case !m.known():
		return nil, &FormatError{
			File:   seg.path,
			Detail: fmt.Sprintf("format %d; this version reads up to %d", m.version, formatVersion),
		}
	}

	if r.next != 0 && r.next != m.base && r.allSuspect == nil {
		// The blobs do not continue where the previous file ended. Either a crash undid the removal
		// of an old file, or the previous file lost its end. In both cases this segment's state
		// records put things right, so nothing is reported. allSuspect is set only so that align
		// does not report the groups that differ from their records.
		r.allSuspect = &CorruptionError{
			File:   seg.path,
			Key:    blobName(r.next),
			Detail: fmt.Sprintf("blobs continue at %d", m.base),
		}
		r.anyCause = cmp.Or(r.anyCause, r.allSuspect)
	}

	r.align(seg, &m, records)
	r.next, r.lastFileDamage = m.base, nil
	r.segments = append(r.segments, seg)
	return &m, nil
}

// align sets each group to its state record, and drops the groups that the marker does not list.
// That clears the suspicion on every group whose record is intact. It reports a group that differs
// from its record although no damage was seen.
func (r *replay) align(seg *segment, m *marker, records stateValues) {
	isFirstSegment := r.next == 0 && len(r.segments) == 0
	for _, id := range m.groups {
		rec, bad := decodeGroupRecord(records[string(groupKey(id))], seg.num, id)
		if bad != nil {
			r.handleDamagedState(seg, id, bad)
			continue
		}

		g := r.groups[id]
		if g == nil {
			g = r.addPlaceholder(id)
		} else if !isFirstSegment && r.trusted(id) && !agrees(g, &rec) {
			r.suspect(id, &CorruptionError{
				File: seg.path, Key: fmt.Sprintf("s/%d", id),
				Detail: "the state differs from the result of the earlier segments",
			})
		}
		g.reconcile(&rec, r.counts)
		if g.openErr == nil {
			g.quarantinedFrom = 0
		} else if g.quarantinedFrom == 0 {
			g.quarantinedFrom = seg.num
		}
		delete(r.suspects, id)
	}

	for id, g := range r.groups {
		if _, ok := slices.BinarySearch(m.groups, id); !ok {
			g.drop(r.counts)
			delete(r.groups, id)
			delete(r.suspects, id)
		}
	}
	r.allSuspect = nil
}

// handleDamagedState reports that the state record of group id in seg is unreadable.
func (r *replay) handleDamagedState(seg *segment, id wire.GroupID, bad *blobDamage) {
	damage := &CorruptionError{
		File:   seg.path,
		Key:    fmt.Sprintf("s/%d", id),
		Want:   bad.want,
		Got:    bad.got,
		Detail: bad.what,
	}
	if r.groups[id] == nil {
		r.addPlaceholder(id)
		r.suspect(id, damage)
		return
	}
	// The earlier segments have given this group's state, so the record is not needed if they were
	// intact. Otherwise the suspicion must outlast align, which clears that on all groups.
	if !r.trusted(id) {
		r.suspect(id, damage)
		return
	}
	damage.Groups = []wire.GroupID{id}
	damage.Detail += " (an earlier file stands in for it, and once that is removed, the replica may be quarantined)"
	r.borrowedStates = append(r.borrowedStates, statePlace{seg.num, id})
	r.report(Corrupted{Err: damage, Harmless: true})
}

// addPlaceholder adds a group whose creation the replay has not seen, with an empty log and no
// members.
func (r *replay) addPlaceholder(id wire.GroupID) *group {
	g := newGroup(id, wire.Membership{})
	r.groups[id] = g
	return g
}

// trusted reports whether none of the damage seen so far can concern group id.
func (r *replay) trusted(id wire.GroupID) bool {
	return r.allSuspect == nil && r.suspects[id] == nil
}

// agrees reports whether the replayed group matches its state record. The record of a quarantined
// group always matches, because a scrub may have found damage that this replay did not see.
func agrees(g *group, rec *groupRecord) bool {
	if rec.quarantineReason != "" {
		return true
	}
	replayed, stored := g.state(), rec.state
	return replayed.HardState == stored.HardState &&
		replayed.First == stored.First &&
		replayed.Last == stored.Last &&
		replayed.PrevTerm == stored.PrevTerm &&
		replayed.Membership.Equal(&stored.Membership) &&
		slices.Equal(g.runs, rec.runs)
}

// reconcile gives g the state in rec. g keeps the places of those entries that have the same index
// and term in rec's log, since index and term identify an entry (log matching, thesis section 3.5).
func (g *group) reconcile(rec *groupRecord, counts spanCounts) {
	s := &rec.state
	// Forget the places of the entries outside the record's log, and of those whose term differs.
	g.cutSpans(0, s.First, counts)
	g.cutSpans(s.Last+1, math.MaxUint64, counts)
	if !slices.Equal(g.runs, rec.runs) {
		next := &group{id: g.id, first: s.First, last: s.Last, prevTerm: s.PrevTerm, runs: rec.runs}
		g.dropConflicting(next, counts)
	}
	g.hard, g.membership = s.HardState, s.Membership
	g.first = s.First
	g.last = s.Last
	g.prevTerm = s.PrevTerm
	g.runs = rec.runs
	g.openErr = nil
	if rec.quarantineReason != "" {
		g.openErr = &QuarantineError{Group: g.id, Reason: rec.quarantineReason}
	}
}

// dropConflicting removes from the spans those entries whose term differs from the term at the same
// index in next. All spans must lie within next's log.
func (g *group) dropConflicting(next *group, counts spanCounts) {
	for _, s := range slices.Clone(g.spans) {
		for i := s.first; i < s.end(); i++ {
			if g.term(i) != next.term(i) {
				g.cutSpans(i, i+1, counts)
			}
		}
	}
}

// replayBlob replays the blob value, which is stored under key. Valid keys are sequences from
// r.next up to, but not including, end. Any other key is damaged, and its blob is skipped. Later
// blobs are still read, because they may hold the only trace of a group.
func (r *replay) replayBlob(seg *segment, end uint64, key, value []byte) error {
	if r.pace != nil {
		if err := r.pace(len(value)); err != nil {
			return err
		}
	}

	var seq uint64
	if len(key) == 8 {
		seq = binary.BigEndian.Uint64(key)
	}
	if seq != r.next {
		r.suspectAll(&CorruptionError{
			File: seg.path, Key: blobName(r.next),
			Detail: fmt.Sprintf("blob is missing, %d follows", seq),
		})
		if seq < r.next || seq >= end {
			return nil
		}
	}

	r.next = seq + 1
	r.blobs++
	seg.blobBytes += int64(len(value))
	faults := readBlob(value, seg.num, seq, func(rec record) { r.replayRecord(seg, seq, &rec) })
	for _, d := range faults {
		// A fault has a version only if the blob is in a format that this program does not know.
		if d.version != 0 {
			return &FormatError{File: seg.path, Detail: fmt.Sprintf("%s; this version reads %d", d.what, blobVersion)}
		}
		r.handleDamagedBlob(seg, seq, d)
	}
	return nil
}

// handleDamagedBlob reports the damage d in blob seq, and makes the affected groups suspect.
func (r *replay) handleDamagedBlob(seg *segment, seq uint64, d blobDamage) {
	damage := &CorruptionError{
		File:   seg.path,
		Key:    blobName(seq),
		Want:   d.want,
		Got:    d.got,
		Detail: d.what,
	}
	switch {
	case d.harmless:
		r.report(Corrupted{Err: damage, Harmless: true})
	case d.whole:
		// The damage cannot be narrowed down to one record of the blob.
		r.suspectAll(damage)
	default:
		// One record is damaged. Make sure that its group exists, so that it ends up quarantined.
		damage.Key += fmt.Sprintf(" group %d", d.group)
		r.suspect(d.group, damage)
		if r.groups[d.group] == nil {
			r.addPlaceholder(d.group)
		}
	}
}

// replayRecord applies one record, whose checksum is verified, to the index. A record that breaks
// the rules of wire.LogUpdate is skipped, and makes its group suspect.
func (r *replay) replayRecord(seg *segment, seq uint64, rec *record) {
	u := &rec.update
	g := r.groups[u.Group]
	// A moved record holds copies of entries from an older segment. Only their place changes.
	if rec.moved {
		if g != nil && g.openErr == nil {
			g.relocate(rec.span(seg.num, seq), r.counts)
		}
		return
	}
	if g == nil && !u.Create {
		g = r.addPlaceholder(u.Group)
		r.suspect(u.Group, &CorruptionError{
			File:   seg.path,
			Key:    blobName(seq),
			Detail: "record of a group never created",
		})
	}

	if u.Drop {
		g.drop(r.counts)
		delete(r.groups, u.Group)
		delete(r.suspects, u.Group)
		return
	}

	// A Shape checks whether the update may follow the group's state. The zero Shape stands for a
	// group that does not exist.
	shape := Shape{}
	if g != nil {
		shape = ShapeOf(g.state())
	}
	if err := shape.Apply(u); err != nil {
		// Do not report this for a group with known damage. Records may have been skipped, so its
		// later ones need not fit.
		if g == nil || (r.trusted(u.Group) && g.openErr == nil) {
			r.suspect(u.Group, &CorruptionError{
				File:   seg.path,
				Key:    blobName(seq),
				Detail: err.Error(),
			})
		}
		return
	}

	if g == nil {
		g = newGroup(u.Group, u.Membership)
		r.groups[u.Group] = g
	}
	g.apply(rec, seg.num, seq, r.counts)
}

// close closes the files of a replay that no Store takes over.
func (r *replay) close() {
	for _, seg := range r.segments {
		if seg.source != nil {
			seg.source.retire()
		}
	}
}

// quarantineUntrusted quarantines the groups that are still suspect or have a hole. A quarantined
// group has openErr set, and the places of its entries are dropped.
func (r *replay) quarantineUntrusted() {
	for _, id := range slices.Sorted(maps.Keys(r.groups)) {
		g := r.groups[id]
		if g.openErr == nil {
			g.openErr = r.whyUntrusted(g)
		}
		if g.openErr != nil {
			g.drop(r.counts)
		}
	}
}

// segmentsOfQuarantined returns the segments that may hold entries of a quarantined group, which
// are those that began before its quarantine. It is for use after quarantineUntrusted.
func (r *replay) segmentsOfQuarantined() []*segment {
	var end uint32
	for _, g := range r.groups {
		if g.openErr != nil {
			end = max(end, cmp.Or(g.quarantinedFrom, math.MaxUint32))
		}
	}
	return slices.DeleteFunc(slices.Clone(r.segments), func(seg *segment) bool { return seg.num >= end })
}

// isWhole reports whether the damage, if there was any, has cost no group anything, and will not
// when old segments are removed. It is for use after quarantineUntrusted.
func (r *replay) isWhole() bool {
	for _, g := range r.groups {
		if g.openErr != nil {
			return false
		}
	}
	// Without the earlier segments, a group's entries after a damaged state cannot be replayed.
	for _, place := range r.borrowedStates {
		followsState := func(s span) bool { return s.segment == place.segment }
		if g := r.groups[place.group]; g != nil && slices.ContainsFunc(g.spans, followsState) {
			return false
		}
	}
	return r.allSuspect == nil && r.lastFileDamage == nil
}

// whyUntrusted returns the reason why g must be quarantined, or nil.
func (r *replay) whyUntrusted(g *group) error {
	if damage := cmp.Or(r.suspects[g.id], r.allSuspect); damage != nil {
		return damage
	}
	at, hasHole := g.hole()
	if !hasHole {
		return nil
	}

	// Explain the hole by the damage that was seen earlier, if there was any. Otherwise blame the
	// blobs of the first segment, whose bbolt bucket has the name "j".
	damage := &CorruptionError{Key: "j", Groups: []wire.GroupID{g.id}}
	if len(r.segments) > 0 {
		damage.File = r.segments[0].path
	}
	if cause := cmp.Or(r.causes[g.id], r.anyCause); cause != nil {
		c := *cause
		damage = &c
		damage.Groups = []wire.GroupID{g.id}
	}
	damage.Detail = fmt.Sprintf("group %d: entry %d is missing (%s)", g.id, at, damage.Detail)
	r.report(Corrupted{Err: damage})
	return damage
}
