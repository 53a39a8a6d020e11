//go:build integration

package link

import (
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla"
)

// ReplayEvents replays events as if the keyspace's source had sent them.
func (m *Manager) ReplayEvents(id flotilla.GroupID, events []*mvccpb.Event) error {
	r := m.enter(id)
	defer r.calls.Done()
	replayer := newReplayer(r)
	if err := replayer.add(r.ctx, events); err != nil {
		return err
	}
	return replayer.flush(r.ctx)
}
