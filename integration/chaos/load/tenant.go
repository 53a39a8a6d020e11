package load

import (
	"context"
	"sync/atomic"
)

// These are the number of clients for each role, and the requests per second, in the round of a
// Tenant (see StartRoundTenant). That round lasts only for a few switches, each of which moves the
// keyspace to the other cluster. It has few clients with many requests each, so that some requests
// arrive during the short pause that a switch causes.
const (
	tenantClientsPerRole = 2
	tenantRate           = 40
)

// Tenant is the set of clients of a keyspace that moves between two clusters, the sites. The caller
// creates the keyspace, switches it from one site to the other, and tells the clients where to go
// (MoveTo). The answers that the clients get are checked as if the keyspace had never moved. A
// Tenant's methods are safe for concurrent use.
type Tenant struct {
	keyspace *keyspace
	// site holds the function that lists the nodes to which the clients now connect.
	site atomic.Pointer[func() []Node]

	// StartSteadyTenant sets only writer. StartRoundTenant sets only end, which stops the round's
	// clients, and judged, which is closed when the round has been checked.
	writer *steady
	end    context.CancelFunc
	judged chan struct{}
}

func (l *Load) newTenant(name string, site func() []Node) *Tenant {
	t := &Tenant{}
	t.site.Store(&site)
	t.keyspace = l.newKeyspace(name, func() []Node { return (*t.site.Load())() })
	return t
}

// StartSteadyTenant starts a steady writer in the named keyspace. That is a client that keeps
// writing until Load.Finish, and reads its keys back to find lost writes and stale reads. site
// lists the nodes to connect to. StartSteadyTenant must not be called at the same time as Finish or
// Close.
func (l *Load) StartSteadyTenant(name string, site func() []Node) *Tenant {
	t := l.newTenant(name, site)
	l.keyspaces = append(l.keyspaces, t.keyspace)
	t.writer = l.newSteady(Moving, name, keyspaceStore{t.keyspace})
	t.writer.nodes = t.keyspace.nodes
	t.writer.start()
	l.tasks.Go(t.keyspace.keepCompacting)
	return t
}

// StartRoundTenant starts a round in an empty keyspace. In a round, several clients record their
// requests and answers until EndRound, and that history is then checked against the model of etcd's
// robustness tests. The model allows no lost writes, and a forced switch may lose some. So all
// switches of the keyspace must be planned ones.
func (l *Load) StartRoundTenant(name string, site func() []Node) *Tenant {
	t := l.newTenant(name, site)
	r := l.newRound(t.keyspace)
	r.clientsPerRole, r.rate, r.movesBetweenSites = tenantClientsPerRole, tenantRate, true
	playing, end := context.WithCancel(l.running)
	t.end, t.judged = end, make(chan struct{})
	l.tasks.Go(func() {
		defer close(t.judged)
		r.run(func() { <-playing.Done() }, end)
	})
	return t
}

// MoveTo sends the clients to the nodes of another cluster. It closes their connections to the old
// nodes, so once it returns, they get no more answers from those. That matters because after a
// switch the old keyspace refuses writes but still serves reads, which are stale as soon as the new
// keyspace has taken a write.
func (t *Tenant) MoveTo(site func() []Node) {
	t.site.Store(&site)
	t.keyspace.conns.prune()
}

// Lose tells the checks that a forced switch has lost some writes. final is the last revision that
// was kept, and next is the revision at which the keyspace goes on. Lose is only for a tenant from
// StartSteadyTenant.
func (t *Tenant) Lose(final, next int64) { t.writer.writeLog.Lose(final, next) }

// EndRound stops the clients of a round. The channel is closed when the round has been read back
// and judged.
func (t *Tenant) EndRound() <-chan struct{} {
	t.end()
	return t.judged
}
