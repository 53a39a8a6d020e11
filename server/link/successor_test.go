//go:build integration

package link_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/level"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
	"flotilla/snapshotstream/archive"
)

// twoSites runs a test in which the keyspace "copy" at b follows "default" at a. The key "k" has
// the value "saved".
func twoSites(t *testing.T, test func(t *testing.T, a, b *testCluster)) {
	simulate(t, 1, func(t *testing.T, a *testCluster) {
		b := a.standbySite(1)
		a.put("k", "saved")
		b.follow(link.Options{})
		test(t, a, b)
	})
}

// valueAt returns the key "k" as c has it, or the error.
func valueAt(c etcdClient) string {
	r, err := c.Range(context.Background(), &pb.RangeRequest{Key: []byte("k"), Serializable: true})
	if err != nil {
		return err.Error()
	} else if len(r.Kvs) == 0 {
		return ""
	}
	return string(r.Kvs[0].Value)
}

func (w *testCluster) awaitValue(value string) {
	w.t.Helper()
	w.within(30*time.Second, "the value "+value, func() bool { return valueAt(w.copy) == value })
}

// awaitCurrent waits until the link has no problem and no lag.
func (w *testCluster) awaitCurrent() {
	w.t.Helper()
	w.within(time.Minute, "a link without problems", func() bool {
		r, err := w.links().Report(w.t.Context(), w.id())
		return err == nil && len(r.Troubles) == 0 && r.Confirmed && r.Lag == 0
	})
}

// wantKept requires that the copy reports a problem, and has not changed after the time of several
// searches for a successor.
func (w *testCluster) wantKept(kind link.Kind, value string) {
	w.t.Helper()
	id := w.id()
	time.Sleep(15 * time.Second)
	w.awaitProblem(kind)
	if w.id() != id || valueAt(w.copy) != value {
		w.t.Fatalf("group %d has become %d, with the value %q", id, w.id(), valueAt(w.copy))
	}
}

func (w *testCluster) tryFollow(name string, o link.Options) (notes string, _ error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	made, err := w.links().Follow(ctx, name, o)
	return strings.Join(made.Notes, "\n"), err
}

// replaced returns the keyspaces that are set aside, oldest first.
func (w *testCluster) replaced() (groups []catalog.Group) {
	for g := range w.running().Host.View().Live() {
		if g.FormerName != "" {
			groups = append(groups, *g)
		}
	}
	return groups
}

// archived saves the whole cluster.
func (w *testCluster) archived() (path string) {
	path = filepath.Join(w.t.TempDir(), "archive")
	manifest := archive.Manifest{
		ClusterID: w.Node(1).Host.View().Identity.ClusterID,
		Cluster:   "test",
		Epoch:     1,
		Saved:     time.Now().UTC().Truncate(time.Second),
		Program:   "v1",
	}
	f, err := archive.Create(path, manifest, archive.Fresh)
	w.ok(f, err)
	w.ok(w.Client().Save(w.t.Context(), f, nil))
	return path
}

// rebuild replaces a cluster that was killed by one from an archive, at the same etcd address. Its
// revisions go on from those of bumpTime.
func (w *testCluster) rebuild(path string, bumpTime time.Time) {
	w.Cluster = w.Beside(etcdtest.Options{Replaces: w.Cluster, Host: func(cfg *flotilla.Config) {
		w.ok(flotilla.Restore(w.t.Context(), flotilla.RestoreConfig{
			Archive:  path,
			Dir:      cfg.Dir,
			NodeID:   1,
			Nodes:    cfg.InitialCluster,
			TLS:      cfg.TLS,
			BumpTime: bumpTime,
			// The epoch gives each new cluster its own id.
			Epoch: flotilla.Epoch(time.Now().UnixMilli()),
		}))
		cfg.InitialCluster = nil
	}})
	w.source = w.client(1, "default")
}

// bootstrapAgain starts the only node on an empty disk. The cluster and its keyspace then have
// their old ids.
func (w *testCluster) bootstrapAgain() {
	clusterID := func() uint64 {
		id, _ := w.Node(1).Host.View().Keyspace("default")
		return link.ClusterID(w.Node(1).Host.View(), id)
	}
	was, dir := clusterID(), w.Node(1).Dir
	w.Kill(1)
	w.ok(nil, os.RemoveAll(dir))
	w.Restart(1)
	w.Create("default")
	if clusterID() != was {
		w.t.Fatal("the test needs the same cluster id")
	}
	w.source = w.client(1, "default")
}

