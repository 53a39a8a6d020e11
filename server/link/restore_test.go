//go:build integration

package link_test

import (
	"bytes"
	"context"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/level"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/property"
	"flotilla/internal/host/probe"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

// saved returns the state of a keyspace, as a backup has it.
func (w *testCluster) saved(name string) io.Reader {
	w.t.Helper()
	var b bytes.Buffer
	id, _ := w.running().Host.View().Keyspace(name)
	w.ok(nil, w.Node(w.Leader(name)).Keyspaces.Store().Lookup(id).WriteState(&b))
	return &b
}

// restore replaces a keyspace with its users, and returns the notes.
func (w *testCluster) restore(name string, saved io.Reader, recovers bool) string {
	w.t.Helper()
	made, err := w.running().Host.Admin().RestoreKeyspace(
		w.t.Context(),
		name,
		saved,
		flotilla.RestoreOptions{State: true, Replace: true, Recover: recovers, SavedUsers: true},
	)
	w.ok(made, err)
	return strings.Join(made.Notes, "\n")
}

// missing returns what status says is missing.
func (w *testCluster) missing() (texts string) {
	w.t.Helper()
	status, err := w.Client().Survey(w.t.Context())
	w.ok(status, err)
	for _, f := range status.Findings {
		if f.Code == findings.ProtectionMissing.Code {
			texts += f.Text
		}
	}
	return texts
}

func TestStandbyWithoutAQuorumIsNotReplaced(t *testing.T) {
	for _, reportsHead := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			// Of five nodes, group 0 keeps its quorum, without which no restore begins.
			w := newTestClusterOf(t, etcdtest.Simulate(t, etcdtest.Options{Nodes: 5}), 5)
			w.follow(link.Options{})
			saved := w.saved("default")
			time.Sleep(5 * time.Second) // until all voters have a replica
			entry, _ := w.Node(1).Host.View().FindGroup(w.id())
			n := w.Node(entry.Voters[0])
			w.Kill(entry.Voters[1])
			w.Kill(entry.Voters[2])
			time.Sleep(5 * time.Second)
			if !reportsHead {
				n.Host.Handle("keyspace.head", func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
					return nil, &flotilla.Error{Code: flotilla.CodeUnreachable}
				})
			}

			_, err := n.Keyspaces.Lifecycle().Restore(
				t.Context(),
				"copy",
				saved,
				flotilla.RestoreOptions{State: true, Replace: true},
			)
			w.wantErrorWith("the keyspace follows a source", err)
		})
	}
}

// A new standby has one replica at first. Here a setting keeps it so.
func TestStandbyWhoseOnlyNodeIsStartedAgainIsNotReplaced(t *testing.T) {
	for name, isStarted := range map[string]bool{"started": true, "still down": false} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, source *testCluster) {
				w := source.standbySite(3)
				w.ok(nil, w.Client().Set(t.Context(), "replication", "1"))
				w.follow(link.Options{})
				var holder flotilla.NodeID
				w.within(20*time.Second, "one replica", func() bool {
					holders := slices.DeleteFunc(w.Running(), func(id flotilla.NodeID) bool {
						_, isHere := w.Node(id).Host.Replica(w.id())
						return !isHere
					})
					holder = w.Leader("copy")
					return len(holders) == 1
				})
				other := holder%3 + 1
				w.Kill(holder)
				time.Sleep(5 * time.Second) // until the others know that it is down
				if isStarted {
					w.Restart(holder)
					w.ok(nil, w.Node(holder).Host.WaitReady(t.Context()))
				}

				options := flotilla.RestoreOptions{State: true, Replace: true}
				admin := w.Node(other).Host.Admin()
				made, err := admin.RestoreKeyspace(t.Context(), "copy", source.saved("default"), options)
				w.copy = w.client(other, "copy")
				if !isStarted {
					// This is the known gap: the keyspace takes writes beside its source.
					w.ok(made, err)
					w.ok(w.copy.Put(t.Context(), &pb.PutRequest{Key: []byte("k")}))
					return
				}
				w.wantErrorWith("the keyspace follows a source", err)
				w.put("a", "1")
				w.awaitEqual()
				w.wantWriter("source")
			})
		})
	}
}

// clusterAtLevel returns a cluster at the upgrade level top, whose nodes know no higher one.
func clusterAtLevel(t *testing.T, top level.Level, nodes int) *etcdtest.Cluster {
	tb := &withTopLevel{TB: t, top: top}
	c := etcdtest.Simulate(tb, etcdtest.Options{Nodes: nodes})
	time.Sleep(5 * time.Second) // until all nodes have registered their level
	node := tb.probes[slices.IndexFunc(tb.probes, func(p *probe.Node) bool { return p.ProposeMeta != nil })]
	if _, err := node.ProposeMeta(t.Context(), catalog.RaiseLevel{To: top}.Append(nil)); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second)
	return c
}

