package mvcc

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"slices"

	"flotilla/mvcc/internal/tree"
	"flotilla/mvcc/state"
)

const (
	// maxGaps bounds the memory for the key ranges that no file has.
	maxGaps = 1 << 16
	// extraRawBytes is how much more than a leaf's size a donor is asked for, since it may have
	// keys that the leaf lacks.
	extraRawBytes = 32 << 10

	recordKeyBytes, leaseKeyBytes, partKeyBytes = 17, 9, 9
)

// errIncomplete says that the files that are available do not add up to a state.
var errIncomplete = errors.New("a part of the state is intact in none of the files that were read")

// repairer recovers the state of one commit of a damaged file, with the help of other files. It has
// two methods. patch restores the bytes of single nodes. writeState stitches the state together
// from whichever file has each fragment.
//
// The files may be at other indexes, and may have swept more or less. The invariants:
//
//   - A patch has the checksum that the parent of its node holds.
//   - A stitched entry comes from a leaf with the right checksum, and is part of the base's state
//     (salvagedCommit.read).
//   - So a stitched state can only lack entries. It lacks none if it has the size and the number of
//     leases in the base's header.
type repairer struct {
	base   *salvagedCommit
	donors []donor
	wait   func(bytes int) error

	gaps []span // the ranges of the map that no file had, in the order in which they were met
	// What writeState has found.
	leases, parts, authBytes, recordBytes int64
}

// patch is tree.Salvager.Patch.
func (m *repairer) patch(sync func(*os.File) error) (repaired, left int, err error) {
	return m.base.Patch(tree.Donors{Fetch: m.fetchUnverified, Payload: payload, Wait: m.wait}, sync)
}

// payload is the length of a record's pair. The numbers before it depend on when the file was last
// restored.
func payload(e tree.Entry) int {
	if len(e.Key) != recordKeyBytes || e.Key[0] != tableRecords {
		return 0
	}
	return len(readRecord(e.Key, e.Value).pair)
}

func (m *repairer) fetchUnverified(from, to []byte, size int) iter.Seq[[]tree.Entry] {
	q := fragmentQuery{
		From:     from,
		To:       minKey(to, revisionKey(m.base.Revision+1)),
		Metadata: m.base.Metadata,
		RawBytes: uint32(size + extraRawBytes),
	}
	if parts := m.base.currentLink().Staged.Parts; parts > 0 {
		q.To = minKey(to, partKey(nil, parts))
	}

	return func(yield func([]tree.Entry) bool) {
		for _, ask := range m.donors {
			for _, p := range ask(q) {
				entries := make([]tree.Entry, len(p.Entries))
				for i, e := range p.Entries {
					entries[i] = tree.Entry{Key: e.Key, Value: e.Value}
				}
				if !yield(entries) {
					return
				}
			}
		}
	}
}

// each yields the entries of a table that any file has, and records the gaps.
func (m *repairer) each(table byte, yield func(key, value []byte) error) error {
	from, to := []byte{table}, []byte{table + 1}
	if table == tableRecords {
		to = revisionKey(m.base.Revision + 1)
	}

	for bytes.Compare(from, to) < 0 {
		p, size := m.next(from, to), 0
		for _, e := range p.Entries {
			if err := yield(e.Key, e.Value); err != nil {
				return err
			}
			size += len(e.Key) + len(e.Value)
		}
		if err := m.wait(size); err != nil {
			return err
		}
		if len(m.gaps) > maxGaps {
			return errIncomplete
		}
		from = p.Reached
	}
	return nil
}

// next returns the best fragment that begins at from. It reaches beyond from, if only by passing
// a gap.
func (m *repairer) next(from, to []byte) fragment {
	q := fragmentQuery{From: from, To: to, Metadata: m.base.Metadata}
	own := func(q fragmentQuery) []fragment {
		return []fragment{m.base.read(q.From, q.To, &m.base.head)}
	}
	var partial *fragment
	for _, ask := range append([]donor{own}, m.donors...) {
		for _, p := range ask(q) {
			p = m.filter(p, q)
			switch {
			case bytes.Compare(p.Reached, from) <= 0:
				if bytes.Compare(p.Resume, from) > 0 {
					to = minKey(to, p.Resume)
				}
			case p.Ahead == 0:
				return p
			case partial == nil || p.Ahead < partial.Ahead:
				partial = &p
			}
		}
	}

	if partial != nil { // it serves only until a better file can go on
		return m.filter(*partial, fragmentQuery{From: from, To: to})
	}
	if last := len(m.gaps) - 1; last >= 0 && bytes.Equal(m.gaps[last].end, from) {
		m.gaps[last].end = to
	} else {
		m.gaps = append(m.gaps, span{from, to})
	}
	return fragment{Reached: to}
}

