package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/internal/testbed"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

// tryTimeout bounds one try of a command or a request that is repeated.
const tryTimeout = time.Minute

// scenario is one run. One goroutine runs it, and the lists do not change once others read them.
type scenario struct {
	options
	cluster *cluster.Cluster
	bucket  string
	stats   stats

	gone, survivors []*cluster.Node
	up              atomic.Pointer[[]*cluster.Node]
	// withQuorum are the tenants that have a majority among the survivors, and withoutQuorum are
	// the others.
	tenants, withQuorum, withoutQuorum []*tenant

	background sync.WaitGroup
}

// runPhases returns an error if the run cannot go on. Other failures go to the stats.
func (s *scenario) runPhases(ctx context.Context) error {
	for _, part := range []func(context.Context) error{
		s.bootstrap, s.startClients, s.startMonitors, s.outage, s.recoverAll, s.restartDeadNodes,
	} {
		if err := part(ctx); err != nil {
			return err
		}
	}
	s.audit(ctx, s.tenants)
	return ctx.Err()
}

// retry repeats try until it succeeds, for as long as --wait allows.
func (s *scenario) retry(ctx context.Context, what string, try func(context.Context) error) error {
	for end := time.Now().Add(s.wait); ; {
		bounded, cancel := context.WithTimeout(ctx, tryTimeout)
		err := try(bounded)
		cancel()
		if err == nil {
			return nil
		}
		if time.Now().After(end) || errors.Is(err, cluster.ErrStaleExport) || !testbed.Sleep(ctx, pollInterval) {
			return fmt.Errorf("%s: %w", what, err)
		}
	}
}

// retryForEach stops at the first of the tenants for which retry fails.
func (s *scenario) retryForEach(
	ctx context.Context,
	tenants []*tenant,
	what string,
	try func(context.Context, *tenant) error,
) error {
	for _, t := range tenants {
		err := s.retry(ctx, what+" "+t.name, func(ctx context.Context) error { return try(ctx, t) })
		if err != nil {
			return err
		}
	}
	return nil
}

func tenantName(i int) string { return fmt.Sprint("tenant-", i) }

// bootstrap starts the cluster with its keyspaces and its backup, and chooses the nodes that will
// die. The leader of group 0 is among them.
func (s *scenario) bootstrap(ctx context.Context) error {
	all := s.cluster.Members()
	if err := cluster.Start(all...); err != nil {
		return err
	}

	for _, n := range all {
		if err := s.retry(ctx, "found the cluster", n.RollingRestartSafe); err != nil {
			return err
		}
	}

	err := s.retry(ctx, "create the keyspaces", func(ctx context.Context) error {
		groups, err := all[0].Groups(ctx)
		var missing []string
		for i := range s.keyspaces {
			if _, made := groups[tenantName(i)]; !made {
				missing = append(missing, tenantName(i))
			}
		}
		if err != nil || len(missing) == 0 {
			return err
		}
		return s.cluster.Command(ctx, all, append([]string{"keyspace", "create"}, missing...)...)
	})
	if err != nil {
		return err
	}

	return s.retry(ctx, "start the backup", func(ctx context.Context) error {
		groups, err := all[0].Groups(ctx)
		g := groups[cluster.Catalog]
		voters := cluster.Among(all, g.Voters)
		leader := slices.Index(slices.Sorted(slices.Values(g.Voters)), g.Leader)
		if err != nil || g.Moving || len(voters) != 5 || leader < 0 {
			return errors.Join(err, fmt.Errorf("group 0 has the voters %v and the leader %d", g.Voters, g.Leader))
		}
		s.gone = []*cluster.Node{voters[leader], voters[(leader+2)%5], voters[(leader+4)%5]}
		s.survivors = s.cluster.Without(s.gone...)
		return s.cluster.Command(ctx, all, "backup", "configure", "--to", s.bucket)
	})
}

// startClients gives each keyspace a client at two survivors, whether those have its replicas
// or not.
func (s *scenario) startClients(ctx context.Context) (err error) {
	for i := range s.keyspaces {
		t := &tenant{name: tenantName(i), stats: &s.stats, events: map[int64]string{}}
		at := []*cluster.Node{s.survivors[i%len(s.survivors)], s.survivors[(i+1)%len(s.survivors)]}
		t.client, err = s.cluster.Connect(at, t.name, "", "")
		if err != nil {
			return err
		}
		s.tenants = append(s.tenants, t)
		err = s.retry(ctx, "take a lease in "+t.name, func(ctx context.Context) (err error) {
			t.lease, err = t.putLeased(ctx, renewedKey, renewedSeconds)
			return err
		})
		if err != nil {
			return err
		}
		s.background.Go(func() { t.watch(ctx) })
		s.background.Go(func() { t.work(ctx, s.pace) })
	}
	return nil
}

