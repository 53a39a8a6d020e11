//go:build integration

package server

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// countingMachine is an embedder's machine. It counts its commands, and answers every query.
type countingMachine struct{ commands *atomic.Int64 }

func (m countingMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	m.commands.Add(int64(len(batch)))
	return nil, nil
}

func (m countingMachine) Query([]byte) ([]byte, error) { return []byte("42"), nil }

func TestForeignMachineGetsNoCommandOfKV(t *testing.T) {
	const foreign, own = 1, 2
	f := newRealCluster(t, 1)
	var commands atomic.Int64
	host, err := flotilla.Open(t.Context(), f.Config(1, flotilla.Config{
		Groups: 2, Logger: slog.New(slog.DiscardHandler),
		Heartbeat: 30 * time.Millisecond, ElectionTimeout: 300 * time.Millisecond,
		NewMachine: func(id flotilla.GroupID) flotilla.StateMachine {
			if id == foreign {
				return countingMachine{&commands}
			}
			return kv.New()
		},
	}))
	orFatal(t, err)
	defer func() { orFatal(t, host.Kill()) }()

	n, get := node{host: host, kv: new(kvGroups)}, kv.AppendGet(nil, []byte("k"))
	until(t, func() string {
		_, err := host.Group(foreign).Query(t.Context(), nil)
		if err == nil {
			_, err = n.Query(t.Context(), own, get, protocol.Linearizable)
		}
		if err != nil {
			return err.Error()
		}
		return ""
	})
	_, proposed := n.Propose(t.Context(), foreign, []byte("a put"))
	_, read := n.Query(t.Context(), foreign, get, protocol.Linearizable)
	if wire.CodeOf(proposed) != wire.CodeBadRequest ||
		wire.CodeOf(read) != wire.CodeBadRequest ||
		commands.Load() != 0 {
		t.Errorf("the machine got %d commands; a write: %v; a read: %v", commands.Load(), proposed, read)
	}
}