// Neither of these copies is made anew after the restore, so no later link lifts the alarm for it.
func TestCopyThatStaysLiftsItsAlarmAtARestoredSource(t *testing.T) {
	for name, keep := range map[string]func(*testing.T, *testCluster){
		"set aside": func(t *testing.T, b *testCluster) {
			b.ok(admintest.Of(b.running().Host).Lifecycle.SetAside(t.Context(), "copy"))
		},
		"diverged": func(t *testing.T, b *testCluster) {
			diverge := linkwire.Change{Step: linkwire.Diverge, Cause: "test"}
			b.ok(b.running().Host.Group(b.id()).Propose(t.Context(), diverge.Command()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			twoSites(t, func(t *testing.T, a, b *testCluster) {
				id := b.id()
				begin := linkwire.Change{Step: linkwire.Begin, Attempt: 1}
				b.ok(b.running().Host.Group(id).Propose(t.Context(), begin.Command()))
				b.within(time.Second, "the abort", func() bool { return b.report().Link.State == linkwire.Following })
				keep(t, b)

				a.restore("default", a.saved("default"), false)
				a.sourceAlarm(pb.AlarmRequest_ACTIVATE, 1)
				a.awaitUnfenced()
				b.ok(nil, b.links().Settle(t.Context(), id))
			})
		})
	}
}

// The restores follow each other, so that a copy which has replaced another is replaced in turn.
func TestStandbyCopiesItsSourceAgainAfterEachKindOfRestore(t *testing.T) {
	twoSites(t, func(t *testing.T, a, b *testCluster) {
		ctx, path := t.Context(), a.archived()
		saved := func() (*archive.Reader, flotilla.GroupID) {
			content, err := os.ReadFile(path)
			a.ok(nil, err)
			r, err := archive.NewReader(bytes.NewReader(content))
			a.ok(r, err)
			id, _ := r.Catalog().Keyspace("default")
			return r, id
		}
		var state bytes.Buffer
		a.ok(state.ReadFrom(a.saved("default")))
		for _, step := range []struct {
			name          string
			restoreSource func()
			// losesNothing says that the source keeps all that the old copy has, so that may
			// expire.
			losesNothing bool
		}{
			{name: "a restore of the cluster", restoreSource: func() {
				a.Kill(1)
				a.rebuild(path, time.Now())
			}},
			{name: "a recovery in place", losesNothing: true, restoreSource: func() {
				a.recoverInPlace()
				a.put("k", "saved")
			}},
			{name: "a restore of the keyspace", restoreSource: func() {
				a.restore("default", bytes.NewReader(state.Bytes()), false)
			}},
			{name: "a restore after a deletion", restoreSource: func() {
				a.ok(nil, a.running().Host.Admin().DeleteKeyspace(ctx, "default"))
				a.ok(keyspacerestore.Keyspace(ctx, a.Client(), keyspacerestore.Request{
					Name:    "default",
					Options: client.RestoreOptions{State: true, Replace: true},
					Source:  keyspacerestore.FromArchive(saved()),
					Timeout: time.Minute,
					Confirm: func(bool) error { return nil },
					Data:    func() io.Reader { return bytes.NewReader(state.Bytes()) },
				}))
			}},
		} {
			t.Log(step.name)
			a.put("k", "mistake")
			b.awaitValue("mistake")
			old := b.id()
			step.restoreSource()
			b.awaitValue("saved")
			b.awaitCurrent()
			kept := b.replaced()
			expires := b.running().Keyspaces.Lifecycle().Retired(ctx, old)
			if len(kept) == 0 || kept[len(kept)-1].ID != old || expires != step.losesNothing {
				t.Fatalf("after %s, group %d should be kept, and expire: %t: %+v",
					step.name, old, step.losesNothing, kept)
			}
		}
	})
}

func TestTenantThatWentBackReplacesNoStandbyAndKeepsItsWrites(t *testing.T) {
	twoSites(t, func(t *testing.T, a, b *testCluster) {
		// The revisions go back because each restore is given the same time.
		path, bumpTime := a.archived(), time.Now()
		a.Kill(1)
		a.rebuild(path, bumpTime)
		a.put("k", "restored")
		b.awaitValue("restored")
		for _, value := range []string{"1", "only at b"} {
			a.put("k", value)
		}

		b.awaitValue("only at b")
		a.Kill(1)
		a.rebuild(path, bumpTime)
		b.wantKept(link.Restored, "only at b")
		for range 4 { // the source passes the revision of the copy
			a.put("k", "later")
		}

		b.wantKept(link.Restored, "only at b")
		_, err := b.tryFollow("copy", link.Options{Endpoints: b.endpoints()})
		b.wantErrorWith("add --anew", err)

		a.Kill(1)
		b.wantSwitch(link.SwitchOptions{SourceLost: true})
		b.setProxies(refuse)
		a.rebuild(path, bumpTime)
		a.put("k", "only at a")
		b.setProxies(pass)
		b.within(time.Minute, "the fence", func() bool { return b.report().Link.Fenced })
		notes, err := a.tryFollow("default", b.backTo("copy"))
		if !strings.Contains(notes, "until you delete it") {
			t.Errorf("the way back says %q, %v", notes, err)
		}
	})
}

func TestStrangerNeverReplacesAStandbyByItself(t *testing.T) {
	twoSites(t, func(t *testing.T, a, b *testCluster) {
		ctx, o := t.Context(), link.Options{Endpoints: b.endpoints()}
		refused := func() {
			t.Helper()
			// this is no restore of the tenant either
			a.restore("default", a.saved("default"), false)
			b.wantKept(link.Replaced, "saved")
			_, err := b.tryFollow("copy", o)
			b.wantErrorWith("add --anew", err)
		}
		a.bootstrapAgain()
		a.put("k", "saved") // even its history is the same
		a.put("k", "stranger")
		b.wantKept(link.Replaced, "saved")
		refused()
		a.ok(nil, a.running().Host.Admin().DeleteKeyspace(ctx, "default"))
		a.Create("default")
		refused()

		a.put("k", "new tenant")
		o.Anew = true
		_, err := b.tryFollow("copy", o)
		b.wantErrorWith("the source belongs to a different tenant", err)
		b.wantKept(link.Replaced, "saved")

		b.ok(admintest.Of(b.running().Host).Lifecycle.SetAside(ctx, "copy"))
		b.ok(nil, b.running().Host.Admin().ReuseKeyspaceName(ctx, "copy", flotilla.ReuseOptions{}))
		b.ok(b.tryFollow("copy", o))
		if got := valueAt(b.copy); got != "new tenant" {
			t.Errorf("the value is %q", got)
		}
	})
}

// The link and its source are made to be as version 0.4 has left them: the link has no tenant id,
// and that of the source is its cluster id.
func TestLinkFromBeforeTheUpgradeKnowsItsSourceAfterARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestClusterOf(t, clusterAtLevel(t, level.MinServing, 1), 1)
		host := w.Node(1).Host
		original, _ := host.View().Keyspace("default")
		w.ok(nil, admintest.Of(host).SetTenant(t.Context(), original, link.ClusterID(host.View(), original)))
		w.put("k", "saved")
		saved := w.saved("default")
		w.follow(link.Options{})
		w.put("k", "mistake")
		w.awaitValue("mistake")
		w.setProxies(refuse) // so the link cannot learn the tenant id
		w.Kill(1)
		w.Restart(1)

		id, _ := w.Node(1).Host.View().Keyspace("copy")
		l, _, err := w.Node(1).Keyspaces.ReadLink(t.Context(), id)
		w.ok(l, err)
		l.Options = []byte("\x93\xa0\x00\xc3")
		asOf04 := linkwire.Change{Step: linkwire.Configure, Source: l.Source}
		l, _, err = w.Node(1).Keyspaces.ChangeLink(t.Context(), id, 0, asOf04)
		w.ok(l, err)
		w.Kill(1)
		w.Restart(1)

		w.restore("default", saved, false)
		w.setProxies(pass)
		w.awaitValue("saved")
	})
}

