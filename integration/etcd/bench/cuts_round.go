package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
)

const (
	cutRounds  = 3
	cutTenants = 30
	// cutLength is how long the paths are broken. The share of failed puts leaves out cutGrace at
	// the start, in which a system may elect new leaders.
	cutLength, cutGrace = 20 * time.Second, 4 * time.Second
	// cutMargin is how long the clients work before and after the cut.
	cutMargin = 2 * time.Second
	// cutLeaseSeconds is the TTL of the holders' leases.
	cutLeaseSeconds = 5
	// cutCalm is how long no leader must have moved before a round begins.
	cutCalm = 3 * time.Second
)

// cutRound is what the clients have seen of one cut.
type cutRound struct {
	// Puts counts those that began after cutGrace, and whose limit lay within the cut. The end of
	// the cut saves the later ones, which is no merit of the system.
	Puts, Failed int
	// Slowest is the longest of all puts, from before the cut until after it.
	Slowest                  time.Duration
	LeadersMoved, LeasesLost int
}

func (r cutRound) failedPercent() float64 { return 100 * float64(r.Failed) / float64(max(1, r.Puts)) }

func (r cutRound) String() string {
	return fmt.Sprintf("%d of %d puts failed, the slowest took %.2f s, %d leaders moved, %d leases were lost",
		r.Failed, r.Puts, r.Slowest.Seconds(), r.LeadersMoved, r.LeasesLost)
}

// summarizePuts returns the figures of the puts around a cut that began at cutAt.
func summarizePuts(puts []timedPut, cutAt time.Time) (r cutRound) {
	for _, put := range puts {
		r.Slowest = max(r.Slowest, put.end.Sub(put.begin))
		if at := put.begin.Sub(cutAt); at < cutGrace || at+steadyPutLimit > cutLength {
			continue
		}
		r.Puts++
		if put.failed {
			r.Failed++
		}
	}
	return r
}

// cutTrial is a cluster with the clients of the scenario "cuts". In etcd, the tenants share the one
// key space.
type cutTrial struct {
	*cluster
	network *network.Network
	row     cutRow
	// Each tenant has a writer with all endpoints, and a holder of a lease with a single one.
	writers, holders []*clientv3.Client
	// atNode has a client of the keyspace rig.Default at each node.
	atNode []*clientv3.Client
}

func newCutTrial(ctx context.Context, c *cluster, n *network.Network, row cutRow) (_ *cutTrial, err error) {
	t := &cutTrial{cluster: c, network: n, row: row}
	if !c.IsEtcd() {
		if _, err := c.createTenants(ctx, cutTenants); err != nil {
			return nil, err
		}
	}
	t.atNode, err = c.connect(slices.Repeat([]string{rig.Default}, c.Nodes)...)
	if err != nil {
		return nil, err
	}

	for i := range cutTenants {
		writer, err := c.Connect("", "", tenantName(i), c.Endpoints()...)
		if err != nil {
			return nil, err
		}
		c.clients = append(c.clients, writer)
		t.writers = append(t.writers, writer)

		// Neighbours share a node. In turns, each holder might be at its keyspace's leader.
		node := i * c.Nodes / cutTenants
		holder, err := c.connectTo(c.Members[node:node+1], tenantName(i))
		if err != nil {
			return nil, err
		}
		t.holders = append(t.holders, holder...)
	}
	return t, nil
}

// round breaks the paths once, under the clients.
func (t *cutTrial) round(ctx context.Context) (cutRound, error) {
	before, err := t.awaitCalm(ctx)
	if err != nil {
		return cutRound{}, err
	}
	nodes, err := t.leaderFirst(ctx)
	if err != nil {
		return cutRound{}, err
	}

	holding, release := context.WithCancel(ctx)
	defer release()
	lost, err := holdLeases(holding, t.holders, cutLeaseSeconds)
	if err != nil {
		return cutRound{}, err
	}
	stopPuts := startPuts(ctx, t.writers)
	cutAt, err := t.cut(ctx, t.row.links(nodes))
	round := summarizePuts(stopPuts(), cutAt)
	round.LeasesLost = int(lost.Load())
	if err != nil {
		return round, err
	}

	after, err := t.terms(ctx)
	if err != nil {
		return round, err
	}
	for i := range after {
		if after[i] != before[i] {
			round.LeadersMoved++
		}
	}
	return round, nil
}

// cut breaks the links for cutLength, with cutMargin before and after. It returns when they broke.
func (t *cutTrial) cut(ctx context.Context, links []network.Link) (time.Time, error) {
	testbed.Sleep(ctx, cutMargin)
	dropped := t.network.Counts().Dropped
	heal, err := t.network.Inject(t.row.fault, links)
	cutAt := time.Now()
	if err != nil {
		return cutAt, err
	}

	testbed.Sleep(ctx, cutLength)
	err = heal()
	testbed.Sleep(ctx, cutMargin)
	if t.network.Counts().Dropped == dropped {
		err = errors.Join(err, errors.New("the fault met no packet"))
	}
	return cutAt, errors.Join(err, ctx.Err())
}

// terms returns the term of each group. A leader that has moved and come back shows in it too.
func (t *cutTrial) terms(ctx context.Context) ([]uint64, error) {
	terms := make([]uint64, cutTenants)
	if t.IsEtcd() {
		terms = terms[:1]
	}
	return terms, inParallel(len(terms), 10, func(i int) error {
		return rig.Eventually(ctx, func(ctx context.Context) error {
			// After a linearizable read, the node knows the present term.
			if _, err := t.holders[i].Get(ctx, key(i)); err != nil {
				return err
			}
			status, err := statusOf(ctx, t.holders[i])
			terms[i] = status.GetRaftTerm()
			return err
		})
	})
}

// awaitCalm waits until all nodes serve and the leaders have stopped moving, as they do after the
// start or after a cut. It returns the terms.
func (t *cutTrial) awaitCalm(ctx context.Context) (terms []uint64, err error) {
	if err := t.Wait(ctx); err != nil {
		return nil, err
	}
	err = rig.Eventually(ctx, func(ctx context.Context) error {
		before, err := t.terms(ctx)
		if err != nil {
			return err
		}
		testbed.Sleep(ctx, cutCalm)
		terms, err = t.terms(ctx)
		if err == nil && !slices.Equal(before, terms) {
			err = errors.New("leaders move on a sound network")
		}
		return err
	})
	return terms, err
}

// leaderFirst returns the ids of the nodes, beginning with the leader of the keyspace rig.Default.
func (t *cutTrial) leaderFirst(ctx context.Context) (ids []int, _ error) {
	ids = testbed.Map(t.Members, func(m *rig.Member) int { return m.ID })
	err := rig.Eventually(ctx, func(ctx context.Context) error {
		for i, client := range t.atNode {
			status, err := statusOf(ctx, client)
			if err == nil && status.Leader == status.Header.MemberId {
				ids[0], ids[i] = ids[i], ids[0]
				return nil
			}
		}
		return errors.New("no node says that it leads")
	})
	return ids, err
}
