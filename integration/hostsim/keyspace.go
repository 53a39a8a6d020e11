package hostsim

import (
	"fmt"
	"os"
	"time"

	"flotilla/integration/hostsim/check"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/mvcc/expiry"
	"flotilla/mvcc/watch"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// keyspaceGroup is the group that Plan.Keyspace turns into a keyspace.
	keyspaceGroup wire.GroupID = 1
	// One seed in every keyspaceSeeds has a keyspace. The share is small because a keyspace's real
	// files make a run slower. The first pinnedSeeds seeds have none, because tests and planted
	// faults rely on the exact course of their runs.
	keyspaceSeeds, pinnedSeeds = 8, 30
	// expirySlack is how late a lease may expire without faults: time for one proposal that gets no
	// answer, and for the next.
	expirySlack = 2*callTimeout + 2*time.Second
)

// keyspace is a run's model of its keyspace (a group that speaks etcd's API), with the state of its
// clients. Each process's own part is a keyspaceNode.
//
// A run simulates a cluster from one seed, which determines its Plan. It first injects faults. Then
// the cluster heals: the faults stop, and everything must catch up. The keyspace's replicas are the
// product's real machines, on real files. The model (revisions and leases) says what they should
// hold, and s.failIf fails the run if a check returns an error.
//
// h.persisted is what a host's machines leave to its next process after a crash. chance(s.rng,
// s.rate(n)) is true n times in a thousand, and never during healing.
type keyspace struct {
	dir       string // temporary; holds a directory for each process
	revisions check.Revisions
	leases    check.Leases
	// txns maps the command of each transaction that was sent to its form in the model.
	txns map[string]*check.Txn
	// acknowledged is the latest revision that a client has seen. lastLease is the latest lease id
	// that a client has asked for.
	acknowledged, lastLease int64
	watchers                [3]keyWatcher
	elected                 map[wire.Term]time.Duration // when each term's leader was elected
	// steadySince is the time since which there have been no faults and no elections. A lease's TTL
	// is counted from then to decide whether its expiry is overdue. The first call of
	// keyspaceUnhealed after the latest election sets it, and it is 0 until then.
	steadySince time.Duration
}

// keyspaceNode is one process's part of the keyspace. It imitates package server/keyspaces.
type keyspaceNode struct {
	dir    string
	store  *mvcc.Store
	frozen multiraft.Frozen // the state that was last frozen for a snapshot; it keeps its file open
	// queue orders the leases by when they expire.
	queue          *expiry.Queue
	mustLoadLeases bool       // the queue lacks the machine's leases
	hub            *watch.Hub // serves the watches; nil before the first watch
}

// drawKeyspace decides from the seed whether the run has a keyspace. A run with a keyspace also
// sets Plan.Durable.
func (p *Plan) drawKeyspace() {
	if p.Seed > pinnedSeeds && p.Seed%keyspaceSeeds == 0 {
		p.Keyspace, p.Durable = true, true
	}
}

func (s *Sim) isKeyspace(g wire.GroupID) bool { return s.plan.Keyspace && g == keyspaceGroup }

// must panics if err is not nil. It is for errors with the run's temporary files.
func must(err error) {
	if err != nil {
		panic(err)
	}
}

// openKeyspace makes the run's temporary directory, model and watchers, if it has a keyspace.
func (s *Sim) openKeyspace() {
	if !s.plan.Keyspace {
		return
	}
	dir, err := os.MkdirTemp("", "hostsim")
	must(err)
	s.keyspace = &keyspace{
		dir:     dir,
		txns:    map[string]*check.Txn{},
		elected: map[wire.Term]time.Duration{},
	}
	// The keys are k0, k1 and so on. One watcher covers all of them, one a single key, and one
	// a few.
	for i, keys := range [...][2]string{{"k", "l"}, {"k0", "k1"}, {"k1", "k4"}} {
		s.keyspace.watchers[i].Watch = check.Watch{Key: keys[0], End: keys[1], Next: 1}
	}
}

