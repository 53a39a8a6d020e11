//go:build integration

package link

import (
	"flotilla"
	"flotilla/internal/format/linkwire"
)

// TreatSourceAsEtcd has a keyspace that follows another one weigh its backlogs as it would at etcd.
func (m *Manager) TreatSourceAsEtcd(id flotilla.GroupID) error {
	r := m.enter(id)
	defer r.calls.Done()
	return r.configure(r.ctx, func(_ *linkwire.Source, s *leaderState) { s.Flotilla = false })
}

// TookSnapshot reports whether a keyspace's runner has replayed anything out of a snapshot.
func (m *Manager) TookSnapshot(id flotilla.GroupID) bool {
	r := m.enter(id)
	defer r.calls.Done()
	return r.users.copied.Load() != 0
}
