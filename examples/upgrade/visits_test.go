package upgrade_test

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/examples/upgrade"
	"flotilla/integration/clustertest"
	"flotilla/raft/multiraft"
	"flotilla/raft/multiraft/machinetest"
)

// oldMachine is the machine of version 1, which a program keeps for this test.
type oldMachine struct{ visits int }

const oldFormat = `{"Visits":%d}`

func (m *oldMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, command := range batch {
		if err := oldVet(command.Data); err != nil {
			return nil, err
		}
		m.visits++
	}
	return nil, nil
}

func (m *oldMachine) Query([]byte) ([]byte, error) { return fmt.Append(nil, m.visits), nil }

type frozen struct{ *strings.Reader }

func (frozen) Close() error { return nil }

func (m *oldMachine) Freeze() (flotilla.Frozen, error) {
	return frozen{strings.NewReader(fmt.Sprintf(oldFormat, m.visits))}, nil
}

func (m *oldMachine) Restore(_ flotilla.Index, snapshot io.Reader) error {
	state, err := io.ReadAll(snapshot)
	if err == nil {
		_, err = fmt.Sscanf(string(state), oldFormat, &m.visits)
	}
	return err
}

func oldVet(command []byte) error {
	if string(command) != "visit" {
		return errors.New("unknown command")
	}
	return nil
}

func TestBothVersionsAgreeUntilTheFirstReset(t *testing.T) {
	old := machinetest.Harness{
		New:     func(testing.TB) multiraft.Snapshotter { return &oldMachine{} },
		Command: func(*rand.Rand) []byte { return []byte("visit") },
		Query:   func(*rand.Rand) []byte { return nil },
	}
	next := machinetest.Harness{
		New:     func(testing.TB) multiraft.Snapshotter { return &upgrade.Machine{} },
		Command: func(rng *rand.Rand) []byte { return []byte([]string{"visit", "reset"}[rng.IntN(2)]) },
	}
	machinetest.RunUpgrade(t, old, next, oldVet, upgrade.Config().Vet)
}

func TestRollingUpgradeToVersion2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		program := flotilla.Config{
			NewMachine:     func(flotilla.GroupID) flotilla.StateMachine { return &oldMachine{} },
			MachineVersion: 1,
			Vet:            oldVet,
		}
		c := clustertest.StartEach(t, 3, func(flotilla.NodeID) flotilla.Config { return program })

		program = upgrade.Config()
		for _, id := range c.Running() {
			c.Restart(id)
			c.WaitReady(id)
			if _, err := c.Node(id).Group(1).ProposeWait(ctx, []byte("visit")); err != nil {
				t.Fatal(err)
			}
			_, err := c.Node(id).Group(1).ProposeWait(ctx, []byte("reset"))
			if flotilla.CodeOf(err) != flotilla.CodeConflict || upgrade.Reset(ctx, c.Node(id)) == nil {
				t.Fatalf("a reset before the upgrade is finalized: %v", err)
			}
		}

		c.Leader(0)
		if err := c.Node(3).Admin().FinalizeUpgrade(ctx); err != nil {
			t.Fatal(err)
		}
		if err := upgrade.Reset(ctx, c.Node(2)); err != nil {
			t.Fatal(err)
		}
		if visits, err := c.Node(1).Group(1).Query(ctx, nil); err != nil || string(visits) != "0" {
			t.Fatalf("got %q, %v after the reset", visits, err)
		}
	})
}
