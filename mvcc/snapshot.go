package mvcc

import (
	"bytes"
	"cmp"
	"io"
	"math"

	"flotilla"
	"flotilla/internal/util/byteio"
	"flotilla/mvcc/state"
)

// Freeze implements flotilla.Durable.
func (m *Machine) Freeze() (flotilla.Frozen, error) {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	return m.freeze()
}

// freeze flushes, and returns the state in the file. The caller holds m.fileMu.
func (m *Machine) freeze() (flotilla.Frozen, error) {
	if err := m.flush(); err != nil {
		return nil, err
	}
	d, err := m.begin()
	if err != nil {
		return nil, err
	}
	return flushed{&frozen{m, d}}, nil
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

// WriteState writes the present state as a stream of package state. However slow w is, it delays
// nothing else.
func (m *Machine) WriteState(w io.Writer) error {
	return m.read(func(d *draft) error { return d.writeState(w) })
}

// Capture is the state after the command at Index, which had reached Revision. It must be closed.
type Capture struct {
	flotilla.Frozen
	Index    flotilla.Index
	Revision int64
}

// Capture freezes the present state, as FreezeToCompare does.
func (m *Machine) Capture() (Capture, error) {
	d, err := m.begin()
	if err != nil {
		return Capture{}, err
	}
	return Capture{&frozen{m, d}, flotilla.Index(d.applied), d.Revision}, nil
}

// Latest returns the index and the revision that a Capture would have now. It leaves the
// file closed.
func (m *Machine) Latest() (index flotilla.Index, revision int64) {
	v := m.view.Load()
	return flotilla.Index(v.applied), v.Revision
}

// Head returns the head of the keyspace's state from memory. It is exported for flotilla's own
// packages, which must not change its alarms.
func (m *Machine) Head() state.Head { return m.view.Load().Head }

// frozen implements flotilla.Frozen with a draft, which holds its view and file until Close.
type frozen struct {
	machine *Machine
	draft   *draft
}

// WriteTo implements flotilla.Frozen.
func (f *frozen) WriteTo(w io.Writer) (int64, error) {
	counted := byteio.CountingWriter{To: w}
	err := f.draft.writeState(&counted)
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

// writeState writes the draft's state as a stream of package state. If a read fails, the stream
// gets no end, so no reader accepts it.
func (d *draft) writeState(to io.Writer) error {
	_, err := d.writeSegment(to, nil, math.MaxInt)
	return err
}

// writeSegment writes one segment of the state's stream. The stream has the head, the users and
// roles, the leases, the records that survive the compaction, and the staged parts.
//
// from is nil for the first segment, and otherwise the key in the map of the lease, record or part
// to begin with. After reading limit bytes of those, writeSegment returns the key at which the next
// segment begins. At the end of the state it returns nil.
func (d *draft) writeSegment(to io.Writer, from []byte, limit int) (next []byte, err error) {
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
		if key[0] == tableLeases {
			err = w.Lease(readLease(readOrdered(key[1:]), value))
		} else if key[0] == tableParts {
			err = w.Part(readOrdered(key[1:]), value)
		} else if r := readRecord(key, value); d.survives(r, d.Compacted) {
			err = w.Record(state.Record{
				Revision: r.revision,
				Sub:      r.sub,
				Deleted:  r.deleted,
				KV:       r.pair,
			})
		}
		return err == nil
	}
	// The tables of users and roles lie between the leases and the records, so two scans are
	// needed. The second covers the records and the staged parts.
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
