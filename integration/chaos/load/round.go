package load

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/tests/v3/robustness/identity"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

// maxOpenRounds bounds how many rounds are being played, read back, judged or deleted at one time.
// That bounds the memory of their histories.
const maxOpenRounds = 4

// round checks that a keyspace behaves as etcd would. Clients send requests to it for a while
// (play), and record all that they see. etcd's model, the executable specification from etcd's own
// robustness tests, then checks that history. The model starts from an empty store, so each round
// needs a new keyspace.
//
// Besides the clients, one watch of all keys records every event of the keyspace in the event log,
// seen.Log.
//
// Rounds are a part of the Load l, which has two contexts. l.running ends when the clients are to
// stop, and l.ctx ends later, when even the final reads are given up. l.pace sleeps, also through
// the run's quiet periods, and reports whether its context is still live. l.board collects what the
// judges find.
type round struct {
	*keyspace
	began time.Time // the zero of the history's times
	// clientIDs gives out the ids by which etcd's model tells the clients apart.
	clientIDs identity.Provider
	// revisions checks that the keyspace's revision never falls.
	revisions      *judge.Monotonic
	loggedRevision atomic.Int64 // the revision up to which seen.Log is complete
	// clientsPerRole is the number of writers, and also of readers and of watchers. Each client is
	// connected to one node. rate is the requests per second of all writers and readers together.
	clientsPerRole int
	rate           float64
	// movesBetweenSites is true if the keyspace moves between two clusters, of which one follows
	// the other as a standby. Compactions are then left out of the history. A standby learns of a
	// compaction only at its next poll. Until then it answers reads of compacted revisions, which
	// etcd's model would reject if it knew of the compaction. The content of those answers is still
	// checked.
	movesBetweenSites bool

	mu sync.Mutex
	// seen is all that the clients have observed. Its Log has every event of the keyspace, from one
	// watch of all keys.
	seen judge.Round
}

// startRounds begins to play rounds in the background.
func (l *Load) startRounds(context.Context) error {
	if l.cfg.Etcd {
		l.tasks.Go(func() {
			// Etcd has only one keyspace, so there is one round, which lasts until the clients are
			// to stop.
			l.newRound(l.newKeyspace(rig.Default, l.cfg.Nodes)).run(func() { <-l.running.Done() }, func() {})
		})
	} else {
		l.tasks.Go(l.keepPlayingRounds)
	}
	return nil
}

// keepPlayingRounds plays one round after the other. A round begins as soon as the clients of the
// previous round have stopped, while that round is still being judged.
func (l *Load) keepPlayingRounds() {
	slots := make(chan struct{}, maxOpenRounds)
	for i := 1; l.pace(l.running, retryDelay); i++ {
		select {
		case slots <- struct{}{}:
		case <-l.running.Done():
			return
		}

		name := l.uniqueName(fmt.Sprintf("round-%d", i))
		// played is closed when the round's clients have stopped, or could not start.
		played := make(chan struct{})
		l.tasks.Go(func() {
			defer func() { <-slots }()
			if l.createKeyspace(name) {
				l.newRound(l.newKeyspace(name, l.cfg.Nodes)).run(l.awaitRound, func() {
					close(played)
				})
			} else {
				close(played)
			}
			// After a violation, keep the keyspace as evidence.
			if len(l.Violations()) == 0 {
				l.deleteKeyspace(name)
			}
		})
		<-played
	}
}

// createKeyspace tries to create the keyspace until it exists or the clients are to stop, and
// reports whether it exists.
func (l *Load) createKeyspace(name string) bool {
	for pause := time.Duration(0); l.pace(l.running, pause); pause = retryDelay {
		_, err := l.request(
			Sample{Workload: Rounds, Group: "group 0", Write: true},
			adminTimeout,
			func(ctx context.Context) error {
				_, err := l.native.CreateKeyspace(ctx, name)
				if errors.Is(err, client.ErrPrecondition) { // An earlier try may have created it.
					list, _ := l.native.Keyspaces(ctx)
					if slices.ContainsFunc(list, func(k protocol.KeyspaceStatus) bool { return k.Name == name }) {
						return nil
					}
				}
				return err
			},
		)
		if err == nil {
			return true
		}
	}
	return false
}

