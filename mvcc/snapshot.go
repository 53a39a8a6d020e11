package mvcc

import (
	"cmp"
	"io"

	"flotilla"
	"flotilla/internal/counting"
	"flotilla/mvcc/state"
)

// Freeze implements flotilla.Durable.
func (m *Machine) Freeze() (flotilla.Frozen, error) {
	if err := m.Flush(); err != nil {
		return nil, err
	}
	d, err := m.begin()
	if err != nil {
		return nil, err
	}
	return &frozen{m, d}, nil
}

// compareFormat must change with any version that writes another state after the same commands.
const compareFormat = "keyspace 1"

// FreezeToCompare implements flotilla.Comparable. Unlike Freeze it flushes nothing, so Apply does not wait for the disk.
func (m *Machine) FreezeToCompare() (flotilla.Frozen, string, error) {
	d, err := m.begin()
	if err != nil {
		return nil, "", err
	}
	return &frozen{m, d}, compareFormat, nil
}

// WriteState writes the present state as a stream of package state. However slow w is, it delays nothing else.
func (m *Machine) WriteState(w io.Writer) error {
	return m.read(func(d *draft) error { return d.writeState(w) })
}

// Capture is the state after the command at Index, which had reached Revision. It must be closed.
type Capture struct {
	flotilla.Frozen
	Index    flotilla.Index
	Revision int64
}

// Capture holds the present state still, as FreezeToCompare does.
func (m *Machine) Capture() (Capture, error) {
	d, err := m.begin()
	if err != nil {
		return Capture{}, err
	}
	return Capture{&frozen{m, d}, flotilla.Index(d.applied), d.Revision}, nil
}

// Latest returns the index and the revision that a Capture would have now. It leaves the file closed.
func (m *Machine) Latest() (index flotilla.Index, revision int64) {
	v := m.view.Load()
	return flotilla.Index(v.applied), v.Revision
}

type frozen struct {
	machine *Machine
	draft   *draft
}

// WriteTo implements flotilla.Frozen.
func (f *frozen) WriteTo(w io.Writer) (int64, error) {
	counted := counting.Writer{To: w}
	err := f.draft.writeState(&counted)
	if data := &f.draft.data; data.Err != nil {
		err = f.machine.judge(data.Stored.File, data.Err)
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

// writeState leaves the stream without its end if a read fails.
func (d *draft) writeState(to io.Writer) (err error) {
	d.data.Once = true
	w := state.NewWriter(to, d.Head)
	if err := d.writeAuth(w); err != nil {
		return err
	}
	for l := range d.eachLease {
		if err := w.Lease(l); err != nil {
			return err
		}
	}
	d.eachRecord(position{}, d.Revision, func(r record) bool {
		if d.survives(r, d.Compacted) {
			err = w.Record(state.Record{Revision: r.revision, Sub: r.sub, Deleted: r.deleted, KV: r.pair})
		}
		return err == nil
	})
	if err = cmp.Or(d.data.Err, err); err != nil {
		return err
	}
	return w.Close()
}
