package load

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"flotilla/client"
	"flotilla/integration/chaos/judge"
	"flotilla/internal/testutil/history"
)

// kvKeys is the number of keys in a kvRound.
const kvKeys = 4

// kvRound is one round of the workload KV, which checks that the plain key-value store is
// linearizable. A round has a few fresh keys, and records all calls on them:
//  1. play lets several clients read and write the keys at random, for roundLength.
//  2. verify reads each key a last time, and gives its history to l.board, which collects the
//     verdicts. The next round is played meanwhile.
//
// The loops in this file are driven by l.pace(ctx, d). It sleeps for d, waits while the load is
// paused, and returns false once ctx has ended. The context l.running ends when the clients are to
// stop. l.ctx ends later, when the load is abandoned and even the final reads are given up.
type kvRound struct {
	load  *Load
	began time.Time
	keys  []string

	mu    sync.Mutex
	calls map[string][]history.Op
	known map[string]int64 // a recent revision of each key, for conditional writes
}

// startKV starts a goroutine that plays one round after another, until the clients are to stop.
func (l *Load) startKV(context.Context) error {
	l.tasks.Go(func() {
		slots := make(chan struct{}, maxOpenRounds)
		for i := 1; l.pace(l.running, 0); i++ {
			// Take a slot, which limits how many rounds are being played or verified at one time.
			// This cannot block for ever, because verify gives up, and frees its slot, when the
			// load is abandoned.
			slots <- struct{}{}
			r := &kvRound{
				load:  l,
				began: time.Now(),
				calls: map[string][]history.Op{},
				known: map[string]int64{},
			}
			for k := range kvKeys {
				r.keys = append(r.keys, fmt.Sprintf("%s/%d/%d", l.uniqueName("round"), i, k))
			}
			r.play()
			l.tasks.Go(func() {
				r.verify()
				<-slots
			})
		}
	})
	return nil
}

// play runs the round's clients until the round ends. For each node there is one client that talks
// only to that node. Two more clients may talk to any node, and are represented by the zero Node.
func (r *kvRound) play() {
	l := r.load
	ctx, cancel := context.WithCancel(l.running)
	defer cancel()
	nodes := append([]Node{{}, {}}, l.cfg.Nodes()...)
	pause := pauseFor(len(nodes), l.rateOf(KV))
	var clients sync.WaitGroup
	for i, n := range nodes {
		clients.Go(func() {
			for random := l.random(r.keys[0], i); l.pace(ctx, jitter(random, pause)); {
				// Get is listed twice, so that half of the calls are reads.
				kind := pick(random, []history.Kind{history.Get, history.Get, history.Put, history.PutIfRevision})
				_ = r.call(n, history.Op{Client: i + 1, Kind: kind, Key: pick(random, r.keys)})
			}
		})
	}
	l.awaitRound()
	cancel()
	clients.Wait()
}

// call makes the call that op describes, and adds it to the key's history. It sends the call to
// node n, or to any node if n is zero.
func (r *kvRound) call(n Node, op history.Op) (err error) {
	l, key := r.load, op.Key
	write := op.Kind != history.Get
	if write {
		op.Value = l.uniqueValue()
	}

	r.mu.Lock()
	op.IfRevision = r.known[key]
	r.mu.Unlock()
	op.Begin = time.Since(r.began)
	// refusalTimeout is long enough for an election, so that the client can repeat a write at the
	// new leader.
	sample := Sample{Workload: KV, Group: "kv", Node: n.ID, Write: write}
	op.Outcome, err = l.request(sample, refusalTimeout, func(ctx context.Context) error {
		return r.send(ctx, n, &op)
	})
	op.End = time.Since(r.began)
	if op.Conflict {
		op.Outcome = history.Refused
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	// A failed read says nothing about the key. A failed write may have taken effect, so it is
	// recorded.
	if write || err == nil {
		r.calls[key] = append(r.calls[key], op)
	}
	if op.Outcome == history.OK {
		r.known[key] = op.Revision
	}
	return err
}

// send sends the call that op describes, and stores the answer in op. A conflict, which is a
// conditional write that finds another revision, counts as an answer and not as an error.
func (r *kvRound) send(ctx context.Context, n Node, op *history.Op) (err error) {
	// The client native asks any node. pinned has a client for each single node.
	via := r.load.native
	if n != (Node{}) {
		via, err = r.load.pinned.to(ctx, n)
		if err != nil {
			return err
		}
	}

	var result client.Result
	switch key := op.Key; op.Kind {
	case history.Get:
		item, err := getItem(ctx, via, key)
		op.Found, op.Revision = item.Value, item.Revision
		return err
	case history.PutIfRevision:
		result, err = via.PutIf(ctx, []byte(key), []byte(op.Value), client.Revision(op.IfRevision))
	default:
		result, err = via.Put(ctx, []byte(key), []byte(op.Value))
	}

	if conflict, ok := errors.AsType[*client.Error](err); ok && errors.Is(err, client.ErrPrecondition) {
		op.Conflict, op.Revision = true, int64(conflict.Revision)
		return nil
	}
	op.Revision = int64(result.Revision)
	return err
}

// verify reads each key a last time, has the key's history checked, and deletes the key.
func (r *kvRound) verify() {
	l := r.load
	for _, key := range r.keys {
		if err := r.readLast(key); err != nil {
			l.board.Reject(judge.KVLinearizable, "undecided: read %s back: %v", key, err)
			return
		}
		// Register checks that the calls are a linearizable history of a single value. Such a value
		// is called a register.
		l.board.Register(r.calls[key])
		ctx, cancel := context.WithTimeout(l.ctx, refusalTimeout)
		_, _ = l.native.Delete(ctx, []byte(key)) // A leftover key does no harm.
		cancel()
	}
}

// readLast reads key at any node. It retries until the read succeeds or the load is abandoned.
func (r *kvRound) readLast(key string) error {
	l := r.load
	err := l.ctx.Err()
	for pause := time.Duration(0); l.pace(l.ctx, pause); pause = retryDelay {
		err = r.call(Node{}, history.Op{Kind: history.Get, Key: key})
		if err == nil {
			break
		}
	}
	return err
}
