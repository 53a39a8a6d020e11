package hostsim

import (
	"errors"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/integration/hostsim/check"
	"flotilla/kv"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// machine wraps the state machine of one replica of a data group, either kv or a keyspace, in a
// simulated cluster. h is the simulated node, and h.s the simulation.
//
// The wrapper passes each batch of commands to the real machine, and reports the commands and their
// results to the checkers in s.checks. Each checker guards one property, such as that all replicas
// apply the same commands with the same results. Some checkers keep a model of what the group must
// hold. s.failIf ends the run if a checker returns an error.
//
// A run can plant a deliberate fault, a sabotage, to prove that a checker notices it. A run can
// also have a disaster, in which some nodes are declared lost and the others are recovered
// without them.
type machine struct {
	h     *host
	group wire.GroupID
	state flotilla.Snapshotter
	count int        // number of commands that led to the state
	at    wire.Index // last applied index
	// fails makes the next call fail.
	fails bool
}

// errMachine is the injected failure of a state machine.
var errMachine = errors.New("state machine out of order")

// Apply implements multiraft.StateMachine.
func (m *machine) Apply(batch []multiraft.Command) ([][]byte, error) {
	s := m.h.s
	s.watch(m.h, m.group, batch[0].Index)
	// A node must not apply commands of a group that it has deleted. A node that runs from a
	// replaced or reverted data directory (obsolete) is exempt, because that directory may not know
	// of the deletion.
	if !m.h.obsolete() {
		s.failIf("tombstones", s.checks.tombstones.Served(m.h.id, m.group))
	}
	if m.fails {
		return nil, errMachine
	}

	given := batch
	if s.plan.sabotage == noSessions {
		given = withoutSessions(batch)
	}

	results, err := m.state.Apply(given)
	if err != nil {
		return nil, err
	}

	s.failIf("snapshots", s.checks.snapshots.Applies(m.h.id, m.group, m.at, batch[0].Index))
	s.failIf("imports", s.checks.imports.Applies(m.h.id, m.group, m.at))
	m.at = batch[len(batch)-1].Index
	// A durable machine saves its state after 300 in 1000 batches.
	defer m.persist(300)

	for i := range batch {
		// The models see each command once, from the first node that applies it.
		if s.applied(m.h, m.group, m.count, &batch[i], results[i]) {
			r := recorded{batch[i], results[i], s.now}
			s.recordForDisaster(m.group, r)
			s.recordCommand(m.group, &r)
		}
		m.count++
	}
	return results, nil
}

// Query implements multiraft.StateMachine.
func (m *machine) Query(request []byte) ([]byte, error) { return m.state.Query(request) }

// withoutSessions is a sabotage: it strips the sessions from commands, so that repetitions
// take effect.
func withoutSessions(batch []multiraft.Command) []multiraft.Command {
	out := make([]multiraft.Command, 0, len(batch))
	for _, c := range batch {
		if cmd, err := kv.DecodeCommand(c.Data); err == nil && (cmd.Op == kv.OpPut || cmd.Op == kv.OpDelete) {
			cmd.Session = kv.NoSession
			c.Data = kv.AppendCommand(nil, &cmd)
		}
		out = append(out, c)
	}
	return out
}

// applied reports to the checkers that h has applied c as command number n of group g. fresh says
// that no node has applied it before.
func (s *Sim) applied(h *host, g wire.GroupID, n int, c *multiraft.Command, result []byte) (fresh bool) {
	// The history of a lost node may rightly differ from that of the survivors.
	if h.forked(g) {
		return false
	}
	a := check.Applied{
		Index:   c.Index,
		Term:    c.Term,
		Command: check.Sum(c.Data),
		Result:  check.Sum(result),
	}
	s.trace.words(uint64(h.id)<<32|uint64(g), uint64(n), uint64(a.Index), a.Command, a.Result)
	st := h.status(g)
	fresh, err := s.checks.machines.Apply(h.id, g, n, a, max(st.Term, c.Term))
	s.failIf("machines", err)
	if fresh {
		s.stats.Applied++
	}
	return fresh
}

// recorded is a data command, its result, and when the first node applied it.
type recorded struct {
	multiraft.Command
	result []byte
	at     time.Duration
}

// recordCommand reports a data command to the checkers.
func (s *Sim) recordCommand(g wire.GroupID, c *recorded) {
	if s.isKeyspace(g) {
		s.recordKeyspaceCommand(c)
		return
	}

	cmd, err := kv.DecodeCommand(c.Data)
	if s.failIf("machines", err) {
		return
	}

	r, err := kv.DecodeResult(c.result)
	if s.failIf("machines", err) {
		return
	}

	effect, err := s.checks.sessions[g].Applied(&cmd, r)
	if s.failIf("sessions", err) {
		return
	}

	switch cmd.Op {
	case kv.OpPut:
		if effect {
			s.checks.registers[g].Put(cmd.Key, cmd.Value, r.Revision)
		}
		a, err := attemptOf(cmd.Value)
		if err == nil {
			err = s.checks.outcomes.Applied(a)
		}
		s.failIf("outcomes", err)
	case kv.OpDelete:
		if effect {
			s.checks.registers[g].Removed(cmd.Key, r.Revision)
		}
	}
}

// watch checks the applied index that the engine's Watcher reports for group g. next is the index
// that the machine is about to apply, or 0.
func (s *Sim) watch(h *host, g wire.GroupID, next wire.Index) {
	if w := h.watchers[g]; w != nil {
		s.failIf("watchers", s.checks.watchers.Saw(h.id, h.incarnation, g, w.Applied(), next))
	}
}

// metadata is group 0's machine: the catalog without its file. Each call is durable, like the
// catalog's transaction. The simulation can make a transaction fail, through h.catalogOutcome. With
// outcomeLost it fails and changes nothing. With outcomeKept it reports a failure although its
// changes have reached the disk.
type metadata struct{ h *host }

// Apply implements multiraft.StateMachine.
func (m *metadata) Apply(batch []multiraft.Command) ([][]byte, error) {
	h, s := m.h, m.h.s
	s.watch(h, wire.MetadataGroup, batch[0].Index)
	switch {
	case h.disk.full && h.disk.noReserve: // the log and the catalog share a file system
		return nil, wire.ErrNoSpace
	case h.catalogOutcome == outcomeLost:
		return nil, errMachine
	}

	s.failIf("snapshots", s.checks.snapshots.Applies(h.id, wire.MetadataGroup, h.catalog.Applied, batch[0].Index))
	cmds := make([]catalog.Command, len(batch))
	for i, c := range batch {
		cmds[i] = catalog.Command{Index: c.Index, Term: c.Term, Data: c.Data}
	}

	var all [][]byte
	for i := 0; i < len(cmds); { // one entry at a time, so the checker sees every epoch
		// An entry may hold several commands: cmds[i:n].
		n := i
		for n < len(cmds) && cmds[n].Index == cmds[i].Index {
			n++
		}

		next, results, err := h.catalog.After(cmds[i].Index, cmds[i:n])
		if err != nil {
			return nil, err
		}

		for j, r := range results {
			if s.applied(h, wire.MetadataGroup, h.metaCount, &batch[i+j], r) {
				s.recordMetadataCommand(batch[i+j].Data, r)
			}
			h.metaCount++
		}
		m.advance(next)
		all = append(all, results...)
		i = n
	}
	return all, m.commit()
}

// advance makes next the host's catalog.
func (m *metadata) advance(next catalog.View) {
	h, s := m.h, m.h.s
	// Only a recovery changes FirstFree. A recovery raises the epoch by more than one, so tell the
	// checker to allow that leap.
	if next.Recovery().FirstFree != h.catalog.Recovery().FirstFree {
		s.checks.epochs.Leap(next.Epoch, next.EpochTerm)
	}
	moved := h.catalog.Topology.Version != next.Topology.Version
	h.catalog = next
	if moved {
		s.learnTopology(h)
	}
	if !h.lost() {
		s.failIf("epochs", s.checks.epochs.Applied(h.id, next.Epoch, next.EpochTerm))
	}
}

// commit ends the catalog's transaction. The node's epoch fence gets the catalog's epoch only if
// the transaction is known to have succeeded. h.known is that epoch.
func (m *metadata) commit() error {
	if m.h.catalogOutcome == outcomeKept {
		return errMachine
	}
	m.h.known = m.h.catalog.Epoch
	m.h.fence.Apply(m.h.known)
	return nil
}

// Query implements multiraft.StateMachine.
func (m *metadata) Query([]byte) ([]byte, error) { return nil, nil }
