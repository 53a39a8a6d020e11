package keyspaces

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/expiry"
)

const (
	// maxRenewals is the largest number of keep-alives in one call to the leader, and
	// maxRenewalBytes is the largest size of one keep-alive.
	maxRenewals     = 256
	maxRenewalBytes = 2 << 10
	// renewTimeout bounds one call to the leader, and the time for which a keep-alive waits to be
	// sent. It is short, so that a call to a silent leader does not delay the keep-alives that come
	// after its successor's election.
	renewTimeout = 500 * time.Millisecond
	// If a call had minBusyBatch keep-alives and the next would have fewer, the sender first waits
	// for busyPause. More are probably on their way, and each call costs a round of heartbeats.
	minBusyBatch = 3
	busyPause    = 200 * time.Microsecond
)

// renewRequest carries keep-alives to a keyspace's leader. A keep-alive is a client's request to
// renew a lease, and is encoded as a command of mvccwire.OpLeaseRenew.
type renewRequest struct {
	Group    flotilla.GroupID
	Commands [][]byte
}

// renewReply has the response to each command. An empty one says that the command must go through
// the log.
type renewReply struct{ Answers [][]byte }

// renewals carries keep-alives to their keyspaces' leaders, which renew the leases in memory
// (expiry.Queue.Extend). That saves a write to the log for each keep-alive. It is allowed only for
// short leases, because a new leader gives those their full time anyway, and so need not know of
// the renewal.
//
// Each keyspace has at most one call to its leader in progress. The keep-alives that arrive
// meanwhile wait, and share the next call. The goroutine that makes these calls is the keyspace's
// "sender". So a busy keyspace needs few calls, and its leader seldom has to confirm its
// leadership. Nor can it use up the calls that other keyspaces need.
//
// Whatever goes wrong, the response is empty, which means "use the log": the caller then proposes
// the keep-alive as an ordinary command. That is always right. The log orders the keep-alive
// against an expiry, and gives the proper error.
type renewals struct {
	mu sync.Mutex
	// waiting has the queued keep-alives of each keyspace. A keyspace has an entry, perhaps an
	// empty one, exactly while its sender (sendRenewals) runs or is about to run.
	waiting map[flotilla.GroupID][]renewal
	batcher renewalBatcher
}

// renewal is one keep-alive that waits for its response.
type renewal struct {
	command []byte
	answer  chan []byte // has space for the one response, so that the sender never blocks
	since   time.Time
}

// renewInMemory has the leader carry out the keep-alive in command, and returns the response. It
// returns nil if the command must go through the log instead.
func (l *leases) renewInMemory(ctx context.Context, g *flotilla.Group, command []byte) []byte {
	var ttl int64
	guard.Locked(&l.mu, func() {
		ttl = l.queue.TTL(g.ID(), leaseOf(command))
	})
	// Use the log for a long lease, and for a command that is too large for a call. Also use it
	// while this node knows no Raft term of the group. The response to the client needs a term, and
	// a node without a replica learns one from the result of a proposal.
	if !expiry.InMemory(ttl) || len(command) > maxRenewalBytes || g.Term() == 0 {
		return nil
	}

	// Copy the command, because the caller may return before it is sent.
	r := renewal{command: slices.Clone(command), answer: make(chan []byte, 1), since: time.Now()}
	delay, hasSender := l.renewals.add(g.ID(), r)
	if !hasSender {
		l.startSender(g, delay)
	}

	select {
	case answer := <-r.answer:
		return answer
	case <-ctx.Done():
		return nil
	}
}

// startSender starts the sender of g after delay. A delay lets the calls of many keyspaces go out
// together (renewalBatcher).
func (l *leases) startSender(g *flotilla.Group, delay time.Duration) {
	sendGuarded := func() {
		// guard.Do turns a panic into an error.
		err := l.node.guard.Do(g.ID(), "renewing leases", func() error {
			l.sendRenewals(g)
			return nil
		})
		if err != nil {
			l.renewals.abandon(g.ID())
		}
	}
	if delay == 0 {
		go sendGuarded()
	} else {
		time.AfterFunc(delay, sendGuarded)
	}
}

