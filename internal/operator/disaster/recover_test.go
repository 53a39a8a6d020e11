//go:build integration

package disaster_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

// site is a simulated cluster before and after a disaster.
type site struct {
	*etcdtest.Cluster
	t   *testing.T
	ctx context.Context
	// top, unless 0, is the highest upgrade level that the nodes know from their next start on.
	top level.Level
}

// siteTB passes site.top to the nodes.
type siteTB struct {
	testing.TB
	site *site
}

func (tb siteTB) Context() context.Context {
	return probe.With(tb.TB.Context(), &probe.Node{TopLevel: tb.site.top})
}

func onSite(t *testing.T, nodes int, top level.Level, test func(*testing.T, *site)) {
	onSiteWith(t, etcdtest.Options{Nodes: nodes}, top, test)
}

func onSiteWith(t *testing.T, options etcdtest.Options, top level.Level, test func(*testing.T, *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, ctx: testenv.Context(t, 30*time.Minute), top: top}
		s.Cluster = etcdtest.Simulate(siteTB{t, s}, options)
		test(t, s)
	})
}

func (s *site) until(what string, try func(context.Context) error) {
	s.t.Helper()
	for end := time.Now().Add(time.Minute); ; time.Sleep(200 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
		err := try(ctx)
		cancel()
		if err == nil {
			return
		} else if time.Now().After(end) {
			s.t.Fatalf("%s: %v", what, err)
		}
	}
}

func (s *site) put(at flotilla.NodeID, keyspace, key string) (revision int64) {
	s.t.Helper()
	kv := pb.NewKVClient(s.Dial(at, keyspace))
	s.until("a put in "+keyspace, func(ctx context.Context) error {
		r, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(key)})
		revision = r.GetHeader().GetRevision()
		return err
	})
	return revision
}

// expectKey waits until a node's replica has a key, and returns its revision then.
func (s *site) expectKey(at flotilla.NodeID, keyspace, key string) (revision int64) {
	s.t.Helper()
	kv := pb.NewKVClient(s.Dial(at, keyspace))
	s.until("the key "+key+" of "+keyspace, func(ctx context.Context) error {
		r, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(key), Serializable: true})
		revision = r.GetHeader().GetRevision()
		if err == nil && r.Count == 0 {
			err = errors.New("it is missing")
		}
		return err
	})
	return revision
}

