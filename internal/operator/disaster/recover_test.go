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
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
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
	poll.Every(200*time.Millisecond).For(time.Minute).Must(s.t, func() error {
		ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
		defer cancel()
		if err := try(ctx); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	})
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
		urls := []string{source.URL(1) + "/keyspace/default"}
		_, err := s.Node(1).Links.Follow(s.ctx, "standby", link.Options{Endpoints: urls})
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
