package hostsim

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"flotilla/integration/hostsim/check"
	"flotilla/kv"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file saves and restores the state machines of a simulated node. The simulation wraps each
// machine of the product: machine wraps kv or a keyspace, and catalogMachine wraps group 0's
// catalog. The wrappers report to the checkers, which verify the run, and inject the faults that
// the run's plan (s.plan) asks for. s.failIf ends the run if its error is not nil, and names the
// checker.
//
// m.h is a machine's simulated host, and m.h.s the simulation. m.state is the product's machine,
// m.at the index that it has applied, and m.count its number of commands.

// stateHeaderBytes is the size of the first two of the four parts of a simulated machine's
// snapshot:
//   - the number of applied commands, for the checkers (8 bytes);
//   - the size of the padding (8 bytes);
//   - the padding, which makes a transfer take several chunks (Plan.Padding);
//   - the state of the product's own machine.
const stateHeaderBytes = 16

// parseState parses a snapshot. It returns the number of commands, and the state of the product's
// machine.
func parseState(b []byte) (commands int, body []byte, err error) {
	if len(b) < stateHeaderBytes {
		return 0, nil, fmt.Errorf("a state of %d bytes", len(b))
	}
	commands, padding := int(binary.BigEndian.Uint64(b)), binary.BigEndian.Uint64(b[8:])
	if padding > uint64(len(b)-stateHeaderBytes) {
		return 0, nil, fmt.Errorf("a state of %d bytes with ballast %d", len(b), padding)
	}
	return commands, b[stateHeaderBytes+padding:], nil
}

// frozen is a snapshot that is ready to be written. prefix is its header and padding. body writes
// the product's part, and end releases that part.
type frozen struct {
	prefix []byte
	body   func(io.Writer) (int64, error)
	end    func() error
}

// freeze wraps a frozen state of the product, given by its WriteTo and Close, in the header and
// padding.
func (s *Sim) freeze(commands int, body func(io.Writer) (int64, error), end func() error) *frozen {
	prefix := binary.BigEndian.AppendUint64(nil, uint64(commands))
	prefix = binary.BigEndian.AppendUint64(prefix, uint64(s.plan.Padding))
	// The bytes are arbitrary, but equal on all replicas of one state.
	for i := range s.plan.Padding {
		prefix = append(prefix, byte(commands*31+i*i>>3))
	}
	return &frozen{prefix: prefix, body: body, end: end}
}

// WriteTo implements multiraft.Frozen.
func (f *frozen) WriteTo(w io.Writer) (int64, error) {
	prefix, err := w.Write(f.prefix)
	if err != nil {
		return int64(prefix), err
	}
	count, err := f.body(w)
	return count + int64(prefix), err
}

// Close implements multiraft.Frozen.
func (f *frozen) Close() error { return f.end() }

// Freeze implements multiraft.Snapshotter.
func (m *machine) Freeze() (multiraft.Frozen, error) {
	f, err := m.state.Freeze()
	if err != nil {
		return nil, err
	}
	if m.h.s.isKeyspace(m.group) {
		m.h.keyspace.frozen = f
	}
	m.persist(1000)
	return m.h.s.freeze(m.count, f.WriteTo, f.Close), nil
}

// hash digests the machine's state.
func (m *machine) hash() any {
	if state, ok := m.state.(*kv.Machine); ok {
		return state.Hash()
	}
	return check.Sum(m.encode())
}

// encode returns the product's part of the machine's state.
func (m *machine) encode() []byte {
	var b bytes.Buffer
	f, err := m.state.Freeze()
	if err == nil {
		_, err = f.WriteTo(&b)
		err = errors.Join(err, f.Close())
	}
	m.h.s.failIf("machines", err)
	return b.Bytes()
}

// persistedState is what a durable machine keeps across a crash: its state after the entry at index
// at, and its count of commands.
type persistedState struct {
	at    wire.Index
	count int
	state []byte
	// dir is the directory with the files of a keyspace. Their state may be older than at.
	dir string
}

// persist saves the machine's state so that it survives a crash, with a chance of perMille in a
// thousand. So persist(1000) always saves. It does nothing unless the plan makes machines durable,
// and nothing for a keyspace, which has files of its own.
func (m *machine) persist(perMille int) {
	s := m.h.s
	if !s.plan.Durable || s.isKeyspace(m.group) || !chance(s.rng, perMille) {
		return
	}
	m.h.persisted[m.group] = persistedState{at: m.at, count: m.count, state: m.encode()}
}