func TestRebuiltSourceIsFencedAndAStrangerIsNot(t *testing.T) {
	twoSites(t, func(t *testing.T, a, b *testCluster) {
		path := a.archived()
		b.setProxies(refuse)
		b.wantSwitch(link.SwitchOptions{SourceLost: true})
		a.bootstrapAgain()
		b.setProxies(pass)
		time.Sleep(15 * time.Second)
		a.put("k", "stranger")
		b.awaitProblem(link.Unfenced)

		a.Kill(1)
		a.rebuild(path, time.Now())
		b.source = a.source
		b.awaitCurrent() // the restore has raised the source's revision, but that is no write
		b.wantWriter("copy")
	})
}

func TestStandbyIsNotCurrentIfClientsMayWriteElsewhere(t *testing.T) {
	twoSites(t, func(t *testing.T, a, b *testCluster) {
		ctx := t.Context()
		wantMoved := func(text string) {
			t.Helper()
			b.within(time.Minute, text, func() bool {
				r := b.report()
				return len(r.Troubles) == 1 && r.Troubles[0].Kind == link.Moved &&
					strings.Contains(r.Troubles[0].Detail, text) && r.Lag > time.Second
			})
		}
		id, _ := a.running().Host.View().Keyspace("default")
		// as a node that is cut off from group 0 sees a restore
		a.ok(a.running().Host.Group(id).Propose(ctx, mvccwire.Retire(true)))
		b.wantSwitch(despiteWriters, "source")
		wantMoved("a restore has replaced")
		a.ok(a.running().Host.Group(id).Propose(ctx, mvccwire.Retire(false)))
		b.awaitCurrent()

		other := newTestClusterOf(t, a.Beside(etcdtest.Options{}), 1)
		other.Create("default")
		other.setProxies(refuse)
		b.follow(link.Options{Endpoints: append(a.endpoints(), other.endpoints()...)})
		other.setProxies(pass)
		wantMoved("another cluster takes writes")
		b.wantSwitch(despiteWriters, "source")
		other.setProxies(refuse)
		b.awaitCurrent()

		a.follow(link.Options{})
		a.wantSwitch(despiteWriters)
		wantMoved("another keyspace has taken over")
	})
}