func (s *Sim) closeKeyspace() {
	if s.keyspace == nil {
		return
	}
	// A panic may have left a machine locked, so leave the stores open after one.
	if v, _ := s.err.(*Violation); v == nil || v.Checker != "panic" {
		for _, h := range s.hosts {
			s.abandonStore(h)
		}
	}
	s.failIf("disk", os.RemoveAll(s.keyspace.dir))
}

// openStore opens the keyspace's store of a new process, on a copy of the files that the last
// process left. The originals stay, because the simulator may later put the host back on an earlier
// data directory.
func (s *Sim) openStore(h *host) {
	if s.keyspace == nil {
		return
	}
	dir, err := os.MkdirTemp(s.keyspace.dir, "")
	must(err)
	if left := h.persisted[keyspaceGroup].dir; left != "" {
		must(os.CopyFS(dir, os.DirFS(left)))
	}

	node := &keyspaceNode{dir: dir, queue: expiry.New()}
	node.store, err = mvcc.Open(dir, mvcc.Options{
		NoSync: true,
		// Flush very often, often, or at the default size (0).
		FlushBytes: int64(pick(s.rng, 512, 16<<10, 0)),
		FreeSpace:  func(string) (int64, error) { return 1 << 40, nil },
		Damaged:    func(_ wire.GroupID, err error) { s.failIf("machines", err) },
	})
	must(err)
	// When a snapshot replaces the state, or the replica ends, the queue's leases are out of date.
	replaced := func(g wire.GroupID) {
		node.queue.Forget(g)
		node.mustLoadLeases = true
	}
	node.store.Observe(mvcc.Observer{
		Leased:     func(g wire.GroupID, l mvcc.Lease) { node.queue.Renew(g, l, s.now) },
		LeaseEnded: node.queue.End,
		Replaced:   replaced,
		Ended:      replaced,
	})
	h.keyspace = node
}

// abandonStore closes h's store as a crash does, losing whatever was not flushed.
func (s *Sim) abandonStore(h *host) {
	if h.keyspace == nil {
		return
	}
	if f := h.keyspace.frozen; f != nil {
		must(f.Close())
	}
	h.keyspace.store.Abandon()
	h.persisted[keyspaceGroup] = persistedState{dir: h.keyspace.dir}
	if m := h.machines[keyspaceGroup]; m != nil {
		h.persisted[keyspaceGroup].at = m.at
	}
	h.keyspace = nil
}

// newKeyspaceMachine opens h's replica of the keyspace, in the state that its files hold.
func (h *host) newKeyspaceMachine() *machine {
	made, err := h.keyspace.store.Machine(keyspaceGroup)
	must(err)
	state := made.(*mvcc.Machine)
	m := &machine{h: h, group: keyspaceGroup, state: state, at: state.Applied()}
	// Tell the checkers how many commands the state in the files includes.
	m.count = h.s.checks.machines.CountTo(keyspaceGroup, m.at)
	// The last process had applied more than it had flushed, and the crash has lost that.
	if m.at < h.persisted[keyspaceGroup].at {
		h.s.stats.Unflushed++
	}
	return m
}

// replica returns the keyspace's machine on h, or nil.
func (h *host) replica() *mvcc.Machine {
	if h.keyspace == nil {
		return nil
	}
	return h.keyspace.store.Lookup(keyspaceGroup)
}

// tickKeyspace does the keyspace's periodic work at each tick of h.
func (s *Sim) tickKeyspace(h *host) {
	if h.keyspace == nil {
		return
	}
	h.keyspace.store.Tick()
	// A forked host was lost in a disaster, and the others have recovered the group without it. Its
	// history is not the model's.
	if !h.forked(keyspaceGroup) {
		s.expireLeases(h)
		s.serveWatches(h)
	}
}