// newMachine returns the machine of a data group. If persist has saved a state for the group, the
// machine starts from that.
func (h *host) newMachine(g wire.GroupID) *machine {
	if h.s.isKeyspace(g) {
		return h.newKeyspaceMachine()
	}
	m := &machine{h: h, group: g, state: kv.New()}
	if kept := h.persisted[g]; kept.at > 0 {
		h.s.failIf("machines", m.state.Restore(kept.at, bytes.NewReader(kept.state)))
		m.at, m.count = kept.at, kept.count
	}
	return m
}

// Restore implements multiraft.Snapshotter.
func (m *machine) Restore(at wire.Index, state io.Reader) error {
	s, h := m.h.s, m.h
	raw, err := io.ReadAll(state)
	switch {
	case err != nil:
		return err
	case !h.starting && s.noSpace(h.disk.full):
		// Simulate a lack of space, but not while the node starts, because it cannot start without
		// this restore.
		return wire.ErrNoSpace
	case m.fails:
		// The simulation has made this machine fail.
		return errMachine
	}

	// Check that the applied index which the engine reports for the group is plausible, now that
	// the machine is about to jump to at.
	s.checkAppliedIndex(h, m.group, at)
	count, body, err := parseState(raw)
	// idleRestore is a deliberate bug that makes the restore do nothing. Tests use it to see that
	// the checkers notice.
	if err == nil && s.plan.sabotage != idleRestore {
		err = m.state.Restore(at, bytes.NewReader(body))
	}
	if err != nil {
		return err
	}

	s.restored(h, m.group, m.at, at, raw)
	// Check that the machine has the state that it was given. Otherwise a wrong state would show
	// only later, in some other check, far from its cause.
	if !s.isKeyspace(m.group) && !bytes.Equal(m.encode(), body) {
		s.failIf("machines", fmt.Errorf(
			"node %d has restored group %d at %d, and holds another state than it was given", h.id, m.group, at))
	}
	m.count, m.at = count, at
	m.persist(1000)
	return nil
}

// Close implements io.Closer. It is called when the replica is removed, and discards its state.
func (m *machine) Close() error {
	m.h.persisted[m.group] = persistedState{}
	if files, ok := m.state.(io.Closer); ok {
		return files.Close()
	}
	return nil
}

// noSpace reports whether a restore is to fail for lack of space: always if the disk is full, and
// otherwise at the random rate that the plan sets.
func (s *Sim) noSpace(full bool) bool { return full || chance(s.rng, s.rate(s.plan.NoSpace)) }

// restored tells the checkers that the machine of group g has gone from the index was to the
// snapshot raw, at the index at. It also adds the event to the run's trace, and sometimes crashes
// the host.
func (s *Sim) restored(h *host, g wire.GroupID, was, at wire.Index, raw []byte) {
	sum := check.Sum(raw)
	s.trace.words(uint64(h.id)<<32|uint64(g), uint64(was), uint64(at), sum)
	s.traceAndHash("node %d: the machine of group %d goes from %d to the state at %d", h.id, g, was, at)
	// A forked host was declared lost in a recovery. Its history may differ from that of the
	// survivors, so it is not compared with theirs.
	if !h.forked(g) {
		s.failIf("snapshots", s.checks.snapshots.Restored(h.id, g, was, at, sum))
	}
	s.checks.imports.Restored(h.id, g, at)
	s.stats.Restored++
	// After a restore, the engine resets the log to the snapshot. The random delay makes the crash
	// come either before or after that.
	if chance(s.rng, s.rate(s.plan.CrashBeforeInstall)) {
		h.afterInEngine(between(s.rng, 0, s.plan.SyncMax*2), func() { s.crashAndRestart(h) })
	}
}

// Freeze implements multiraft.Snapshotter.
func (m *catalogMachine) Freeze() (multiraft.Frozen, error) {
	view := m.h.catalog
	return m.h.s.freeze(m.h.catalogCommands, view.WriteState, func() error { return nil }), nil
}

// Restore implements multiraft.Snapshotter: the state and its index become durable atomically.
func (m *catalogMachine) Restore(at wire.Index, state io.Reader) error {
	h, s := m.h, m.h.s
	raw, err := io.ReadAll(state)
	switch {
	case err != nil:
		return err
	case s.noSpace(h.disk.full && h.disk.noReserve):
		// A full disk refuses the catalog's writes only once its reserve is gone too.
		return wire.ErrNoSpace
	case h.catalogOutcome == outcomeLost:
		// The simulation has decided that the catalog's next transaction fails.
		return errMachine
	}

	s.checkAppliedIndex(h, wire.MetadataGroup, at)
	count, body, err := parseState(raw)
	if err != nil {
		return err
	}

	next, err := h.catalog.Restored(at, bytes.NewReader(body))
	if err != nil {
		return err
	}

	s.restored(h, wire.MetadataGroup, h.catalog.Applied, at, raw)
	h.catalogCommands = count
	m.advance(next)
	return m.commit()
}