// backTo returns the options with which a keyspace follows the keyspace name of w.
func (w *testCluster) backTo(name string) link.Options {
	dir := w.t.TempDir()
	w.ok(nil, os.WriteFile(filepath.Join(dir, "server-name"), []byte(name+"."+etcdtest.Domain), 0o600))
	return link.Options{Endpoints: []string{"http://" + w.Node(1).Addr}, Credentials: dir}
}

// wayBack is one way in which the keyspace at b takes over, before the one at a follows it.
type wayBack struct {
	name     string
	takeOver func(a, b *testCluster)
	// keepsOld says that the old content of a is kept until the operator deletes it.
	keepsOld bool
	// hidden says that b does not see the way back, so its link is still there afterwards.
	hidden bool
	// then, if set, goes on from there.
	then func(t *testing.T, a, b *testCluster)
}

func TestFencedKeyspaceBecomesTheStandbyOfItsSuccessor(t *testing.T) {
	for _, way := range []wayBack{
		{
			name:     "planned",
			takeOver: func(_, b *testCluster) { b.wantSwitch(despiteWriters) },
		},
		{
			name: "finished",
			takeOver: func(_, b *testCluster) {
				b.wantSwitch(despiteWriters)
				b.ok(nil, b.finish(link.FinishOptions{}))
			},
			keepsOld: true,
		},
		{
			name: "stray write",
			takeOver: func(a, b *testCluster) {
				b.setProxies(refuse)
				b.wantSwitch(link.SwitchOptions{SourceLost: true})
				a.put("k", "stray")
				b.setProxies(pass)
				b.awaitProblem(link.Written)
			},
			keepsOld: true,
			hidden:   true,
			then:     wantNoFenceFromAnOldLink,
		},
	} {
		t.Run(way.name, func(t *testing.T) { twoSites(t, way.run) })
	}
}

func (way wayBack) run(t *testing.T, a, b *testCluster) {
	ctx, back := t.Context(), b.backTo("copy")
	a.ok(nil, a.Client().SetKeyspace(ctx, "default", "audit-writes", "on"))
	b.Create("unrelated")
	if _, err := a.tryFollow("default", b.backTo("unrelated")); !errors.Is(err, flotilla.ErrKeyspaceExists) {
		t.Fatalf("without a fence: %v", err)
	}
	way.takeOver(a, b)

	b.ok(b.copy.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte("at b")}))
	_, err := a.tryFollow("default", b.backTo("unrelated"))
	a.wantErrorWith("cannot show that it has taken over", err)

	notes, err := a.tryFollow("default", back)
	a.ok(notes, err)
	id, _ := a.running().Host.View().Keyspace("default")
	g, _ := a.running().Host.View().FindGroup(id)
	if valueAt(a.source) != "at b" || !g.Settings.AuditWrites {
		t.Errorf("the value is %q, and the settings are %+v", valueAt(a.source), g.Settings)
	}
	if way.hidden {
		b.setProxies(refuse)
	}

	// until the node has asked the old keyspace whether it is retired
	time.Sleep(16 * time.Second)
	status, err := a.Client().Survey(ctx)
	a.ok(status, err)
	kept := slices.ContainsFunc(status.Findings, func(f protocol.Finding) bool {
		return f.Code == findings.ReplacedKept.Code
	})
	if kept != way.keepsOld || kept != strings.Contains(notes, "until you delete it") || len(a.replaced()) != 1 {
		t.Errorf("the notes are %q, and the findings %+v", notes, status.Findings)
	}

	l, _, _ := b.running().Keyspaces.ReadLink(ctx, b.id())
	if (l.State == linkwire.Switched) != way.hidden {
		t.Errorf("the link at b is %+v", l)
	}
	if way.then != nil {
		way.then(t, a, b)
	}
}

