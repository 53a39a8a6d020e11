//go:build integration

package link_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/sparse"
	"flotilla/server/keyspaces"
	"flotilla/server/link"
)

func TestCopyBehindACompactionIsReplaced(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.put("stays", "1")
		w.follow(link.Options{Quota: 5 << 20})
		var names []string
		for range 3 {
			w.awaitHealthy()
			old := w.id()
			w.setProxies(hang)
			w.put("k", "1")
			w.compactSource(w.put("k", "2"))
			w.awaitProblem(link.Unreachable)
			if lag := w.report().Lag; lag < 5*time.Second {
				t.Errorf("the lag behind a silent source is %v", lag)
			}
			w.setProxies(pass)
			w.within(20*time.Second, "a new copy", func() bool { return w.id() != old })
			names = append(names, w.running().Host.View().NameOf(old))
		}

		w.awaitHealthy()
		w.within(20*time.Second, "two replaced copies are left", func() bool {
			return len(w.running().Host.View().Keyspaces()) == 4
		})
		for _, k := range (link.Admin{Keyspaces: w.running().Keyspaces, Manager: w.links()}).WithLinks(w.running().Keyspaces.Figures()) {
			if slices.Contains(names, k.Name) && k.Link.State != "stopped" {
				t.Errorf("the link of %s is %+v", k.Name, k.Link)
			}
		}
		for _, kept := range []string{names[0], names[2]} {
			w.ok(admintest.Of(w.running().Host).Lifecycle.Copy(t.Context(), kept, "from-"+kept, 0))
		}
		if quota := w.machineOf("copy").Summary().Quota; quota != 5<<20 {
			t.Errorf("the quota has become %d", quota)
		}
	})
}

func TestCopyThatACrashLeftBehindCanExpire(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		n, old := w.running(), w.id()
		var state bytes.Buffer
		w.ok(nil, w.machineOf("copy").WriteState(&state))
		seal := func(ctx context.Context, _, next flotilla.GroupID) error {
			change := linkwire.Change{Step: linkwire.Seal, Successor: uint64(next)}
			_, _, err := n.Keyspaces.ChangeLink(ctx, old, 0, change)
			return err
		}
		replacement := keyspaces.Replacement{Name: "copy", State: &state, Old: &old, Confirm: seal}
		if _, _, err := admintest.Of(n.Host).Lifecycle.Replace(t.Context(), replacement); err != nil {
			t.Fatal(err)
		}
		if n.Host.View().NameOf(old) == "" {
			t.Fatal("nothing was left behind")
		}
		w.within(20*time.Second, "the old copy is retired", func() bool {
			return n.Keyspaces.Lifecycle().Retired(t.Context(), old)
		})
	})
}

// Locks come and go without a trace, which must not look like a restore that has lost the last
// of them.
func TestCompactedLocksAreNotMistakenForARestore(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		lock := &pb.PutRequest{Key: []byte("lock"), Lease: 1}
		w.ok(w.source.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1, TTL: 100}))
		w.ok(w.source.Put(t.Context(), lock))
		w.follow(link.Options{})
		w.setProxies(refuse)
		for range 100 {
			w.ok(w.source.Put(t.Context(), lock))
		}
		w.ok(w.source.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 1}))
		w.compactSource(w.machineOf("default").Summary().Revision)
		w.setProxies(pass)
		w.awaitHealthy()
	})
}

// whileStopped calls do with the data directory of node 1, while that is down.
func (w *testCluster) whileStopped(do func(dir string) error) {
	dir := w.Node(1).Dir
	w.Kill(1)
	w.ok(nil, do(dir))
	w.Restart(1)
	w.ok(nil, w.Node(1).Host.WaitReady(w.t.Context()))
	w.Leader("default")
	w.source = w.client(1, "default")
}

