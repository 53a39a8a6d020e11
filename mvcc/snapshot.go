package mvcc

import (
	"bytes"
	"cmp"
	"io"
	"math"

	"flotilla"
	"flotilla/internal/format/state"
	"flotilla/internal/util/byteio"
)

// Freeze returns the keyspace's present state, for a snapshot. It implements flotilla.Durable.
//
// The state is also handed out for backups (Capture) and for the comparison of replicas
// (FreezeToCompare). Each of these methods begins a draft (m.begin), which is a private view of the
// state at one moment. Commands go on being applied, and the draft does not see them. The draft is
// later written out as a stream, in the format of package state.
//
// Unlike the others, Freeze first flushes the changes in memory to the keyspace's file, because the
// Raft log may be discarded after a snapshot.
func (m *Machine) Freeze() (flotilla.Frozen, error) {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	return m.freeze()
}

// freeze flushes the changes in memory, and returns the state that the file then holds. The result
// has the type frozenInFile, which lets a snapshot refer to the file instead of copying the state.
// The caller holds m.fileMu.
func (m *Machine) freeze() (flotilla.Frozen, error) {
	if err := m.flush(); err != nil {
		return nil, err
	}
	d, err := m.begin()
	if err != nil {
		return nil, err
	}
	return frozenInFile{&frozen{m, d}}, nil
}

// compareFormat names the encoding of the states that replicas compare. It must change with any
// version that writes a different state after the same commands.
const compareFormat = "keyspace 1"

// FreezeToCompare implements flotilla.Comparable. Unlike Freeze it flushes nothing, so Apply does
// not wait for the disk.
func (m *Machine) FreezeToCompare() (flotilla.Frozen, string, error) {
	d, err := m.begin()
	if err != nil {
		return nil, "", err
	}
	return &frozen{m, d}, compareFormat, nil
}

// WriteState writes the present state to w, in the format of package state. However slow w is, it
// delays nothing else.
func (m *Machine) WriteState(w io.Writer) error {
	return m.read(func(d *draft) error { return d.writeState(w) })
}

// Capture is the frozen state of a keyspace after the command at the log index Index. Revision is
// the keyspace's revision in that state. A Capture must be closed.
type Capture struct {
	flotilla.Frozen
	Index    flotilla.Index
	Revision int64
}

// Capture freezes the present state. Like FreezeToCompare, it flushes nothing.
func (m *Machine) Capture() (Capture, error) {
	d, err := m.begin()
	if err != nil {
		return Capture{}, err
	}
	return Capture{&frozen{m, d}, flotilla.Index(d.applied), d.Revision}, nil
}

// Latest returns the index and the revision that a Capture would have now. It reads only memory,
// and does not open the file.
func (m *Machine) Latest() (index flotilla.Index, revision int64) {
	v := m.view.Load()
	return flotilla.Index(v.applied), v.Revision
}

// Head returns the head of the keyspace's state, which has its revision, quota and alarms. It reads
// only memory. It is exported for flotilla's own packages. The list of alarms is shared with the
// machine, and must not be changed.
func (m *Machine) Head() state.Head { return m.view.Load().Head }

// frozen implements flotilla.Frozen with a draft. The draft keeps its version of the state, and the
// file that holds it, available until Close.
type frozen struct {
	machine *Machine
	draft   *draft
}

// WriteTo implements flotilla.Frozen.
func (f *frozen) WriteTo(w io.Writer) (int64, error) {
	counted := byteio.CountingWriter{To: w}
	err := f.draft.writeState(&counted)
	// If data.Err is set, a read of the keyspace's file has failed, and not a write to w.
	// handleFileError stops the machine if the file is damaged.
	if data := &f.draft.data; data.Err != nil {
		err = f.machine.handleFileError(data.Stored.File, data.Err)
	}
	return counted.N, err
}

// Close implements flotilla.Frozen.
func (f *frozen) Close() error {
	if f.draft != nil {
		f.draft.end()
		f.draft = nil
	}
	return nil
}

// writeState writes the draft's state as a stream of package state. If a read of the file fails,
// the stream gets no end marker, so no reader accepts it.
func (d *draft) writeState(to io.Writer) error {
	_, err := d.writeSegment(to, nil, math.MaxInt)
	return err
}

// writeSegment writes one segment of the state's stream. A caller can so produce a large state
// piece by piece, and the segments together are the whole stream. The stream has, in this order:
//   - the head;
//   - the users and roles;
//   - the leases;
//   - the records, which are the changes of keys. Those that the last compaction has dropped are
//     left out, although they may still be in the file (see survives);
//   - the staged parts, which hold what has arrived so far of a large message from a source that
//     the keyspace follows.
//
// All but the head are stored in one ordered map, d.data. The first byte of a key in that map names
// its table.
//
// from is nil for the first segment, and otherwise the map key of the lease, record or part to
// begin with. After reading limit bytes of those, writeSegment returns the key at which the next
// segment begins. At the end of the state it returns nil.
func (d *draft) writeSegment(to io.Writer, from []byte, limit int) (next []byte, err error) {
	// Everything is read only once, so bypass the cache.
	d.data.Once = true
	var w *state.Writer
	if from != nil {
		w = state.ContinueWriter(to, d.Head)
	} else {
		w = state.NewWriter(to, d.Head)
		from = []byte{tableLeases}
		err = d.writeAuth(w)
	}

	visit := func(key, value []byte) bool {
		if limit <= 0 {
			next = bytes.Clone(key)
			return false
		}

		limit -= len(key) + len(value)
		err = d.writeEntry(w, key, value)
		return err == nil
	}
	// In the map, the tables of users and roles lie between the leases and the records. They are
	// written already, so scan the leases, and then scan the records and the staged parts.
	if err == nil && from[0] == tableLeases {
		d.data.Scan(from, []byte{tableLeases + 1}, visit)
		from = []byte{tableRecords}
	}
	if err == nil && next == nil {
		d.data.Scan(from, []byte{tableParts + 1}, visit)
	}

	err = cmp.Or(d.data.Err, err)
	switch {
	case err != nil:
		return nil, err
	case next != nil:
		return next, w.Pause()
	}
	return nil, w.Close()
}

// writeEntry writes an entry of the map to w: a lease, a staged part or a record. It skips a record
// that the last compaction has dropped.
func (d *draft) writeEntry(w *state.Writer, key, value []byte) error {
	switch key[0] {
	case tableLeases:
		return w.Lease(readLease(readOrdered(key[1:]), value))
	case tableParts:
		return w.Part(readOrdered(key[1:]), value)
	}
	r := readRecord(key, value)
	if !d.survives(r, d.Compacted) {
		return nil
	}
	return w.Record(state.Record{Revision: r.revision, Sub: r.sub, Deleted: r.deleted, KV: r.pair})
}
