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
	count int        // the number of commands that led to the state
	at    wire.Index // last applied index
	// fails is an injected fault. If it is set, Apply returns errMachine.
	fails bool
}

// errMachine is the injected failure of a state machine.
var errMachine = errors.New("state machine out of order")

// Apply implements multiraft.StateMachine.
func (m *machine) Apply(batch []multiraft.Command) ([][]byte, error) {
	s := m.h.s
	s.checkAppliedIndex(m.h, m.group, batch[0].Index)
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

	// Check that the batch lies after the machine's last index, and that the machine of an imported
	// group has the imported state by now.
	s.failIf("snapshots", s.checks.snapshots.Applies(m.h.id, m.group, m.at, batch[0].Index))
	s.failIf("imports", s.checks.imports.Applies(m.h.id, m.group, m.at))
	m.at = batch[len(batch)-1].Index
	// If the run has durable machines, save the state, with a chance of 300 in 1,000.
	defer m.persist(300)

	for i := range batch {
		// The models must see each command only once. So record it only if this node is the first
		// to apply it.
		if s.reportApplied(m.h, m.group, m.count, &batch[i], results[i]) {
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

// withoutSessions implements the sabotage noSessions. Package kv uses a command's session to apply
// a repeated write only once. withoutSessions strips the sessions from the commands, so that
// repeated writes take effect again.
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

// reportApplied reports to the checkers that h has applied c as command number n of group g, and
// adds that to the run's trace. fresh says that no node has applied the command before.
func (s *Sim) reportApplied(h *host, g wire.GroupID, n int, c *multiraft.Command, result []byte) (fresh bool) {
	// After a disaster, the history of a lost node may rightly differ from that of the survivors.
	// It is then not checked.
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
		s.failIf("outcomes", s.checks.outcomes.Applied(g, a.Command, a.Index))
	}
	return fresh
}

// recorded is a command of a data group, with its result and the time at which the first node
// applied it.
type recorded struct {
	multiraft.Command
	result []byte
	at     time.Duration
}

// recordCommand updates the checkers' models of data group g with a command. For a group of package
// kv, there are two: sessions decides whether the command takes effect or is a repetition, and
// registers has the values of the keys.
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
	case kv.OpDelete:
		if effect {
			s.checks.registers[g].Removed(cmd.Key, r.Revision)
		}
	}
}

// checkAppliedIndex checks the applied index that the engine's Watcher reports for group g. next is
// the index that the machine is about to apply, or 0 if it is not applying anything.
func (s *Sim) checkAppliedIndex(h *host, g wire.GroupID, next wire.Index) {
	if w := h.watchers[g]; w != nil {
		s.failIf("watchers", s.checks.watchers.Saw(h.id, h.incarnation, g, w.Applied(), next))
	}
}

// catalogMachine is the simulated machine of group 0. It applies commands to the product's
// catalog.View, which it keeps in h.catalog and not in a file. Each call of Apply is one
// transaction, and its changes survive a crash.
//
// The simulation can make a transaction fail, through h.catalogOutcome. With outcomeLost it fails
// and changes nothing. With outcomeKept it reports a failure although its changes have reached
// the disk.
type catalogMachine struct{ h *host }

// Apply implements multiraft.StateMachine.
func (m *catalogMachine) Apply(batch []multiraft.Command) ([][]byte, error) {
	h, s := m.h, m.h.s
	s.checkAppliedIndex(h, wire.MetadataGroup, batch[0].Index)
	switch {
	case h.disk.full && h.disk.noReserve: // a disk that is full for the log is full for the catalog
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
	// Apply one log entry at a time, so that the checker sees every epoch. An entry may hold
	// several commands, which are those from first up to end.
	for first := 0; first < len(cmds); {
		end := first + 1
		for end < len(cmds) && cmds[end].Index == cmds[first].Index {
			end++
		}
		results, err := m.applyEntry(batch[first:end], cmds[first:end])
		if err != nil {
			return nil, err
		}
		all = append(all, results...)
		first = end
	}
	return all, m.commit()
}

// applyEntry applies the commands of one log entry, and reports them to the checkers. entry and
// cmds are the same commands, in the engine's form and in the catalog's.
func (m *catalogMachine) applyEntry(entry []multiraft.Command, cmds []catalog.Command) ([][]byte, error) {
	h, s := m.h, m.h.s
	next, results, err := h.catalog.After(cmds[0].Index, cmds)
	if err != nil {
		return nil, err
	}
	for i, r := range results {
		if s.reportApplied(h, wire.MetadataGroup, h.catalogCommands, &entry[i], r) {
			s.recordMetadataCommand(entry[i].Data, r)
		}
		h.catalogCommands++
	}
	m.advance(next)
	return results, nil
}

// advance makes next the host's catalog.
func (m *catalogMachine) advance(next catalog.View) {
	h, s := m.h, m.h.s
	// Only a recovery of the cluster changes FirstFree, the first group id that may be used after
	// it. A recovery raises the epoch by more than one, so tell the checker to allow that leap.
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

// commit ends the catalog's transaction. Only if the transaction is known to have succeeded does
// the node begin to refuse messages from epochs before the catalog's (h.fence). h.confirmedEpoch
// remembers that epoch for the checkers.
func (m *catalogMachine) commit() error {
	if m.h.catalogOutcome == outcomeKept {
		return errMachine
	}
	m.h.confirmedEpoch = m.h.catalog.Epoch
	m.h.fence.Apply(m.h.confirmedEpoch)
	return nil
}

// Query implements multiraft.StateMachine.
func (m *catalogMachine) Query([]byte) ([]byte, error) { return nil, nil }