// startMonitors measures a whole cluster for a while, for comparison.
func (s *scenario) startMonitors(ctx context.Context) error {
	if err := errors.Join(s.verifyBackup(ctx), s.learnGroups(ctx)); err != nil {
		return err
	}
	reader, err := backup.Open(ctx, backup.Source{Location: bucket.Location{URL: s.bucket}})
	if err != nil {
		return err
	}
	s.expectUp(s.cluster.Members())
	s.stats.begin("all nodes run", someMayFail)
	s.background.Go(func() { s.followTenants(ctx, reader) })
	for _, n := range s.survivors {
		s.background.Go(func() { s.followReadiness(ctx, n) })
	}
	s.settle(ctx)
	return s.learnGroups(ctx)
}

// settle lets the clients work for so long that a backup which has stopped would miss its bound.
func (s *scenario) settle(ctx context.Context) { testbed.Sleep(ctx, s.pace+s.lag+2*pollInterval) }

// learnGroups waits until no keyspace moves, and records which will keep their majority.
func (s *scenario) learnGroups(ctx context.Context) error {
	return s.retry(ctx, "wait for the replicas", func(ctx context.Context) error {
		groups, err := s.survivors[0].Groups(ctx)
		if err != nil {
			return err
		}

		s.withQuorum, s.withoutQuorum = nil, nil
		for _, t := range s.tenants {
			t.group = groups[t.name]
			switch {
			case t.group.Moving || len(t.group.Voters) != s.cluster.Replication:
				return fmt.Errorf("%s has the voters %v, and wants %v", t.name, t.group.Voters, t.group.WantedVoters)
			case cluster.HaveMajority(s.survivors, t.group):
				s.withQuorum = append(s.withQuorum, t)
			default:
				s.withoutQuorum = append(s.withoutQuorum, t)
			}
		}
		return nil
	})
}

// outage is the time without group 0. Nothing restarts in its first two fifths, nor in its last
// two. At the full length, each of those is more than the five minutes after which a node that is
// alone stops serving.
func (s *scenario) outage(ctx context.Context) error {
	if len(s.withQuorum) == 0 {
		return errors.New("no keyspace would keep its majority; raise --keyspaces")
	}
	s.stats.begin(fmt.Sprint("kill -9 of nodes ", cluster.IDs(s.gone)), someMayFail)
	s.expectUp(s.survivors)
	cluster.Kill(s.gone...)
	began := time.Now()
	logf("%d of %d keyspaces keep their majority", len(s.withQuorum), len(s.tenants))
	s.settle(ctx)
	s.stats.begin("without group 0", someMayFail)
	testbed.Sleep(ctx, max(s.pace, time.Until(began.Add(s.length*2/5))))
	s.export(ctx, s.withQuorum[:min(len(s.withQuorum), 10)])
	for _, n := range s.survivors {
		s.stats.begin(fmt.Sprint("SIGTERM and start of node ", n.ID), someMayFail)
		s.expectUp(s.cluster.Without(append([]*cluster.Node{n}, s.gone...)...))
		bounded, cancel := context.WithTimeout(ctx, s.wait)
		err := n.Stop(bounded)
		cancel()
		if err != nil {
			return err
		}
		if err := s.startSurvivors(ctx); err != nil {
			return err
		}
	}

	s.stats.begin("kill -9 and start of all", someMayFail)
	s.expectUp(nil)
	cluster.Kill(s.survivors...)
	if err := s.startSurvivors(ctx); err != nil {
		return err
	}

	s.stats.begin("still without group 0", someMayFail)
	s.stats.fail(s.retryForEach(ctx, s.withQuorum, "abandon a lease in", func(ctx context.Context, t *tenant) error {
		_, err := t.putLeased(ctx, orphanKey, orphanSeconds)
		return err
	}))
	s.export(ctx, s.withQuorum)
	testbed.Sleep(ctx, time.Until(began.Add(s.length)))
	s.audit(ctx, s.withQuorum)
	if s.cluster.Command(ctx, s.survivors, "keyspace", "create", "too-early") == nil {
		return errors.New("a keyspace was created, so group 0 has not lost its majority")
	}
	logf("group 0 has been without a majority for %v", time.Since(began).Round(time.Second))
	return ctx.Err()
}

// startSurvivors starts those that are down, and waits until every keyspace with a majority has
// taken a write.
func (s *scenario) startSurvivors(ctx context.Context) error {
	if err := cluster.Start(s.survivors...); err != nil {
		return err
	}
	for _, n := range s.survivors {
		err := s.retry(ctx, "start a survivor", func(ctx context.Context) error {
			if err := n.Ready(ctx); !errors.Is(err, testbed.ErrRefused) {
				return err
			}
			return nil
		})
		if err != nil {
			return err
		}
	}

	s.expectUp(s.survivors)
	started := time.Now()
	s.settle(ctx)
	return s.awaitWrites(ctx, s.withQuorum, started)
}

