package load

import (
	"context"
	"sync/atomic"
)

// These are the number of clients and the requests per second in a Tenant's round. Such a round
// lasts only for a few switches, in which the keyspace moves to the other cluster. It has few
// clients with many requests each, so that some requests meet the pause of a switch.
const (
	tenantClientsPerRole = 2
	tenantRate           = 40
)

// Tenant is the clients of a keyspace that moves between two clusters. The caller creates the
// keyspace, switches it, and tells the clients where to go. They are judged as if it were one
// keyspace in one place. Its methods are safe for concurrent use.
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

// StartSteadyTenant starts a steady writer that lasts until Finish. It must not be called at the
// same time as Finish or Close.
func (l *Load) StartSteadyTenant(name string, site func() []Node) *Tenant {
	t := l.newTenant(name, site)
	l.keyspaces = append(l.keyspaces, t.keyspace)
	t.writer = l.newSteady(Moving, name, keyspaceStore{t.keyspace})
	t.writer.nodes = t.keyspace.nodes
	t.writer.start()
	l.tasks.Go(t.keyspace.keepCompacting)
	return t
}

// StartRoundTenant starts a round in an empty keyspace. The round lasts until EndRound. Etcd's
// model allows no lost writes, so all switches of the keyspace must be planned ones.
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

// MoveTo sends the clients to the nodes of another cluster. Once it returns, they get no more
// answers from the old ones. That matters because a fenced source still serves reads, which are
// stale as soon as its successor has taken a write.
func (t *Tenant) MoveTo(site func() []Node) {
	t.site.Store(&site)
	t.keyspace.conns.prune()
}

// Lose tells the checks of a tenant from StartSteadyTenant that a forced switch has given up the
// revisions after final. The keyspace goes on at the revision next.
func (t *Tenant) Lose(final, next int64) { t.writer.writeLog.Lose(final, next) }

// EndRound stops the clients of a round. The channel is closed when the round has been read back
// and judged.
func (t *Tenant) EndRound() <-chan struct{} {
	t.end()
	return t.judged
}
