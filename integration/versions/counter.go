// Package versions tests how a program changes the commands of its own state machine. It has a
// counter that can play each version of such a program, and package program runs it as a process.
package versions

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"flotilla"
)

// Mark begins the commands and the snapshots of version 2.
const Mark = "2:"

// Counter is a machine in memory. Version 1 has the command "inc", which adds 1. Version 2 adds
// "dec", and from its first command on, "inc" adds 10. The result of a command is what it has
// added. The answer to a query is the value and the index of that first command.
type Counter struct {
	// Knows is the version that the machine plays.
	Knows uint32

	value    int
	switched flotilla.Index
}

// Apply fails for a command of a later version, as that of a real program would.
func (m *Counter) Apply(batch []flotilla.Command) (results [][]byte, _ error) {
	for _, c := range batch {
		op, marked := strings.CutPrefix(string(c.Data), Mark)
		if marked && m.Knows < 2 {
			return nil, fmt.Errorf("unknown command %q", c.Data)
		}
		if marked && m.switched == 0 {
			m.switched = c.Index
		}

		step := 1
		if op == "dec" {
			step = -1
		} else if m.switched != 0 {
			step = 10
		}
		m.value += step
		results = append(results, fmt.Append(nil, step))
	}
	return results, nil
}

// Query implements flotilla.StateMachine.
func (m *Counter) Query([]byte) ([]byte, error) { return fmt.Append(nil, m.value, m.switched), nil }

// encode uses the old format until the state has switched, which keeps the way back open.
func (m *Counter) encode() string {
	if m.switched == 0 {
		return strconv.Itoa(m.value)
	}
	return fmt.Sprintf("%s%d %d", Mark, m.value, m.switched)
}

func (m *Counter) decode(state string) (err error) {
	next := Counter{Knows: m.Knows}
	if rest, marked := strings.CutPrefix(state, Mark); marked && m.Knows >= 2 {
		_, err = fmt.Sscan(rest, &next.value, &next.switched)
	} else {
		next.value, err = strconv.Atoi(state)
	}
	if err != nil {
		return fmt.Errorf("unknown state %q: %w", state, err)
	}
	*m = next
	return nil
}

type frozen struct{ *strings.Reader }

func (frozen) Close() error { return nil }

// Freeze implements flotilla.Snapshotter.
func (m *Counter) Freeze() (flotilla.Frozen, error) {
	return frozen{strings.NewReader(m.encode())}, nil
}

// Restore implements flotilla.Snapshotter.
func (m *Counter) Restore(_ flotilla.Index, r io.Reader) error {
	state, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return m.decode(string(state))
}
