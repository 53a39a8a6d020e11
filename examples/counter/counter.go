// Package counter is the state machine of the examples: a set of named counters.
//
// A command is a counter's name, and adds one to it. A query is a name too. Both are answered with
// the counter's value in decimal.
package counter

import (
	"encoding/json"
	"io"
	"maps"
	"strconv"

	"flotilla"
)

// Machine is one replica's counters. flotilla calls one method at a time, so it needs no lock.
type Machine struct{ counts map[string]int64 }

var _ flotilla.Snapshotter = (*Machine)(nil)

// New returns an empty machine. It fits flotilla.Config.NewMachine.
func New(flotilla.GroupID) flotilla.StateMachine { return &Machine{counts: map[string]int64{}} }

// Apply runs on every replica with the same commands in the same order, so it must depend on
// nothing else.
func (m *Machine) Apply(batch []flotilla.Command) ([][]byte, error) {
	results := make([][]byte, len(batch))
	for i, command := range batch {
		name := key(command.Data)
		m.counts[name]++
		results[i] = strconv.AppendInt(nil, m.counts[name], 10)
	}
	return results, nil
}

// Query reads a counter.
func (m *Machine) Query(name []byte) ([]byte, error) {
	return strconv.AppendInt(nil, m.counts[key(name)], 10), nil
}

// key makes any bytes fit for JSON, which would otherwise change a name that is not UTF-8 on its
// way through a snapshot.
func key(name []byte) string { return strconv.Quote(string(name)) }

// Freeze copies the state. flotilla writes the copy to a snapshot while Apply goes on, and then
// drops the log before it.
func (m *Machine) Freeze() (flotilla.Frozen, error) { return frozen(maps.Clone(m.counts)), nil }

type frozen map[string]int64

func (f frozen) WriteTo(w io.Writer) (int64, error) {
	state, err := json.Marshal(f) // sorts the names, so equal states give equal bytes
	if err != nil {
		return 0, err
	}
	n, err := w.Write(state)
	return int64(n), err
}

func (frozen) Close() error { return nil }

// Restore replaces the state by a snapshot: at a start, and on a node that is too far behind. If it
// fails, nothing has changed.
func (m *Machine) Restore(_ flotilla.Index, snapshot io.Reader) error {
	state, err := io.ReadAll(snapshot)
	if err != nil {
		return err
	}
	counts := map[string]int64{}
	if err := json.Unmarshal(state, &counts); err != nil {
		return err
	}
	m.counts = counts
	return nil
}