// withTopLevel gives each node that it starts a probe with that TopLevel.
type withTopLevel struct {
	testing.TB
	top    level.Level
	mu     sync.Mutex
	probes []*probe.Node
}

func (o *withTopLevel) Context() context.Context {
	o.mu.Lock()
	defer o.mu.Unlock()
	p := &probe.Node{TopLevel: o.top}
	o.probes = append(o.probes, p)
	return probe.With(o.TB.Context(), p)
}

// standbySite returns a cluster of its own whose keyspace "copy" can follow the keyspace "default"
// of w.
func (w *testCluster) standbySite(nodes int) *testCluster {
	site := &testCluster{
		Cluster: w.Beside(etcdtest.Options{Nodes: nodes}),
		t:       w.t,
		source:  w.source,
		proxies: w.proxies,
	}
	site.copy = site.client(1, "copy")
	return site
}

func TestRecoveredStandbyGoesOnFollowing(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		simulate(t, 1, func(t *testing.T, source *testCluster) {
			w := source.standbySite(nodes)
			w.put("a", "1")
			w.follow(link.Options{})
			saved := w.saved("copy")
			w.put("a", "2")
			if nodes == 1 { // as if only the backup knew the keyspace
				w.ok(nil, w.running().Host.Admin().DeleteKeyspace(t.Context(), "copy"))
			} else {
				time.Sleep(5 * time.Second) // until all nodes have a replica
				w.Kill(2)
				w.Kill(3)
				time.Sleep(10 * time.Second)
				w.ok(ops.Recover.Call(t.Context(), w.Client(), ops.LostNodes{Nodes: []flotilla.NodeID{2, 3}}))
			}

			notes := w.restore("copy", saved, true)
			if !strings.Contains(notes, "keeps following") || w.missing() != "" {
				t.Errorf("the notes are %q, and missing is %q", notes, w.missing())
			}

			w.put("a", "3")
			w.awaitEqual()
			_, err := w.copy.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
			w.wantErrorWith("follows a source", err)
		})
	}
}

func TestRestoreKeepsTheFenceAndItsWatch(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		source, standby := w.saved("default"), w.saved("copy")
		fence := w.wantSwitch(despiteWriters).Fence
		w.restore("copy", standby, false)
		w.ok(w.copy.Put(t.Context(), &pb.PutRequest{Key: []byte("k")}))
		w.sourceAlarm(pb.AlarmRequest_DEACTIVATE, fence)
		time.Sleep(time.Second)
		w.awaitProblem(link.Disarmed)
		w.wantSwitch(link.SwitchOptions{})

		if notes := w.restore("default", source, false); !strings.Contains(notes, "is fenced") {
			t.Errorf("the notes are %q", notes)
		}
		_, err := w.source.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
		w.wantErrorWith("corrupt", err)
	})
}

// The advice for a replaced source sets the copy aside, which is needless if the link heals itself.
func TestRestoredSourceIsNotReportedAsReplaced(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		old := w.id()
		w.restore("default", w.saved("default"), false)
		w.within(20*time.Second, "a new copy", func() bool {
			for _, r := range w.links().Reports() {
				if slices.ContainsFunc(r.Troubles, func(p link.Problem) bool { return p.Kind == link.Replaced }) {
					t.Fatalf("the problems are %+v", r.Troubles)
				}
			}
			return w.id() != old
		})
	})
}

func TestLostLinkIsAFindingUntilDismissed(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		saved := w.saved("copy")
		w.ok(nil, w.running().Host.Admin().DeleteKeyspace(t.Context(), "copy"))
		w.ok(nil, w.running().Host.Admin().ReuseKeyspaceName(t.Context(), "copy", flotilla.ReuseOptions{}))
		w.restore("copy", saved, false)
		w.Kill(1)
		w.Restart(1)
		if got := w.missing(); !strings.Contains(got, "the link of keyspace copy") {
			t.Errorf("missing is %q", got)
		}
		w.ok(ops.Finish.Call(t.Context(), w.Client(), ops.FinishRequest{Keyspace: "copy"}))
		if w.missing() != "" {
			t.Errorf("still missing is %q", w.missing())
		}
	})
}

