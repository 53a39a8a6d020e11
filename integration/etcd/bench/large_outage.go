package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"

	"golang.org/x/sync/errgroup"
)

// This file kills a node during the scenario "large", and times its return.

const (
	servesName   = "seconds until it serves"
	caughtUpName = "seconds until it has caught up"

	// returnPoll is how often the returning node is asked, and returnTimeout for how long.
	returnPoll    = 100 * time.Millisecond
	returnTimeout = 10 * rig.Timeout
)

// downTime is how long the killed node stays down.
func downTime() time.Duration { return *largeStep / 2 }

// outage kills the leader and starts it again. The clients avoid it until it has caught up, as they
// would behind a proxy. Otherwise they would all end up waiting for it, and it would have no load
// to catch up with.
func (k *largeKeyspace) outage(ctx context.Context) (sample, error) {
	victim, err := k.leader(ctx)
	if err != nil {
		return nil, err
	}
	if err := k.kill(k.Members[victim]); err != nil {
		return nil, err
	}
	k.sendTo(slices.Delete(k.Endpoints(), victim, victim+1))
	defer k.sendTo(k.Endpoints())
	if err := sleepFor(downTime())(ctx); err != nil {
		return nil, err
	}

	began := time.Now()
	k.mu.Lock()
	err = k.Members[victim].Start()
	k.mu.Unlock()
	if err != nil {
		return nil, err
	}

	var serves, caughtUp time.Duration
	var both errgroup.Group
	timeUntil := func(took *time.Duration, check func(context.Context, int) error) {
		both.Go(func() error {
			err := poll.Every(returnPoll).For(returnTimeout).Retry(ctx, func(ctx context.Context) error { return check(ctx, victim) })
			*took = time.Since(began)
			return err
		})
	}
	timeUntil(&serves, k.checkReads)
	timeUntil(&caughtUp, k.checkKeepsUp)
	err = both.Wait()
	return sample{servesName: serves.Seconds(), caughtUpName: caughtUp.Seconds()}, err
}

func (k *largeKeyspace) kill(m *rig.Member) (err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.killed, err = usageOf([]*rig.Member{m})
	return errors.Join(err, m.Kill())
}

func (k *largeKeyspace) sendTo(endpoints []string) {
	for _, client := range append(pool{k.root}, k.pool...) {
		client.SetEndpoints(endpoints...)
	}
}

// checkReads returns nil if the node answers a linearizable read.
func (k *largeKeyspace) checkReads(ctx context.Context, node int) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_, err := k.direct[node].Get(ctx, loadPrefix)
	return err
}

// checkKeepsUp returns nil if the node has applied what another one had applied returnPoll earlier.
// A read would not show that, because a node may pass it on.
func (k *largeKeyspace) checkKeepsUp(ctx context.Context, node int) error {
	want, err := statusOf(ctx, k.direct.of(node+1))
	if err != nil {
		return err
	}
	testbed.Sleep(ctx, returnPoll)
	got, err := statusOf(ctx, k.direct[node])
	if err == nil && got.RaftAppliedIndex < want.RaftAppliedIndex {
		return fmt.Errorf("the restarted node has applied %d entries of %d", got.RaftAppliedIndex, want.RaftAppliedIndex)
	}
	return err
}