// leaseOf returns the id of the lease that a keep-alive renews. The command is one byte for the
// operation, followed by etcd's request. Decode stores that request's numeric fields in an array,
// indexed by field number.
func leaseOf(command []byte) int64 {
	var fields [etcdfield.LeaseKeepAliveRequestID + 1]int64
	// the state machine refuses a malformed command later
	_ = mvccwire.Decode(command[1:], fields[:], nil)
	return fields[etcdfield.LeaseKeepAliveRequestID]
}

// add queues a keep-alive. It returns how long to wait before sending it, and whether g already has
// a sender.
func (r *renewals) add(g flotilla.GroupID, one renewal) (delay time.Duration, hasSender bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delay = r.batcher.delay(g, one.since)
	others, hasSender := r.waiting[g]
	r.waiting[g] = append(others, one)
	return delay, hasSender
}

// take removes and returns the next batch of keep-alives of g. If there are none, the caller stops
// being the sender.
//
// Keep-alives that have waited longer than renewTimeout are told to use the log. Such a backlog
// arises with a distant leader, since one round trip carries at most maxRenewals. The log has no
// such limit.
func (r *renewals) take(g flotilla.GroupID) []renewal {
	r.mu.Lock()
	defer r.mu.Unlock()
	waiting := r.waiting[g]
	for ; len(waiting) > 0 && time.Since(waiting[0].since) > renewTimeout; waiting = waiting[1:] {
		waiting[0].answer <- nil
	}
	n := min(len(waiting), maxRenewals)
	r.waiting[g] = waiting[n:]
	if n == 0 {
		delete(r.waiting, g)
	}
	return waiting[:n]
}

// queued returns how many keep-alives of g wait to be sent.
func (r *renewals) queued(g flotilla.GroupID) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.waiting[g])
}

// dropWaiting tells all waiting keep-alives of g to use the log.
func (r *renewals) dropWaiting(g flotilla.GroupID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, w := range r.waiting[g] {
		w.answer <- nil
	}
	r.waiting[g] = nil
}

// abandon is like dropWaiting, but is called when the sender has panicked. It also records that g
// has no sender, so that the next keep-alive starts a new one.
func (r *renewals) abandon(g flotilla.GroupID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, w := range r.waiting[g] {
		w.answer <- nil
	}
	delete(r.waiting, g)
}

// sendRenewals is the sender of g. It sends the queued keep-alives to the leader, batch by batch,
// until none is left.
func (l *leases) sendRenewals(g *flotilla.Group) {
	for batch := l.renewals.take(g.ID()); len(batch) > 0; batch = l.renewals.take(g.ID()) {
		commands := make([][]byte, len(batch))
		for i, r := range batch {
			commands[i] = r.command
		}

		var answers [][]byte
		err := l.node.guard.Do(g.ID(), "renewing leases", func() (err error) {
			answers, err = l.askLeader(g, commands)
			return err
		})
		if err != nil || len(answers) != len(batch) {
			answers = make([][]byte, len(batch))
			// Send the keep-alives that are still queued to the log too. Otherwise a long queue
			// would wait for one failed call after the other.
			l.renewals.dropWaiting(g.ID())
		}
		for i, r := range batch {
			r.answer <- answers[i]
		}
		if len(batch) >= minBusyBatch && l.renewals.queued(g.ID()) < minBusyBatch {
			_ = syncutil.Sleep(l.node.ctx, busyPause) // a node that stops fails the next call
		}
	}
}

// askLeader has the leader of g carry out the keep-alives, and returns a response for each. The
// leader may be this node.
func (l *leases) askLeader(g *flotilla.Group, commands [][]byte) ([][]byte, error) {
	ctx, cancel := context.WithTimeout(l.node.ctx, renewTimeout)
	defer cancel()
	host := l.node.host
	if replica, _ := host.Replica(g.ID()); replica.Leader == host.NodeID() {
		return l.extend(ctx, g.ID(), commands)
	}

	reply, err := callLeader(ctx, host, g, renewService, renewRequest{g.ID(), commands})
	return reply.Answers, err
}

