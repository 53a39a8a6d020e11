// Package upgrade is version 2 of a program that counts visits. Version 1 knew only the command
// "visit", and this one adds "reset". docs/embedding.md explains how a cluster gets there.
package upgrade

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"flotilla"
)

// Config returns the part of a node's configuration that concerns the machine.
func Config() flotilla.Config {
	return flotilla.Config{
		NewMachine:     func(flotilla.GroupID) flotilla.StateMachine { return &Machine{} },
		MachineVersion: 2, // the highest that this program knows
		Vet: func(command []byte) error {
			switch string(command) {
			case "visit":
				return nil
			case "reset":
				return flotilla.NeedsVersion(2)
			}
			return errors.New("unknown command")
		},
	}
}

// Reset sets the count to 0, once all nodes can do that.
func Reset(ctx context.Context, node *flotilla.Host) error {
	if node.MachineVersion() < 2 {
		return errors.New("not until the upgrade is finalized")
	}
	_, err := node.Group(1).ProposeWait(ctx, []byte("reset"))
	return err
}

// Machine is one replica's state. Its snapshot is the same in JSON.
type Machine struct {
	Visits int
	// Resets is new in version 2. It is left out while it is 0, so until the first reset the
	// snapshots are those of version 1, and a node can go back.
	Resets int `json:",omitzero"`
}

// Apply never asks for the cluster's version, which nodes see rise at different moments.
func (m *Machine) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, command := range batch {
		if string(command.Data) == "reset" {
			m.Visits = 0
			m.Resets++
		} else {
			m.Visits++
		}
	}
	return nil, nil
}

// Query returns the number of visits.
func (m *Machine) Query([]byte) ([]byte, error) { return fmt.Append(nil, m.Visits), nil }

// Freeze returns a copy of the state.
func (m *Machine) Freeze() (flotilla.Frozen, error) {
	state, err := json.Marshal(m)
	return frozen{bytes.NewReader(state)}, err
}

type frozen struct{ *bytes.Reader }

func (frozen) Close() error { return nil }

// Restore replaces the state by a snapshot of either version.
func (m *Machine) Restore(_ flotilla.Index, snapshot io.Reader) error {
	state, err := io.ReadAll(snapshot)
	if err != nil {
		return err
	}
	var restored Machine
	if err := json.Unmarshal(state, &restored); err != nil {
		return err
	}
	*m = restored
	return nil
}