// wantNoFenceFromAnOldLink lets a take over again while b is down, and still has its old link.
func wantNoFenceFromAnOldLink(t *testing.T, a, b *testCluster) {
	_, err := b.tryFollow("copy", link.Options{Endpoints: []string{"http://" + a.Node(1).Addr}})
	b.wantErrorWith("a follower itself", err)
	b.Kill(1)
	id, _ := a.running().Host.View().Keyspace("default")
	result, err := a.links().Switch(t.Context(), id, link.SwitchOptions{SourceLost: true})
	a.ok(nil, errors.Join(err, result.Refusal()))
	// so b stays unfenced, and would raise its fence again
	a.ok(a.links().Finish(t.Context(), id, link.FinishOptions{Force: true}))
	b.setProxies(pass)
	b.Restart(1)
	time.Sleep(15 * time.Second)
	a.put("k", "not fenced again")
}

// moment is the state of a keyspace at a time.
type moment struct {
	phase, name string
	site        *testCluster
	at          time.Time
	sum         [sha256.Size]byte
}

func TestEveryPhaseOfAFailoverAndOfTheWayBackIsRestoredExactly(t *testing.T) {
	twoSites(t, func(t *testing.T, a, b *testCluster) {
		ctx := t.Context()
		buckets := map[*testCluster]string{a: t.TempDir(), b: t.TempDir()}
		var moments []moment
		record := func(phase string, site *testCluster, name string) {
			// the backup does not tell apart commands that are closer
			time.Sleep(250 * time.Millisecond)
			h, err := site.running().Host.Admin().HashKeyspace(ctx, name)
			site.ok(h, err)
			moments = append(moments, moment{phase, name, site, time.Now(), h.Sum})
			time.Sleep(250 * time.Millisecond)
		}
		recordBoth := func(phase string) {
			time.Sleep(11 * time.Second) // until a new group has its base
			record(phase, a, "default")
			record(phase, b, "copy")
		}
		for site, dir := range buckets {
			site.ok(nil, site.Client().ConfigureBackup(ctx, catalog.Backup{To: dir}))
		}

		saved := a.saved("default")
		a.put("k", "mistake")
		recordBoth("following")
		a.restore("default", saved, false)
		b.awaitValue("saved")
		recordBoth("new copy")
		b.setProxies(refuse)
		b.wantSwitch(link.SwitchOptions{SourceLost: true})
		a.put("k", "stray")
		b.ok(b.copy.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte("promoted")}))
		recordBoth("promoted")
		b.setProxies(pass)
		recordBoth("fenced")
		a.ok(a.tryFollow("default", b.backTo("copy")))
		recordBoth("turned around")
		id, _ := a.running().Host.View().Keyspace("default")
		a.links().AfterStep(func(p crashpoint.Point) {
			if p == crashpoint.SwitchFenced {
				record("switching", a, "default")
			}
		})
		result, err := a.links().Switch(ctx, id, despiteWriters)
		a.ok(nil, errors.Join(err, result.Refusal()))
		a.put("k", "back")
		recordBoth("switched")
		a.ok(a.links().Finish(ctx, id, link.FinishOptions{}))
		b.follow(link.Options{})
		recordBoth("finished")

		time.Sleep(11 * time.Second) // until all is shipped
		readers := map[*testCluster]*backup.Reader{}
		for site, dir := range buckets {
			readers[site], err = backup.Open(ctx, backup.Source{
				URL:     dir,
				TempDir: t.TempDir(),
			})
			site.ok(nil, err)
			defer readers[site].Close()
			all, err := readers[site].Saved(ctx, time.Time{})
			site.ok(all, err)
			if len(all.Faults) > 0 {
				t.Errorf("a restore of the cluster has the faults %q", all.Faults)
			}
			site.ok(nil, readers[site].Verify(ctx, "", nil, func(v backup.Verdict) { site.ok(nil, v.Err) }))
		}

		for _, m := range moments {
			s, err := readers[m.site].Restore(ctx, m.name, backup.Moment{Time: m.at})
			if err != nil {
				t.Errorf("%s, %s: %v", m.phase, m.name, err)
				continue
			}

			var restored bytes.Buffer
			a.ok(s.WriteTo(&restored))
			a.ok(nil, s.Close())
			if sha256.Sum256(restored.Bytes()) != m.sum {
				t.Errorf("%s, %s: revision %d is not the state of that moment", m.phase, m.name, s.Revision)
			}

			// a linked state must also make a keyspace of its own
			if m.phase == "switching" || m.phase == "promoted" {
				a.ok(a.running().Host.Admin().RestoreKeyspace(
					ctx,
					m.phase+"-"+m.name,
					&restored,
					flotilla.RestoreOptions{State: true},
				))
			}
		}
	})
}