func TestEachMissingPropertyCanBeDismissed(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		ctx, c := t.Context(), w.Client()
		dismiss := func(keyspace, name string, command func() error) {
			t.Helper()
			w.ok(ops.NoteMissing.Call(ctx, c, ops.MissingRequest{
				Keyspace: keyspace,
				Missing:  []catalog.Missing{{Name: name}},
			}))
			before := w.missing()
			w.ok(nil, command())
			if !strings.Contains(before, name) || w.missing() != "" {
				t.Errorf("%s: missing was %q, and is %q", name, before, w.missing())
			}
		}
		for _, p := range property.Tenant {
			if words := strings.Fields(strings.Trim(p.Dismiss, "`")); len(words) > 0 && words[2] == "set" {
				dismiss("default", p.Name, func() error { return c.SetKeyspace(ctx, "default", words[4], words[5]) })
			}
		}

		for _, name := range []string{property.Suspension, property.Terms} {
			dismiss("default", name, func() error { return c.SetKeyspaceSuspended(ctx, "default", false) })
		}
		dismiss("default", property.Trust, func() error { return c.DistrustAuthorities(ctx, "default") })
		dismiss("default", property.Open, func() error { return c.SetKeyspaceOpen(ctx, "default", false) })
		dismiss("", property.Backup, func() error { return c.ConfigureBackup(ctx, catalog.Backup{}) })
		dismiss("lost", property.Keys, func() error {
			_, err := ops.ForgetName.Call(ctx, c, ops.KeyspaceRequest{Keyspace: "lost"})
			return err
		})
		_, err := ops.NoteMissing.Call(ctx, c, ops.MissingRequest{
			Keyspace: "default",
			Missing:  []catalog.Missing{{Name: "colour"}},
		})
		w.wantErrorWith("not a property", err)
	})
}

// restoreCluster replaces the cluster of w by one that is restored from the archive at path, and
// returns the notes.
func (w *testCluster) restoreCluster(path string) (notes string) {
	w.t.Helper()
	w.Cluster = w.Beside(etcdtest.Options{Host: func(cfg *flotilla.Config) {
		r, err := flotilla.Restore(w.t.Context(), flotilla.RestoreConfig{
			Archive: path,
			Dir:     cfg.Dir,
			NodeID:  1,
			Nodes:   cfg.InitialCluster,
			TLS:     cfg.TLS,
		})
		w.ok(r, err)
		notes = r.Notes
		cfg.InitialCluster = nil
	}})
	w.copy = w.client(1, "copy")
	return notes
}

func TestStandbyOfARestoredClusterGoesOnFollowing(t *testing.T) {
	simulate(t, 1, func(t *testing.T, source *testCluster) {
		w := source.standbySite(1)
		w.put("a", "1")
		w.follow(link.Options{Forward: true})
		path := w.archived()
		w.Kill(1)
		w.put("a", "2")

		notes := w.restoreCluster(path)
		if !strings.Contains(notes, "keyspace copy: the keyspace keeps following") ||
			!strings.Contains(notes, "no longer forwards") {
			t.Errorf("the notes are %q", notes)
		}
		w.put("a", "3")
		w.awaitEqual()
		_, err := w.copy.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
		w.wantErrorWith("follows a source", err)

		// The cluster may be a drill, and a new copy does not change that.
		w.wantSwitch(despiteWriters, "state")
		w.follow(link.Options{Anew: true})
		w.wantSwitch(despiteWriters, "state")
		refusal := w.wantSwitch(link.SwitchOptions{SourceLost: true}, "source").Refusal()
		w.wantErrorWith("In a drill", refusal)
		w.wantWriter("source")
	})
}

func TestRestoredStandbyThatFailsAComparisonFencesNothing(t *testing.T) {
	simulate(t, 1, func(t *testing.T, source *testCluster) {
		w := source.standbySite(1)
		w.putNumbered(w.source, 100, 100, 99)
		w.followFromTwin(func(twin etcdClient) { w.putNumbered(twin, 100, 100, -1) })
		path := w.archived()
		w.Kill(1)
		w.restoreCluster(path)
		if w.comparison(link.CompareOptions{}).Difference == nil {
			t.Fatal("the comparison has found no difference")
		}
		if l := w.report().Link; l.State != linkwire.Diverged {
			t.Fatalf("the link is %+v", l)
		}

		w.setProxies(hang)
		w.wantSwitch(link.SwitchOptions{SourceLost: true})
		w.setProxies(pass)
		time.Sleep(time.Minute) // a link that fences would have reached the source by now
		if alarms := w.sourceAlarm(pb.AlarmRequest_GET, 0); len(alarms) > 0 {
			t.Errorf("the source has the alarms %v", alarms)
		}
	})
}
