//go:build integration

package disaster_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
)

// The survivor has missed writes that a client has seen. That client watches there before the
// recovery, and another one after it.
func TestWatchersOfALostFutureAreTold(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		s.put(1, "default", "kept")
		s.expectKey(1, "default", "kept")
		early := s.watch(1, "default", 5)
		s.Isolate(1)
		var seen int64
		for range 5 {
			seen = s.put(2, "default", "watched")
		}
		s.recover(s.lose(2, 3))
		late := s.watch(1, "default", seen+1)
		now := s.put(1, "default", "watched")
		for _, w := range []pb.Watch_WatchClient{early, late} {
			if r, err := w.Recv(); err != nil || !r.Canceled || r.CompactRevision != now-1 || now <= seen {
				t.Errorf("after revision %d was lost, at %d: %v, %v", seen, now, r, err)
			}
		}
	})
}

func TestTenantsThatKeptTheirQuorumSeeNoFailure(t *testing.T) {
	for name, c := range map[string]struct {
		gone    []flotilla.NodeID
		removed bool
	}{
		"two":          {gone: []flotilla.NodeID{4, 5}},
		"two, removed": {[]flotilla.NodeID{4, 5}, true},
		"three":        {gone: []flotilla.NodeID{3, 4, 5}},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, 5, 0, func(t *testing.T, s *site) { loseSomeOfFive(t, s, c.gone, c.removed) })
		})
	}
}

func loseSomeOfFive(t *testing.T, s *site, gone []flotilla.NodeID, removed bool) {
	left := map[string]int{}
	for i := range 10 {
		name := fmt.Sprint("t", i)
		s.Create(name)
		s.put(1, name, "kept")
		left[name] = 0
	}

	s.awaitHealthy()
	var kept []string
	for name := range left {
		g, _ := s.Node(1).Host.View().FindGroup(s.groupOf(name))
		left[name] = len(slices.DeleteFunc(slices.Clone(g.Members.Voters), func(n flotilla.NodeID) bool {
			return slices.Contains(gone, n)
		}))
		if left[name] > 1 {
			kept = append(kept, name)
		}
	}
	if len(kept) == 0 || len(kept) == len(left) {
		t.Fatalf("the tenants have so many voters left: %v", left)
	}

	q := s.lose(gone...)
	time.Sleep(5 * time.Second) // for the elections
	for i := 0; removed && i < len(gone); i++ {
		testenv.Must(t, s.Client().ForceRemoveNode(s.ctx, gone[i]))
	}

	stop := s.writeWithoutFailure(kept)
	q.AcceptEmpty = true
	r, err := disaster.Recover(s.ctx, s.Client(), q)
	time.Sleep(2 * time.Second)
	stop()

	var lost []string
	if e, ok := errors.AsType[*disaster.IncompleteError](err); ok {
		for _, g := range e.Groups {
			lost = append(lost, g.Keyspace)
		}
	} else {
		testenv.Must(t, err)
	}

	for name, voters := range left {
		if slices.Contains(lost, name) != (voters == 0) {
			t.Errorf("%s had %d voters left, and these are not back: %v", name, voters, lost)
		} else if voters > 0 && (s.put(2, name, "new") > 1e9) != (voters == 1) {
			t.Errorf("%s had %d voters left, and is at revision %d", name, voters, s.expectKey(2, name, "kept"))
		}
	}

	recorded, hadQuorum := s.Node(1).Host.View().Recovery(), len(gone) == 2
	if r.KeptQuorum != hadQuorum || !slices.Equal(recorded.Gone, gone) || (len(recorded.Forks) == 0) != hadQuorum {
		t.Errorf("the result is %+v, and the catalog has %+v", r.Recovery, recorded)
	}
	if hadQuorum {
		s.awaitHealthy()
	}
}

func TestEveryMomentRestoresAfterARecovery(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		location := t.TempDir()
		testenv.Must(t, s.Client().ConfigureBackup(s.ctx, catalog.Backup{To: location}))
		time.Sleep(10 * time.Second)
		before := s.put(1, "default", "kept")
		time.Sleep(10 * time.Second)
		s.recover(s.lose(2, 3))
		first, last := s.put(1, "default", "first"), s.put(1, "default", "last")
		time.Sleep(time.Minute)
		reader, err := backup.Open(s.ctx, backup.Source{URL: location})
		testenv.Must(t, err)
		defer reader.Close()

		for revision, want := range map[int64]int64{0: last, before: before, first - 1: first - 1, first: first} {
			state, err := reader.Restore(s.ctx, "default", backup.Moment{Revision: revision})
			testenv.Must(t, err)
			testenv.Must(t, state.Close())
			if state.Revision != want {
				t.Errorf("--revision %d gives %d, want %d", revision, state.Revision, want)
			}
		}

		state, err := reader.Restore(s.ctx, "default", backup.Moment{Revision: before + 5})
		if !errors.Is(err, backup.ErrNoMoment) {
			t.Errorf("a skipped revision gives %+v, %v", state, err)
		}
		testenv.Must(t, reader.Verify(s.ctx, "", nil, func(v backup.Verdict) { testenv.NoError(t, v.Err) }))
	})
}

func TestAKeyspaceThatIsLeftClosedComesFromTheBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var closed []string
		s := &site{t: t, ctx: testenv.Context(t, 30*time.Minute)}
		s.Cluster = etcdtest.Simulate(t, etcdtest.Options{
			Nodes: 3,
			Host:  func(c *flotilla.Config) { c.LeaveClosed = closed },
		})
		testenv.Must(t, s.Client().ConfigureBackup(s.ctx, catalog.Backup{To: t.TempDir()}))
		before := s.put(1, "default", "kept")
		time.Sleep(20 * time.Second)
		q := s.lose(1, 2, 3)
		closed, q.Gone = []string{"default"}, q.Gone[1:]
		s.Restart(1)
		saved := disaster.NewBackup(s.Client(), disaster.BackupOptions{})
		defer saved.Close()

		q.Backup = saved
		r := s.recover(q)
		if r.Groups[1].From != ops.FromBackup || s.expectKey(1, "default", "kept") <= before {
			t.Errorf("%+v", r)
		}
	})
}
