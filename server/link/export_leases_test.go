package link

import (
	"time"

	"flotilla"
)

// DelayLeases keeps the polls of a keyspace's leases waiting for d.
func (m *Manager) DelayLeases(id flotilla.GroupID, d time.Duration) error {
	r := m.enter(id)
	defer r.calls.Done()
	if err := r.leases.gate.Acquire(r.ctx, 1); err != nil {
		return err
	}
	defer r.leases.gate.Release(1)
	time.Sleep(d)
	return nil
}