// newRound returns a round in an empty keyspace, with a writer, a reader and a watcher at each
// node.
func (l *Load) newRound(k *keyspace) *round {
	return &round{
		keyspace:       k,
		began:          time.Now(),
		clientIDs:      identity.NewIDProvider(),
		clientsPerRole: len(k.nodes()),
		rate:           l.rateOf(Rounds),
		revisions:      l.board.NewMonotonic(judge.Fresh, "the revision of "+k.name),
		seen:           judge.Round{Keyspace: k.name},
	}
}

// run plays and judges the round. The clients run until the function await returns. played is
// called as soon as they have stopped, or could not start, and before the judging begins.
func (r *round) run(await, played func()) {
	l := r.load
	defer r.conns.close()
	// An empty keyspace has revision 1.
	r.loggedRevision.Store(1)
	// The model needs a first read that shows the store empty.
	if _, err := r.readAll(l.running); err != nil {
		played()
		return
	}

	// One watch collects the event log, and outlasts the clients.
	logging, stopLogging := context.WithCancel(l.ctx)
	var logger sync.WaitGroup
	logger.Go(func() { r.keepLog(logging) })
	r.play(await)
	played()
	final, err := r.readFinalState()
	stopLogging()
	logger.Wait()
	if err != nil {
		l.board.Reject(judge.Linearizable, "undecided: read keyspace %s back: %v", r.name, err)
		return
	}

	// A write that its client gave up on may have been applied after the final read. Drop such
	// events, so that the event log ends at the final state.
	r.seen.Log = slices.DeleteFunc(r.seen.Log, func(e *mvccpb.Event) bool {
		return e.Kv.ModRevision > final.Header.Revision
	})
	r.seen.Final = final
	l.board.Round(r.seen)
}

// readFinalState reads all keys, and waits until the event log has caught up with that read.
func (r *round) readFinalState() (*pb.RangeResponse, error) {
	final, err := r.readAll(r.load.ctx)
	if err != nil {
		return nil, err
	}
	for r.loggedRevision.Load() < final.Header.Revision {
		if !testbed.Sleep(r.load.ctx, 20*time.Millisecond) {
			return nil, fmt.Errorf("the watch of all keys stays at revision %d of %d",
				r.loggedRevision.Load(), final.Header.Revision)
		}
	}
	return final, nil
}

// play runs the writers, readers and watchers, and one compactor, until await returns.
func (r *round) play(await func()) {
	l := r.load
	ctx, cancel := context.WithCancel(l.running)
	defer cancel()
	// There are 2*r.clientsPerRole writers and readers. Each pauses between its requests for so
	// long that together they reach r.rate.
	nodes, pause := r.nodes(), pauseFor(2*r.clientsPerRole, r.rate)
	var clients sync.WaitGroup
	for number := range r.clientsPerRole {
		n := nodes[number%len(nodes)]
		clients.Go(func() { r.newActor("writer", number, n).repeat(ctx, pause, (*actor).write) })
		clients.Go(func() { r.newActor("reader", number, n).repeat(ctx, pause, (*actor).read) })
		clients.Go(func() {
			r.newActor("watcher", number, n).repeat(ctx, retryDelay, func(a *actor) {
				a.listAndWatch(ctx)
			})
		})
	}

	clients.Go(func() {
		r.newActor("compactor", 0, nodes[0]).repeat(ctx, roundLength/5, (*actor).compact)
	})
	await()
	cancel()
	clients.Wait()
}

// readAll asks one node after the other for all keys, until one answers or ctx ends.
func (r *round) readAll(ctx context.Context) (*pb.RangeResponse, error) {
	a := r.newActor("reader of all", 0, r.nodes()[0])
	defer a.submitHistory()
	err := ctx.Err()
	for pause := time.Duration(0); r.load.pace(ctx, pause); pause = retryDelay {
		a.node = nodeAfter(r.nodes(), a.node)
		var all *pb.RangeResponse
		all, err = a.list(roundPrefix, currentRevision, noLimit)
		if err == nil {
			return all, nil
		}
	}
	return nil, errors.Join(err, ctx.Err())
}