// leadsKeyspace returns the term in which h believes that it leads the keyspace, or 0.
func (h *host) leadsKeyspace() wire.Term {
	if st := h.status(keyspaceGroup); st.Leader == h.id && st.Err == nil {
		return st.Term
	}
	return 0
}

// expireLeases proposes the expiry of the leases that are due according to h's expiry.Queue. The
// queue yields them as one batch, and only while h leads the keyspace. It yields no further batch
// until Done reports that all proposals were answered. Sometimes expireLeases also sends a
// keep-alive for a lease, to race with its expiry.
func (s *Sim) expireLeases(h *host) {
	node := h.keyspace
	s.loadLeases(h)
	node.queue.Lead(keyspaceGroup, h.leadsKeyspace(), s.now)
	batch, _ := node.queue.Due(s.now)
	unanswered := len(batch.Leases) // expiries without an answer
	// appliedIn is the term in which the expiries were applied, which Done needs. It becomes 0 if
	// any of them fails, or is applied in another term.
	appliedIn := batch.Term
	for _, lease := range batch.Leases {
		s.maybeRaceWithExpiry(h, lease.ID)
		s.submit(h, "keyspace's command", keyspaceGroup, batch.Command(lease), func(r multiraft.Result, err error) {
			if err != nil || r.Term != batch.Term {
				appliedIn = 0
			}
			unanswered--
			if unanswered == 0 {
				node.queue.Done(batch, appliedIn, s.now)
			}
		})
	}
}

// loadLeases puts the leases of h's machine into h's queue, if the queue lacks them.
func (s *Sim) loadLeases(h *host) {
	node, m := h.keyspace, h.replica()
	if !node.mustLoadLeases || m == nil {
		return
	}
	leases, err := m.Leases()
	s.failIf("machines", err)
	for _, lease := range leases {
		node.queue.Adopt(keyspaceGroup, lease, s.now)
	}
	node.mustLoadLeases = false
}

// maybeRaceWithExpiry sometimes sends a keep-alive for a lease whose expiry h is about to propose.
func (s *Sim) maybeRaceWithExpiry(h *host, lease int64) {
	switch {
	case chance(s.rng, s.rate(50)):
		// This keep-alive goes through the log.
		renew := request(mvccwire.OpLeaseRenew, etcdfield.LeaseKeepAliveRequestID, lease)
		s.submit(h, "keyspace's command", keyspaceGroup, renew, func(multiraft.Result, error) {})
	case chance(s.rng, s.rate(100)):
		// The leader handles this keep-alive in memory, where it comes too late.
		s.extendLease(h, mvccwire.AppendInt(nil, etcdfield.LeaseKeepAliveRequestID, lease), func(error) {})
	}
}

// keyspaceUnhealed says what the keyspace has yet to do before the cluster counts as healed, or
// returns "" if nothing is left. All leases must expire, and all events must be delivered. Once
// they are, it checks that every replica holds the keys of the model.
func (s *Sim) keyspaceUnhealed() string {
	k := s.keyspace
	if k == nil {
		return ""
	}
	if k.steadySince == 0 {
		k.steadySince = s.now
	}
	if s.failIf("leases", k.leases.CheckNotOverdue(k.steadySince, expirySlack, s.now)) || k.leases.Count() > 0 {
		return fmt.Sprintf("%d leases live", k.leases.Count())
	}

	// w.Next is the next revision that a watcher expects, and Now is the model's latest revision.
	for _, w := range k.watchers {
		if w.Next <= k.revisions.Now() {
			return fmt.Sprintf("a watch waits for revision %d of %d", w.Next, k.revisions.Now())
		}
	}

	for _, n := range s.memberships[keyspaceGroup].Members() {
		reply, err := s.hosts[n-1].replica().Query(rangeQuery(0))
		s.failIf("machines", err)
		s.checkRange(reply, k.revisions.Now(), 0)
	}
	return ""
}