// awaitWrites waits until each of the tenants has taken a write since a time.
func (s *scenario) awaitWrites(ctx context.Context, tenants []*tenant, since time.Time) error {
	return s.retryForEach(ctx, tenants, "write to", func(_ context.Context, t *tenant) error {
		if t.last().at.Before(since) {
			return fmt.Errorf("nothing is acknowledged since %s", since.Format(time.TimeOnly))
		}
		return nil
	})
}

// export demands that the export of each tenant has its latest write.
func (s *scenario) export(ctx context.Context, tenants []*tenant) {
	began, tries := time.Now(), 0
	err := s.retryForEach(ctx, tenants, "export", func(ctx context.Context, t *tenant) error {
		tries++
		return s.cluster.Export(ctx, s.survivors, t.name, t.last().key)
	})
	s.stats.fail(err)
	if err == nil {
		logf("%d keyspaces were exported in %d tries and %.1f s", len(tenants), tries, time.Since(began).Seconds())
	}
}

// verifyBackup rebuilds all keyspaces from the bucket alone.
func (s *scenario) verifyBackup(ctx context.Context) error {
	return s.retry(ctx, "verify the backup", func(context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, s.wait) // one try may take longer than tryTimeout
		defer cancel()
		_, err := s.cluster.Run(ctx, "backup", "verify", "--latest", "--from", s.bucket)
		return err
	})
}

// audit reads back the tenants and the backup.
func (s *scenario) audit(ctx context.Context, tenants []*tenant) {
	err := s.retryForEach(ctx, tenants, "read back", func(ctx context.Context, t *tenant) error {
		return t.readBack(ctx, t.last().revision)
	})
	err = errors.Join(err, s.verifyBackup(ctx))
	s.stats.fail(err)
	if err == nil {
		logf("%d keyspaces have every write, event and lease, and the backup is intact", len(tenants))
	}
}

// recoverAll gives the one command, and waits until all keyspaces serve and the cluster has
// replaced their dead voters.
func (s *scenario) recoverAll(ctx context.Context) error {
	for _, t := range s.withoutQuorum {
		t.expectRecovery()
	}
	s.stats.begin("cluster recover", noneMayFail)
	began := time.Now()
	ids := strings.ReplaceAll(strings.Trim(fmt.Sprint(cluster.IDs(s.gone)), "[]"), " ", ",")
	bounded, cancel := context.WithTimeout(ctx, s.wait)
	defer cancel()

	if err := s.cluster.Command(bounded, s.survivors, "cluster", "recover", "--gone", ids, "--yes"); err != nil {
		return err
	}
	logf("the command took %.1f s", time.Since(began).Seconds())
	if err := s.awaitWrites(ctx, s.withoutQuorum, began); err != nil {
		return err
	}

	logf("%d keyspaces without a majority had taken a write after %.1f s",
		len(s.withoutQuorum), time.Since(began).Seconds())
	if err := s.useNewKeyspace(ctx, "after-recovery"); err != nil {
		return err
	}

	logf("a new keyspace took a write after %.1f s", time.Since(began).Seconds())
	err := s.retry(ctx, "replace the dead voters", func(ctx context.Context) error {
		groups, err := s.survivors[0].Groups(ctx)
		for _, t := range s.tenants {
			t.group = groups[t.name]
			if err == nil &&
				(t.group.Moving || len(cluster.Among(s.survivors, t.group.Voters)) != s.cluster.Replication) {
				err = fmt.Errorf("%s has the voters %v, and wants %v", t.name, t.group.Voters, t.group.WantedVoters)
			}
		}
		return err
	})
	s.stats.fail(err)
	if err == nil {
		logf("%d keyspaces had all their voters again after %.1f s", len(s.tenants), time.Since(began).Seconds())
		s.expectUp(s.survivors)
	}
	s.settle(ctx)
	return ctx.Err()
}

func (s *scenario) useNewKeyspace(ctx context.Context, name string) error {
	if err := s.cluster.Command(ctx, s.survivors, "keyspace", "create", name); err != nil {
		return err
	}
	client, err := s.cluster.Connect(s.survivors, name, "", "")
	if err != nil {
		return err
	}
	defer client.Close()
	return s.retry(ctx, "write to "+name, func(ctx context.Context) error {
		_, err := client.Put(ctx, "key", "value")
		return err
	})
}

// restartDeadNodes starts the dead nodes with their disks. Together they are a majority of the old
// group 0, and of the recovered keyspaces.
func (s *scenario) restartDeadNodes(ctx context.Context) error {
	s.stats.begin("the dead nodes return", noneMayFail)
	if err := cluster.Start(s.gone...); err != nil {
		return err
	}
	s.stats.fail(s.retry(ctx, "shut the dead nodes out", func(context.Context) error {
		if i := slices.IndexFunc(s.gone, (*cluster.Node).Running); i >= 0 {
			return fmt.Errorf("node %d still runs", s.gone[i].ID)
		}
		return nil
	}))
	s.settle(ctx)
	return s.useNewKeyspace(ctx, "after-return")
}
