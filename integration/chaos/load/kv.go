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

// kvKeys is the number of keys in a round of kv.
const kvKeys = 4

// kvRound is one round of the workload KV: a few fresh keys, and the history of all calls on them.
// Clients use the keys for roundLength, and then each key's history is checked for linearizability.
type kvRound struct {
	load  *Load
	began time.Time
	keys  []string

	mu    sync.Mutex
	calls map[string][]history.Op
	known map[string]int64 // a recent revision of each key
}

func (l *Load) startKV(context.Context) error {
	l.tasks.Go(func() {
		slots := make(chan struct{}, openRounds)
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
// only to that node. Two more find the leader automatically, and the zero Node stands for each of
// those two.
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
				kind := pick(random, []history.Kind{history.Get, history.Get, history.Put, history.PutIfRevision})
				_ = r.call(n, history.Op{Client: i + 1, Kind: kind, Key: pick(random, r.keys)})
			}
		})
	}
	l.awaitRound()
	cancel()
	clients.Wait()
}

// call makes and records the call that op describes, at n or, if n is zero, at any node.
func (r *kvRound) call(n Node, op history.Op) (err error) {
	l, key := r.load, op.Key
	write := op.Kind != history.Get
	if write {
		op.Value = l.value()
	}

	r.mu.Lock()
	op.IfRevision = r.known[key]
	r.mu.Unlock()
	op.Begin = time.Since(r.began)
	// The timeout is long enough for an election, so that the client can repeat a write at the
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

// send sends the call that op describes, and fills in its answer. A conflict is an answer, not
// an error.
func (r *kvRound) send(ctx context.Context, n Node, op *history.Op) (err error) {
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

// verify reads each key a last time, judges its calls and deletes it.
func (r *kvRound) verify() {
	l := r.load
	for _, key := range r.keys {
		err := l.ctx.Err()
		// Retry the read until it succeeds or the load is abandoned.
		for pause := time.Duration(0); l.pace(l.ctx, pause); pause = retryDelay {
			err = r.call(Node{}, history.Op{Kind: history.Get, Key: key})
			if err == nil {
				break
			}
		}
		if err != nil {
			l.board.Reject(judge.KVLinearizable, "undecided: read %s back: %v", key, err)
			return
		}
		// Judge whether the calls are a linearizable history of a register, that is, of one value.
		l.board.Register(r.calls[key])
		ctx, cancel := context.WithTimeout(l.ctx, refusalTimeout)
		_, _ = l.native.Delete(ctx, []byte(key)) // A leftover key does no harm.
		cancel()
	}
}