// serveRenew handles another node's renewRequest.
func (l *leases) serveRenew(ctx context.Context, _ flotilla.NodeID, q renewRequest) (renewReply, error) {
	notRenewal := func(command []byte) bool {
		return len(command) == 0 || mvccwire.Op(command[0]) != mvccwire.OpLeaseRenew
	}
	if len(q.Commands) == 0 || len(q.Commands) > maxRenewals || slices.ContainsFunc(q.Commands, notRenewal) {
		return renewReply{}, &flotilla.Error{
			Code:   flotilla.CodeBadRequest,
			Detail: "the requests are not keep-alives, or there are too many",
		}
	}
	answers, err := l.extend(ctx, q.Group, q.Commands)
	return renewReply{answers}, err
}

// extend carries out keep-alives at the leader, and returns a response for each. An empty response
// says that the keep-alive must go through the log.
//
// extend first asks the state machine, with OpMayRenew, whether each lease exists and its caller
// may renew it. The answer to that query also serves as the response to the keep-alive. Only the
// first query is a linearizable read. It confirms the leadership for the whole batch, and brings
// the machine up to date. extend then moves the deadlines of the leases in l.queue.
func (l *leases) extend(ctx context.Context, g flotilla.GroupID, commands [][]byte) (answers [][]byte, err error) {
	leader, term := l.updateLeader(g)
	if leader != l.node.host.NodeID() {
		return nil, &flotilla.Error{Code: flotilla.CodeNotLeader, Group: g, Leader: leader}
	}

	answers = make([][]byte, len(commands))
	stored := l.node.store.Lookup(g)
	// noTerm means that this node leads, but is not in charge of expiring the leases.
	if term == noTerm || stored == nil {
		return answers, nil
	}

	// A tenant can make the check of rights as costly as it likes. So the queries count in the
	// tenant's share of the CPUs (metered), and end when the caller gives up.
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	metered := machine{Machine: stored, tenant: l.node.Tenant(g)}
	for i, command := range commands {
		query := mvccwire.Request(mvccwire.OpMayRenew, command[1:])
		if i == 0 {
			answers[i], err = l.node.host.Group(g).Query(ctx, query)
		} else {
			err = ctx.Err()
			if err == nil {
				answers[i], err = metered.QueryContext(ctx, query)
			}
		}
		if err != nil {
			return nil, err
		}
	}

	// If the term has changed during the checks, they prove nothing, and all go through the log.
	if _, still := l.updateLeader(g); still != term {
		return make([][]byte, len(commands)), nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()

	for i, command := range commands {
		ttl, refusal := readRenewal(answers[i])
		l.changeLocked(g, func() {
			// Extend renews the lease in memory. If it cannot, the keep-alive must use the log.
			//
			// The log is also needed if the keyspace is retired or sealed. An operator may have
			// allowed such a keyspace to be used again, and only the node that proposes a command
			// can mark it accordingly.
			isReplaced := refusal == mvccwire.ErrRetired || refusal == mvccwire.ErrSealed
			if isReplaced || (ttl > 0 && !l.queue.Extend(g, leaseOf(command), term, l.now())) {
				answers[i] = nil
			}
		})
	}
	return answers, nil
}

// readRenewal returns the TTL in the response to a keep-alive. The TTL is 0 if the lease is gone,
// and if there is an error.
func readRenewal(reply []byte) (ttl int64, _ error) {
	var fields [etcdfield.LeaseKeepAliveResponseTTL + 1]int64
	answer, err := mvccwire.ReadAnswer(reply)
	if err == nil {
		err = mvccwire.Decode(answer.Message, fields[:], nil)
	}
	return fields[etcdfield.LeaseKeepAliveResponseTTL], err
}