func (s *site) watch(at flotilla.NodeID, keyspace string, from int64) pb.Watch_WatchClient {
	s.t.Helper()
	w, err := pb.NewWatchClient(s.Dial(at, keyspace)).Watch(s.ctx)
	testenv.Must(s.t, err)
	create := &pb.WatchCreateRequest{Key: []byte("watched"), StartRevision: from}
	testenv.Must(s.t, w.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	_, err = w.Recv()
	testenv.Must(s.t, err)
	return w
}

func (s *site) lose(nodes ...flotilla.NodeID) disaster.Request {
	for _, id := range nodes {
		s.Kill(id)
	}
	return disaster.Request{Gone: nodes}
}

func (s *site) recover(q disaster.Request) disaster.Result {
	s.t.Helper()
	r, err := disaster.Recover(s.ctx, s.Client(), q)
	if err != nil {
		s.t.Fatalf("%v: %+v", err, r)
	}
	return r
}

func (s *site) awaitHealthy() {
	s.t.Helper()
	c := s.Client()
	s.until("a healthy status", func(ctx context.Context) error {
		st, err := c.Survey(ctx)
		if err == nil &&
			(st.Verdict != protocol.Healthy ||
				slices.ContainsFunc(st.Groups, func(g protocol.GroupStatus) bool { return len(g.Voters) < 3 })) {
			err = fmt.Errorf("%s: %+v", st.Verdict, st.Findings)
		}
		return err
	})
}

func TestOneCommandBringsEveryTenantBackAfterAColdStart(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		source := s.Beside(etcdtest.Options{})
		source.Create("default")
		origin := &site{Cluster: source, t: t, ctx: s.ctx}
		_, err := s.Node(1).Links.Follow(s.ctx, "standby", link.Options{Endpoints: []string{source.URL(1)}})
		testenv.Must(t, err)
		s.Create("paused")
		s.put(2, "paused", "kept")
		admin := s.Client()
		testenv.Must(t, admin.SetKeyspaceSuspended(s.ctx, "paused", true))
		_, err = admin.Put(s.ctx, []byte("kept"), nil)
		testenv.Must(t, err)
		before := s.put(2, "default", "kept")
		// a replica that falls asleep stores its commit index, without which it serves no read
		// after a crash
		time.Sleep(5 * time.Second)
		q := s.lose(1, 2, 3)
		s.Restart(1)
		q.Gone = q.Gone[1:]

		admin = s.Client()
		s.until("keyspace show", func(ctx context.Context) error {
			_, _, err := admin.ShowKeyspace(ctx, "default")
			return err
		})
		s.until("export --stale", func(ctx context.Context) error {
			_, err := admin.ExportRemains(ctx, "default", io.Discard)
			return err
		})
		s.until("backup show", func(ctx context.Context) error {
			_, err := admin.BackupSettings(ctx)
			return err
		})
		s.until("get --stale", func(ctx context.Context) error {
			_, err := admin.GetStale(ctx, []byte("kept"))
			return err
		})
		s.expectKey(1, "default", "kept")
		if s.Node(1).Host.Serving() {
			t.Error("a node that reaches no leader asks for traffic")
		}

		q.DryRun = true
		plan, declined := s.recover(q), errors.New("declined")
		q.DryRun, q.Confirm = false, func(*disaster.Result) error { return declined }
		_, err = disaster.Recover(s.ctx, admin, q)
		if err != declined || plan.Done || len(plan.Groups) != 4 || s.Node(1).Host.View().Recovery().Index != 0 {
			t.Fatalf("the plan is %+v, and without consent: %v", plan, err)
		}

		for _, g := range plan.Groups {
			if g.From != ops.FromSurvivor || g.Source != 1 || g.Done || g.Follows != (g.Keyspace == "standby") {
				t.Errorf("in the plan: %+v", g)
			}
		}

		q.Confirm = nil
		r := s.recover(q)
		if !r.Done || r.KeptQuorum || len(r.Groups) != 4 || len(r.WithoutQuorum) > 0 || r.Serving != 4 {
			t.Errorf("the result is %+v", r)
		}

		after := s.expectKey(1, "default", "kept")
		q.Confirm = func(*disaster.Result) error { return declined }
		again := s.recover(q)
		if after < before+1e9 || len(again.Groups) > 0 || s.put(1, "default", "new") != after+1 {
			t.Errorf("the revision went from %d to %d, and a second run did %+v", before, after, again)
		}
		if written := origin.put(1, "default", "followed"); s.expectKey(1, "standby", "followed") != written {
			t.Errorf("the standby is not at the source's revision %d", written)
		}

		if view := s.Node(1).Host.View(); !view.IsSuspended(s.groupOf("paused")) {
			t.Error("the suspension has ended")
		}
		testenv.Must(t, admin.SetKeyspaceSuspended(s.ctx, "paused", false))
		s.Join()
		joined := s.Join()
		s.awaitHealthy()
		s.expectKey(joined, "paused", "kept")
		_, err = admin.Get(s.ctx, []byte("kept"))
		testenv.Must(t, err)
	})
}

func (s *site) groupOf(keyspace string) flotilla.GroupID {
	id, _ := s.Node(s.Running()[0]).Host.View().Keyspace(keyspace)
	return id
}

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

// writeWithoutFailure writes to keyspaces through the nodes 1 and 2, until stop.
func (s *site) writeWithoutFailure(keyspaces []string) (stop func()) {
	writing, cancel := context.WithCancel(s.ctx)
	var writers sync.WaitGroup
	for _, name := range keyspaces {
		for _, at := range []flotilla.NodeID{1, 2} {
			kv := pb.NewKVClient(s.Dial(at, name))
			writers.Go(func() {
				for ; writing.Err() == nil; time.Sleep(30 * time.Millisecond) {
					if _, err := kv.Put(s.ctx, &pb.PutRequest{Key: []byte("load")}); err != nil {
						s.t.Errorf("%s at node %d: %v", name, at, err)
						return
					}
				}
			})
		}
	}

	return func() {
		cancel()
		writers.Wait()
	}
}

func TestEveryMomentRestoresAfterARecovery(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		place := t.TempDir()
		testenv.Must(t, s.Client().ConfigureBackup(s.ctx, catalog.Backup{To: place}))
		time.Sleep(10 * time.Second)
		before := s.put(1, "default", "kept")
		time.Sleep(10 * time.Second)
		s.recover(s.lose(2, 3))
		first, last := s.put(1, "default", "first"), s.put(1, "default", "last")
		time.Sleep(time.Minute)
		reader, err := backup.Open(s.ctx, backup.Source{URL: place})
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
