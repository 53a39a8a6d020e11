package machinetest

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// stepper adds 1 for each "inc". Its next version also knows "dec", from which on "inc" adds 10.
type stepper struct {
	isNext, switched bool
	value            int
	fault            string
}

func (m *stepper) Apply(batch []multiraft.Command) (results [][]byte, _ error) {
	for _, c := range batch {
		switch {
		case string(c.Data) != "inc" && !m.isNext:
			return nil, errors.New("unknown command")
		case string(c.Data) != "inc":
			m.switched = true
			m.value--
		case m.switched || m.fault == "new rule at once":
			m.value += 10
		default:
			m.value++
		}
		results = append(results, fmt.Append(nil, m.value))
	}
	return results, nil
}

func (m *stepper) Query([]byte) ([]byte, error) {
	if m.fault == "new answer at once" {
		return fmt.Append(nil, "value ", m.value), nil
	}
	return fmt.Append(nil, m.value), nil
}

type frozenText struct{ *strings.Reader }

func (frozenText) Close() error { return nil }

func (m *stepper) Freeze() (multiraft.Frozen, error) {
	state := fmt.Sprint(m.value)
	if (m.switched && m.fault != "forgets the switch") || m.fault == "new format at once" {
		state += fmt.Sprint(" ", m.switched)
	}
	return frozenText{strings.NewReader(state)}, nil
}

func (m *stepper) Restore(_ wire.Index, r io.Reader) error {
	state, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	value, switched, isNewFormat := strings.Cut(string(state), " ")
	if isNewFormat && !m.isNext {
		return errors.New("unknown format")
	}
	m.switched = switched == "true"
	_, err = fmt.Sscan(value, &m.value)
	return err
}

func stepperUpgrade(fault string) upgrade {
	onlyInc := func(command []byte) error {
		if string(command) != "inc" {
			return errors.New("not now")
		}
		return nil
	}
	u := upgrade{
		old: Harness{
			New:     func(testing.TB) multiraft.Snapshotter { return &stepper{} },
			Command: func(*rand.Rand) []byte { return []byte("inc") },
			Query:   func(*rand.Rand) []byte { return nil },
		},
		next: Harness{
			New:     func(testing.TB) multiraft.Snapshotter { return &stepper{isNext: true, fault: fault} },
			Command: func(rng *rand.Rand) []byte { return []byte([]string{"inc", "dec"}[rng.IntN(2)]) },
		},
		oldVet:  onlyInc,
		nextVet: onlyInc,
	}
	acceptAll := func([]byte) error { return nil }
	switch fault {
	case "unmarked":
		u.nextVet = acceptAll
	case "lenient old Vet":
		u.oldVet = acceptAll
	}
	return u
}

func TestRightUpgrade(t *testing.T) {
	u := stepperUpgrade("")
	RunUpgrade(t, u.old, u.next, u.oldVet, u.nextVet)
}

func TestFaultyUpgrades(t *testing.T) {
	for fault, c := range map[string]struct {
		check func(upgrade, testing.TB)
		says  string
	}{
		"unmarked":           {upgrade.checkSameLog, "the old machine fails"},
		"new rule at once":   {upgrade.checkSameLog, "the next machine differs"},
		"new answer at once": {upgrade.checkSameLog, "the query"},
		"new format at once": {upgrade.checkSameLog, "cannot read a snapshot"},
		"lenient old Vet":    {upgrade.checkOldVet, "accepts the new command"},
		"forgets the switch": {upgrade.checkSwitchIsStored, "after the first new command"},
	} {
		err := fails(func() { c.check(stepperUpgrade(fault), panicking{t}) })
		if !strings.Contains(fmt.Sprint(err), c.says) {
			t.Errorf("%s: got %v, want %q", fault, err, c.says)
		}
	}
}