func TestRestoredSourceLeavesTheCopyAlone(t *testing.T) {
	for name, afterwards := range map[string]func(*testCluster){
		"behind": func(*testCluster) {},
		"ahead": func(s *testCluster) {
			s.put("k", "other")
			s.put("k", "3")
			s.put("k", "4")
		},
		"compacted": func(s *testCluster) {
			s.put("x", "1")
			s.put("x", "2")
			s.compactSource(s.put("x", "3"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, w *testCluster) {
				s, backup := newTestCluster(t, 1), t.TempDir()
				s.put("k", "1")
				s.whileStopped(func(dir string) error { return os.CopyFS(backup, sparse.DirFS(dir)) })
				s.put("k", "2")
				last := s.put("k", "3")
				w.proxies[0].routeTo(s, 1)
				w.follow(link.Options{})
				id := w.id()
				w.setProxies(refuse)
				s.whileStopped(func(dir string) error {
					return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, sparse.DirFS(backup)))
				})
				afterwards(s)
				w.setProxies(pass)
				w.awaitProblem(link.Restored)

				// The evidence goes, and so does the leader that saw it.
				w.ok(s.source.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}))
				s.put("k", "5")
				w.ok(s.source.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("k")}))
				s.compactSource(s.put("k", "6"))
				w.whileStopped(func(string) error { return nil })
				time.Sleep(5 * time.Second)
				w.awaitProblem(link.Restored)
				if r := w.report(); r.Group != id || r.Revision != last {
					t.Errorf("the copy was group %d at revision %d: %+v", id, last, r)
				}
			})
		})
	}
}

func TestFullQuotaAndReplacedSourceAreNamed(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		admin := w.running().Host.Admin()
		w.follow(link.Options{Quota: 1000})
		w.put("k", strings.Repeat("v", 2000))
		w.awaitProblem(link.QuotaFull)
		w.follow(link.Options{Quota: 1 << 20})
		w.awaitHealthy()
		w.ok(nil, admin.DeleteKeyspace(t.Context(), "default"))
		w.Create("default")
		w.awaitProblem(link.Replaced)
	})
}

func TestFollowRefusals(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.put("k", strings.Repeat("v", 2000))
		other := w.Create("other")
		refused := func(name string, o link.Options, want string) {
			t.Helper()
			if o.Endpoints == nil {
				o.Endpoints = w.endpoints()
			}
			_, err := w.links().Follow(t.Context(), name, o)
			if flotilla.CodeOf(err) == 0 || !strings.Contains(err.Error(), want) {
				t.Errorf("follow %s: %v, want %q", name, err, want)
			}
		}
		refused("default", link.Options{}, "itself")
		refused("other", link.Options{}, "data of its own")
		refused("copy", link.Options{Quota: 1000}, "quota")
		if w.id() != 0 {
			t.Error("a refusal has left a keyspace")
		}

		if _, err := w.links().Report(t.Context(), other); !errors.Is(err, link.ErrNoLink) {
			t.Errorf("the report of a keyspace without a link: %v", err)
		}
		w.follow(link.Options{})
		toCopy := t.TempDir()
		w.ok(nil, os.WriteFile(toCopy+"/server-name", []byte("copy.etcd.test"), 0o600))
		refused("default", link.Options{Endpoints: w.ports(), Credentials: toCopy}, "follow")
		refused("third", link.Options{Endpoints: w.ports(), Credentials: toCopy}, "follow")
	})
}

func TestLeasesArePolledSoonAfterAPollHadToWait(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.ok(w.source.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 1, TTL: 1000}))
		w.follow(link.Options{})
		w.awaitHealthy()
		w.ok(nil, w.running().Links.DelayLeases(w.id(), 20*time.Second))
		time.Sleep(time.Second)
		w.ok(w.source.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: 1}))
		w.within(7*time.Second, "the lease is gone", func() bool { return w.machineOf("copy").Summary().Leases == 0 })
	})
}

// etcd does not say whose it is, and two clusters of it may well have the same id.
func TestACopyOfEtcdIsANewTenant(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		ofEtcd := linkwire.Identity{}
		if !w.running().Links.MayFollow(t.Context(), "copy", ofEtcd) {
			t.Error("an unused name is refused")
		}
		w.follow(link.Options{})
		w.ok(nil, w.running().Host.Admin().DeleteKeyspace(t.Context(), "copy"))
		if w.running().Links.MayFollow(t.Context(), "copy", ofEtcd) {
			t.Error("a used name is not refused")
		}
	})
}
