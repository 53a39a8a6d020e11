package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

const (
	hungRounds = 3
	// hungClients is the number of clients of each way. Each writes, and holds two leases.
	hungClients = 30
	// With the printed keep-alive, the manual promises that a lease of longLeaseSeconds survives.
	shortLeaseSeconds, longLeaseSeconds = 15, 30
	// hungLength is how long the puts go on while the node is frozen.
	hungLength = 30 * time.Second
	// The clients work for hungMargin, and then for a random part of hungRenewalPeriod. So the
	// fault does not always come at the same time after a renewal.
	hungMargin, hungRenewalPeriod = 2 * time.Second, longLeaseSeconds * time.Second / 3
)

// hungRound freezes a follower once, and adds what the clients have lost to losses. The clients and
// HAProxy are new, because those of the last round have left that round's frozen node.
func (c *cluster) hungRound(ctx context.Context, losses *hungLosses) (err error) {
	defer c.disconnect()
	if err := c.Wait(ctx); err != nil {
		return err
	}
	proxy, stopProxy, err := c.startHAProxy(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopProxy()) }()

	var clients [len(hungWays)][]*clientv3.Client
	for i, way := range hungWays {
		clients[i], err = c.connectBy(ctx, way, proxy)
		if err != nil {
			return err
		}
	}
	c.root = clients[0][0]
	leader, err := c.leader(ctx)
	if err != nil {
		return err
	}
	follower := c.Members[(leader+1)%c.Nodes]

	load, endLoad := context.WithCancel(ctx)
	defer endLoad()
	var shortLost, longLost [len(hungWays)]*atomic.Int64
	for i := range hungWays {
		shortLost[i], err = holdLeases(load, clients[i], shortLeaseSeconds)
		if err != nil {
			return err
		}
		longLost[i], err = holdLeases(load, clients[i], longLeaseSeconds)
		if err != nil {
			return err
		}
	}
	var stopPuts [len(hungWays)]func() []timedPut
	for i := range hungWays {
		stopPuts[i] = startPuts(load, clients[i])
	}

	testbed.Sleep(ctx, hungMargin+rand.N(hungRenewalPeriod))
	err = errors.Join(c.stillLeads(ctx, leader), follower.Signal(syscall.SIGSTOP))
	frozenAt := time.Now()
	testbed.Sleep(ctx, hungLength)

	// The node stays frozen until the last put has ended, or its return would save that put.
	var counting sync.WaitGroup
	for i := range hungWays {
		counting.Go(func() { losses[i].addPuts(stopPuts[i](), frozenAt) })
	}
	counting.Wait()
	for i := range hungWays {
		losses[i].shortLeases += shortLost[i].Load()
		losses[i].longLeases += longLost[i].Load()
	}
	return errors.Join(err, follower.Signal(syscall.SIGCONT), ctx.Err())
}

// connectBy returns the clients of one way, once each is connected to all its endpoints. They lack
// the options of package rig, which change how a client reconnects.
func (c *cluster) connectBy(ctx context.Context, way hungWay, proxy string) (clients []*clientv3.Client, _ error) {
	secure, err := rig.ClientTLS(c.AdminCertificate(), "")
	if err != nil {
		return nil, err
	}
	cfg := clientv3.Config{Endpoints: c.Endpoints(), TLS: secure, Logger: zap.NewNop()}
	way.configure(&cfg, proxy)

	for range hungClients {
		client, err := clientv3.New(cfg)
		if err != nil {
			return nil, err
		}
		c.clients = append(c.clients, client)
		clients = append(clients, client)

		answered := map[uint64]bool{}
		err = rig.Eventually(ctx, func(ctx context.Context) error {
			status, err := statusOf(ctx, client)
			if err != nil {
				return err
			}
			answered[status.Header.MemberId] = true
			if len(answered) < len(cfg.Endpoints) {
				return errors.New("a client has not reached all its endpoints")
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return clients, nil
}