// filter cuts p down to what q has asked for, and drops the records that the base knows to be
// obsolete. The fragment ends before one of which the base does not know that either. A malformed
// fragment becomes empty.
func (m *repairer) filter(p fragment, q fragmentQuery) fragment {
	all := p.Entries
	p.Entries, p.Reached = nil, minKey(p.Reached, q.To)
	for _, e := range all {
		if bytes.Compare(e.Key, p.Reached) >= 0 {
			break
		}
		table := q.From[0]
		if bytes.Compare(e.Key, q.From) < 0 ||
			table == tableRecords && len(e.Key) != recordKeyBytes ||
			table == tableLeases && len(e.Key) != leaseKeyBytes ||
			table == tableParts && len(e.Key) != partKeyBytes {
			return fragment{}
		}
		if e.Unfiltered && table == tableRecords {
			indexed := *m.base
			// its own sweep says nothing about the record of another file
			indexed.sweep.running = true
			if survives, known := indexed.survives(readRecord(e.Key, e.Value), indexed.Compacted); !known {
				p.Reached, p.Resume = e.Key, append(slices.Clip(e.Key), 0)
				break
			} else if !survives {
				continue
			}
		}
		p.Entries = append(p.Entries, fragmentEntry{Key: e.Key, Value: e.Value})
	}
	return p
}

// writeComplete writes the base's state as a stream of package state. If any of it is missing, the
// stream gets no end.
func (m *repairer) writeComplete(to io.Writer) error {
	w := state.NewWriter(to, m.base.Head)
	if err := m.writeState(w, nil); err != nil {
		return err
	}
	if !m.isComplete() {
		return errors.Join(
			fmt.Errorf("%w: %d bytes of %d are missing", errIncomplete, m.missing(), m.base.size()),
			m.base.ReadErr,
		)
	}
	return w.Close()
}

// writeState writes what the files have of the state, without an end. It adds a placeholder for
// each of lost, which rise by position.
func (m *repairer) writeState(w *state.Writer, lost []lostKey) error {
	m.gaps = nil
	m.leases = 0
	m.parts = 0
	m.authBytes = 0
	m.recordBytes = 0
	fillBelow := func(key []byte) (err error) {
		for ; err == nil && len(lost) > 0 && bytes.Compare(recordKey(nil, lost[0].position), key) < 0; lost = lost[1:] {
			err = w.Record(lost[0].placeholder())
		}
		return err
	}
	write := func(key, value []byte) error {
		switch key[0] {
		case tableUsers:
			u, err := state.ReadUser(value)
			m.authBytes += u.Size()
			return cmp.Or(err, w.User(u))
		case tableRoles:
			r, err := state.ReadRole(value)
			m.authBytes += r.Size()
			return cmp.Or(err, w.Role(r))
		case tableLeases:
			m.leases++
			return w.Lease(readLease(readOrdered(key[1:]), value))
		}

		r := readRecord(key, value)
		if !r.deleted || r.revision > m.base.Compacted {
			m.recordBytes += int64(len(r.pair)) + recordOverhead
		}

		return cmp.Or(fillBelow(key), w.Record(state.Record{
			Revision: r.revision,
			Sub:      r.sub,
			Deleted:  r.deleted,
			KV:       r.pair,
		}))
	}
	for _, table := range []byte{tableUsers, tableRoles, tableLeases, tableRecords} {
		if err := m.each(table, write); err != nil {
			return err
		}
	}

	if err := fillBelow([]byte{tableRecords + 1}); err != nil || m.base.currentLink().Staged.Parts == 0 {
		return err
	}
	return m.each(tableParts, func(key, value []byte) error {
		m.parts++
		return w.Part(readOrdered(key[1:]), value)
	})
}

// missing returns how much of the state's size writeState has not found.
func (m *repairer) missing() int64 {
	return m.base.size() - m.recordBytes - m.leases*leaseOverhead - m.authBytes
}

// isComplete reports whether writeState has found all. A gap may have hidden only obsolete records,
// or none. The size shows that, except at the compact revision, whose deletions it does not count.
func (m *repairer) isComplete() bool {
	first := revisionKey(m.base.Compacted)
	end := revisionKey(m.base.Compacted + 1)
	uncounted := func(gap span) bool {
		return bytes.Compare(gap.key, end) < 0 && bytes.Compare(gap.end, first) > 0
	}
	return m.missing() == 0 && m.leases == m.base.leases && m.parts == m.base.currentLink().Staged.Parts &&
		(m.base.Compacted <= 0 || !slices.ContainsFunc(m.gaps, uncounted))
}
