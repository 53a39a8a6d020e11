package kv

import (
	"fmt"

	"github.com/tidwall/btree"

	"flotilla/internal/format/kvwire"
	"flotilla/internal/util/assert"
	"flotilla/raft/multiraft"
)

// item is the value of a key, with the revision of the put that stored it. A snapshot's copy of the
// tree shares the values with the live tree. So a value is a string, which cannot be changed.
type item struct {
	value    string
	revision Revision
}

// Machine is the state machine of one group's replicated map. Create one with New.
//
// tree holds the keys in order, and bytes is the total size of all keys and values. revision counts
// the changes: each successful put or delete raises it by one. sessions has the open sessions of
// clients. A session keeps the results of a client's recent writes, so that a write which the
// client repeats is not applied twice (see writeOnce). The package comment has the details.
type Machine struct {
	_ kvwire.MachineMark // a recovery raises the revision of such a machine

	tree     *btree.Map[string, item]
	bytes    uint64
	revision Revision
	sessions *sessions
}

// New returns an empty machine, the state before the first command.
func New() *Machine {
	return &Machine{tree: btree.NewMap[string, item](0), sessions: &sessions{byID: make(map[SessionID]*session)}}
}

// Apply implements multiraft.StateMachine. If it cannot decode a command, it returns an error and
// does not skip the command. A replica of a newer version may be able to apply that command, and
// the two replicas would then differ.
func (m *Machine) Apply(batch []multiraft.Command) ([][]byte, error) {
	results := make([][]byte, len(batch))

	// One buffer holds all results. A result takes at most resultBytes, so the buffer is never
	// reallocated.
	buf := make([]byte, 0, len(batch)*resultBytes)
	for i := range batch {
		c, err := DecodeCommand(batch[i].Data)
		if err != nil {
			return nil, fmt.Errorf("apply command at index %d: %w", batch[i].Index, err)
		}
		before := m.revision
		result := m.execute(&c)
		assert.That(c.Op == OpRaise || m.revision-before <= 1,
			"one command raised the revision by %d", m.revision-before)
		from := len(buf)
		buf = appendResult(buf, result)
		assert.That(cap(buf) == len(batch)*resultBytes, "a result is larger than its bound")
		results[i] = buf[from:len(buf):len(buf)]
	}
	return results, nil
}

func (m *Machine) execute(c *Command) Result {
	switch c.Op {
	case OpOpen:
		return Result{Status: StatusOK, Session: m.sessions.open().id}
	case OpClose:
		s := m.sessions.use(c.Session)
		if s == nil {
			return Result{Status: StatusSessionExpired}
		}
		m.sessions.drop(s)
		return Result{Status: StatusOK}
	case OpRaise:
		if m.revision > c.Floor {
			m.revision += raiseMargin
		} else {
			m.revision = c.Floor
		}
		return Result{Status: StatusOK, Revision: m.revision}
	default:
		// The command is a put or a delete. Only a session protects it from being applied twice.
		if c.Session == NoSession {
			return m.write(c)
		}
		return m.writeOnce(c)
	}
}

// writeOnce executes a write that belongs to a session. If the write has been executed before, it
// returns the stored result instead.
//
// A client numbers the writes of its session (c.Sequence), and repeats a write under the same
// number if the answer is lost. With each write it also sends c.Acked, a promise never to repeat a
// lower number. The session keeps the highest such promise in s.acked. It stores results in a ring,
// for the MaxWindow numbers that begin at s.acked. A command whose number lies outside this window
// is refused.
func (m *Machine) writeOnce(c *Command) Result {
	s := m.sessions.use(c.Session)
	switch {
	case s == nil:
		return Result{Status: StatusSessionExpired}
	case c.Sequence == 0 || c.Acked > c.Sequence:
		return Result{Status: StatusInvalid}
	}

	m.sessions.acknowledge(s, c.Acked)
	switch {
	case c.Sequence < s.acked:
		return Result{Status: StatusAcknowledged}
	case c.Sequence-s.acked >= MaxWindow:
		return Result{Status: StatusWindow}
	}

	// Make room for this sequence's result. A slot with status 0 is empty, so the command is new.
	m.sessions.growRing(s, c.Sequence)
	kept := *s.at(c.Sequence)
	if kept.status == 0 {
		r := m.write(c)
		kept = outcome{status: r.Status, revision: r.Revision}
		// A snapshot that is being written may share the ring of results, and must not see the
		// change.
		m.sessions.unshareRing(s)
		*s.at(c.Sequence) = kept
	}
	return Result{Status: kept.status, Revision: kept.revision}
}

// write executes a put or a delete. c.Require may demand that the key has a certain revision, and
// write then changes nothing if the key has another.
func (m *Machine) write(c *Command) Result {
	if len(c.Key) == 0 || len(c.Key) > MaxKeyBytes || len(c.Value) > MaxValueBytes {
		return Result{Status: StatusInvalid}
	}
	// A key that does not exist has revision 0.
	if required, ok := c.Require.Revision(); ok {
		if old, _ := m.tree.Get(string(c.Key)); old.revision != required {
			return Result{Status: StatusConflict, Revision: old.revision}
		}
	}
	if c.Op == OpPut {
		return m.put(c)
	}
	return m.remove(c)
}

func (m *Machine) put(c *Command) Result {
	key, value := join(c.Key, c.Value)
	m.revision++
	old, replaced := m.tree.Set(key, item{value: value, revision: m.revision})
	if replaced {
		m.bytes -= uint64(len(old.value))
	} else {
		m.bytes += uint64(len(key))
	}
	m.bytes += uint64(len(value))
	return Result{Status: StatusOK, Revision: m.revision}
}

func (m *Machine) remove(c *Command) Result {
	old, existed := m.tree.Delete(string(c.Key))
	if !existed {
		return Result{Status: StatusNotFound}
	}
	m.revision++
	m.bytes -= uint64(len(c.Key) + len(old.value))
	return Result{Status: StatusOK, Revision: m.revision}
}