// A restore of the old primary takes its counts back and compacts its history, so neither shows
// what it has done since the failover.
func TestRestoreOfTheOldPrimaryHidesNoChange(t *testing.T) {
	for _, change := range []string{"a role", "a deletion"} {
		twoSites(t, func(t *testing.T, a, b *testCluster) {
			addRole := func(name string) {
				a.ok(a.source.RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: name}))
			}
			saved := a.saved("default")
			if change == "a role" {
				addRole("copied")
				time.Sleep(7 * time.Second) // users are polled
			}

			b.setProxies(refuse)
			b.wantSwitch(link.SwitchOptions{SourceLost: true})
			if change == "a deletion" {
				a.ok(a.source.DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("k")}))
				saved = a.saved("default")
			}
			a.restore("default", saved, false)
			if change == "a role" {
				addRole("only at a")
			}
			b.setProxies(pass)
			b.within(time.Minute, "the fence", func() bool { return b.report().Link.Fenced })
			if change == "a role" {
				b.wantErrorWith(`the role "copied"`, b.finish(link.FinishOptions{}))
			}

			notes, err := a.tryFollow("default", b.backTo("copy"))
			if err != nil || !strings.Contains(notes, "until you delete it") {
				t.Errorf("after %s, the way back says %q, %v", change, notes, err)
			}
		})
	}
}

// A forced switch raises the successor's revision, which must not be taken for a loss.
func TestWayBackAfterAFailoverThatLostNothingLetsTheOldContentExpire(t *testing.T) {
	twoSites(t, func(t *testing.T, a, b *testCluster) {
		b.setProxies(refuse)
		b.wantSwitch(link.SwitchOptions{SourceLost: true})
		b.setProxies(pass)
		b.within(time.Minute, "the fence", func() bool { return b.report().Link.Fenced })

		notes, err := a.tryFollow("default", b.backTo("copy"))
		if err != nil || !strings.Contains(notes, "for a day") {
			t.Errorf("the way back says %q, %v", notes, err)
		}
	})
}

// Turning Auth on raises no count of changes to users and roles.
func TestAuthThatOnlyTheOldPrimaryHasTurnedOnIsALostChange(t *testing.T) {
	simulate(t, 1, func(t *testing.T, a *testCluster) {
		ctx, dir := t.Context(), t.TempDir()
		a.ok(a.source.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "root"}))
		a.ok(a.source.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
		for _, file := range []string{"user", "password"} {
			a.ok(nil, os.WriteFile(filepath.Join(dir, file), []byte("root"), 0o600))
		}
		b := a.standbySite(1)
		b.follow(link.Options{Credentials: dir})

		b.setProxies(refuse)
		b.wantSwitch(link.SwitchOptions{SourceLost: true})
		a.ok(a.source.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		b.setProxies(pass)
		b.awaitProblem(link.Written)
		b.wantErrorWith("Auth is on at only one", b.finish(link.FinishOptions{}))

		notes, err := a.tryFollow("default", b.backTo("copy"))
		if err != nil || !strings.Contains(notes, "until you delete it") {
			t.Errorf("the way back says %q, %v", notes, err)
		}
	})
}
