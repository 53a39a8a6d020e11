package keyspaces

import (
	"errors"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/mvcc"
	"flotilla/raft/multiraft"
)

// rateSeconds is the number of whole seconds over which writes are averaged.
const rateSeconds = 10

// Figures returns the status of every keyspace of the cluster as far as this node knows it, sorted
// by name: its size, number of keys, rate of writes, and so on. It is meant to be assigned to
// server.Config.Keyspaces. It wakes no group and opens no file.
func (n *Node) Figures() []protocol.KeyspaceStatus {
	if !n.hasHost.Load() { // the server may answer clients before Start has set the host
		return nil
	}
	return n.FiguresOf(n.host.View().Keyspaces())
}

// FiguresOf is Figures for the given keyspaces, in their order. It is exported for flotilla's own
// packages.
func (n *Node) FiguresOf(keyspaces []catalog.Keyspace) []protocol.KeyspaceStatus {
	if !n.hasHost.Load() {
		return nil
	}
	groups := make([]flotilla.GroupID, len(keyspaces))
	for i, named := range keyspaces {
		groups[i] = named.Group
	}
	n.AwaitCommitBounds(n.ctx, groups...)

	list := make([]protocol.KeyspaceStatus, len(keyspaces))
	// refused has the keyspaces that may not grow, because their nodes lack disk space.
	refused, _ := n.refusedGrowth()
	for i, named := range keyspaces {
		list[i].Name, list[i].Group = named.Name, named.Group
		if _, found := refused[named.Group]; found {
			list[i].State = protocol.GroupDisksFull
		}
		n.addFigures(&list[i])
	}
	return list
}

// addFigures fills in what this node knows of one keyspace. The size and the other figures about
// its contents are known only if the node has a replica. addFigures sets status.Measured if it has
// filled those in.
func (n *Node) addFigures(status *protocol.KeyspaceStatus) {
	defer n.guard.Recover(status.Group, "the status", nil)
	status.Watches = int64(n.Watches(status.Group))
	// The meter counts the resources that the tenant uses.
	if meter := n.tenants.meter(status.Group); meter != nil {
		status.Usage = meter.Usage()
	}

	machine := n.store.Lookup(status.Group)
	if machine == nil {
		return
	}

	// A replica that has lost its state, or not received it yet, has an empty machine, whose
	// figures would mislead.
	if replica, _ := n.host.Replica(status.Group); errors.Is(replica.Err, multiraft.ErrNoState) {
		return
	}

	summary := machine.Summary()
	status.Measured = true
	status.SizeBytes = summary.Size
	status.QuotaBytes = summary.Quota
	status.Keys = summary.Keys
	status.Revision = summary.Revision
	status.Leases = summary.Leases
	status.WritesPerSecond = n.writeRates.rate(status.Group)
	status.Backup = n.backupOf(status.Group)
	// A keyspace raises etcd's alarm NOSPACE when it reaches its quota, but a tenant can also raise
	// it by hand. So set status.Alarm only if the keyspace is really so near its quota that the
	// largest command would not fit.
	if summary.NoSpace && summary.Quota-summary.Size < MaxCommand {
		status.Alarm = protocol.AlarmNoSpace
	}

	switch {
	case n.host.View().IsSuspended(status.Group):
		// Report neither of the states below, because the operator has taken the keyspace out of
		// use. For example, when clients are moved back to this cluster after a failover, its
		// outdated keyspace is suspended and still fenced, and needs no attention.
	case machine.Fenced():
		// Another keyspace has taken over from this one, which therefore refuses writes.
		status.State = protocol.GroupFenced
	case machine.Corrupt(), summary.NoSpace && status.Alarm == "":
		// The keyspace has the alarm CORRUPT, or the alarm NOSPACE although it is not near
		// its quota.
		status.State = protocol.GroupAlarmed
	}
}

// SetBackupFigures sets the function that tells Figures how far a keyspace's backup has come. It is
// called only for keyspaces with a local replica. f returns nil if there is no backup, or if
// another node reports on it. f must not block, and must not change a result after returning it.
func (n *Node) SetBackupFigures(f func(flotilla.GroupID) *protocol.KeyspaceBackup) {
	n.backupFigures.Store(&f)
}

func (n *Node) backupOf(g flotilla.GroupID) *protocol.KeyspaceBackup {
	if f := n.backupFigures.Load(); f != nil && *f != nil {
		return (*f)(g)
	}
	return nil
}

// writeRates measures the rate of writes at each local replica. Each write raises the keyspace's
// revision by one, so the rate is the number of revisions in the last rateSeconds whole seconds,
// divided by rateSeconds. No timer is needed, because each use first clears the counts that have
// grown too old.
type writeRates struct {
	createdAt time.Time
	mu        sync.Mutex
	byGroup   map[flotilla.GroupID]*revisionCounter
}

// revisionCounter counts the new revisions of one replica in each of the last seconds.
type revisionCounter struct {
	// revision is the last revision that was counted. second is the newest second in counts, as the
	// seconds since writeRates.createdAt.
	revision, second int64
	// counts is a ring with a slot for each of the last rateSeconds whole seconds, and one for the
	// second in progress.
	counts [rateSeconds + 1]uint32
}

func newWriteRates() *writeRates {
	return &writeRates{createdAt: time.Now(), byGroup: map[flotilla.GroupID]*revisionCounter{}}
}

// observe makes store report its machines' revisions to ms. A replica's counter begins anew when
// its machine is created or its state is replaced, so that the revisions that a snapshot or an
// import brings do not count as writes.
func (ms *writeRates) observe(store *mvcc.Store) {
	store.Observe(mvcc.Observer{Advanced: ms.advance, Ended: ms.end, Replaced: func(g flotilla.GroupID) {
		if machine := store.Lookup(g); machine != nil {
			ms.begin(g, machine.Summary().Revision)
		}
	}})
}

func (ms *writeRates) begin(g flotilla.GroupID, revision int64) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	ms.byGroup[g] = &revisionCounter{revision: revision}
}

func (ms *writeRates) end(g flotilla.GroupID) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	delete(ms.byGroup, g)
}

// advance counts the revisions of g up to revision as written in the current second.
func (ms *writeRates) advance(g flotilla.GroupID, revision int64) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if m := ms.byGroup[g]; m != nil && revision > m.revision {
		thisSecond := m.rotate(time.Since(ms.createdAt))
		*thisSecond += uint32(revision - m.revision)
		m.revision = revision
	}
}

// rate returns the revisions per second of g, without the second in progress.
func (ms *writeRates) rate(g flotilla.GroupID) float64 {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	m := ms.byGroup[g]
	if m == nil {
		return 0
	}
	thisSecond := m.rotate(time.Since(ms.createdAt))
	sum := -int64(*thisSecond) // cancels its slot in the loop below
	for _, n := range m.counts {
		sum += int64(n)
	}
	return float64(sum) / rateSeconds
}

// rotate advances the ring to the present, and returns the slot of the second in progress. It
// zeroes the slots of the seconds that have begun since the last call. elapsed is the time since
// writeRates.createdAt.
func (m *revisionCounter) rotate(elapsed time.Duration) *uint32 {
	now := int64(elapsed / time.Second)
	size := int64(len(m.counts))
	for s := max(m.second, now-size) + 1; s <= now; s++ {
		m.counts[s%size] = 0
	}
	m.second = now
	return &m.counts[now%size]
}
