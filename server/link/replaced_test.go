//go:build integration

package link_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

// untilCopiesAreJudged covers the 15 s until a runner's next try to retire and delete replaced
// copies, and the time in which the status learns of it.
const untilCopiesAreJudged = 17 * time.Second

// recoverInPlace does to the keyspace "default" what a recovery does that loses nothing.
func (w *testCluster) recoverInPlace() {
	id, _ := w.running().Host.View().Keyspace("default")
	first := mvccwire.Recover(revisions.Fresh(0, time.Now()), time.Now().UnixMilli())
	w.ok(w.running().Host.Group(id).Propose(w.t.Context(), first))
}

// The source comes back again and again, and its clients overwrite the key before the standby
// looks.
func TestReplacedCopyStaysIfItMayHaveLostWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(27 * 365 * 24 * time.Hour) // the clock gives revisions from 2025 on
		ctx := t.Context()
		a := newTestClusterOf(t, etcdtest.Simulate(t, etcdtest.Options{}), 1)
		b := a.standbySite(1)
		a.put("other", "saved")
		a.put("k", "saved")
		a.ok(a.source.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "u", Password: "saved"}))
		b.follow(link.Options{})

		addRole := func(name string) func() {
			return func() { a.ok(a.source.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name})) }
		}
		setPassword := func(password string) func() {
			return func() {
				a.ok(a.source.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{Name: "u", Password: password}))
			}
		}

		var kept []flotilla.GroupID
		for _, c := range []struct {
			name string
			// lost is what only the standby gets, and unseen what only the source has. The source
			// gets later after it has come back, and before the standby looks.
			lost, unseen, later func()
		}{
			{name: "nothing is lost"},
			{name: "an update", lost: func() { a.put("k", "lost") }},
			{name: "a new key", lost: func() { a.put("new", "lost") }},
			{name: "a deletion", lost: func() {
				a.ok(a.source.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("other")}))
			}},
			{name: "a role", lost: addRole("r")},
			{name: "a role, and another is added", lost: addRole("lost"), later: addRole("later")},
			{name: "a password, and another is set", lost: setPassword("lost"), later: setPassword("later")},
			{name: "the standby has lagged", unseen: func() { a.put("k", "unseen") }},
			// This looks like a lost deletion of the role.
			{name: "a role is added after a recovery", later: addRole("new")},
		} {
			var saved bytes.Buffer
			a.ok(saved.ReadFrom(a.saved("default")))
			if c.lost != nil {
				c.lost()
			}
			time.Sleep(7 * time.Second) // users are polled
			b.awaitCurrent()

			old := b.id()
			b.setProxies(refuse)
			if c.unseen != nil {
				c.unseen()
			}
			if c.lost != nil {
				a.restore("default", &saved, false)
			} else {
				a.recoverInPlace()
			}
			stays := c.lost != nil || c.later != nil
			if stays {
				kept = append(kept, old)
			}
			if c.later != nil {
				c.later()
			}
			a.put("k", c.name)
			b.setProxies(pass)
			b.awaitValue(c.name)

			time.Sleep(untilCopiesAreJudged)
			if b.id() == old || b.running().Keyspaces.Lifecycle().Retired(ctx, old) == stays {
				t.Errorf("%s: group %d has become %d, and the copies are %+v", c.name, old, b.id(), b.replaced())
			}
			status, err := b.Client().Survey(ctx)
			b.ok(status, err)
			named := slices.ContainsFunc(status.Findings, func(f protocol.Finding) bool {
				return f.Code == findings.ReplacedKept.Code
			})
			if named != (kept != nil) {
				t.Errorf("%s: the findings are %+v", c.name, status.Findings)
			}
		}

		// The runner of a new copy begins while that copy is empty.
		b.follow(link.Options{Anew: true})
		time.Sleep(untilCopiesAreJudged)
		for _, id := range kept {
			if b.running().Host.View().NameOf(id) == "" || b.running().Keyspaces.Lifecycle().Retired(ctx, id) {
				t.Errorf("a later runner has given up group %d", id)
			}
		}
	})
}

// wantKeptWith requires that the group old does not expire, and that a copy of it serves the value.
func (w *testCluster) wantKeptWith(old flotilla.GroupID, value string) {
	w.t.Helper()
	time.Sleep(untilCopiesAreJudged)
	g, _ := w.running().Host.View().FindGroup(old)
	if !g.IsKept() {
		w.t.Fatalf("group %d is not kept: %+v", old, g)
	}
	w.ok(w.Client().CopyKeyspace(w.t.Context(), g.Name, "look", 0))
	r, err := w.client(1, "look").Range(w.t.Context(), &pb.RangeRequest{Key: []byte("k")})
	if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != value {
		w.t.Errorf("its copy has %v, %v", r, err)
	}
}

func TestCopyThatAnOperatorReplacesIsKept(t *testing.T) {
	for name, replace := range map[string]func(b *testCluster){
		"anew": func(b *testCluster) { b.follow(link.Options{Anew: true}) },
		"diverged": func(b *testCluster) {
			diverge := linkwire.Change{Step: linkwire.Diverge, Cause: "test"}
			_, _, err := b.running().Keyspaces.ChangeLink(b.t.Context(), b.id(), 0, diverge)
			b.ok(nil, err)
			b.follow(link.Options{})
		},
		"set aside": func(b *testCluster) {
			b.ok(admintest.Of(b.running().Host).Lifecycle.SetAside(b.t.Context(), "copy"))
			b.follow(link.Options{})
		},
	} {
		t.Run(name, func(t *testing.T) {
			twoSites(t, func(t *testing.T, a, b *testCluster) {
				old := b.id()
				replace(b)
				a.put("k", "later")
				b.awaitValue("later")
				b.wantKeptWith(old, "saved")
			})
		})
	}
}

// The successor has copied every write of the old primary, and then loses one in a restore.
func TestFencedKeyspaceStaysIfItsSuccessorHasLostItsWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(27 * 365 * 24 * time.Hour) // the clock gives revisions from 2025 on
		a := newTestClusterOf(t, etcdtest.Simulate(t, etcdtest.Options{}), 1)
		b := a.standbySite(1)
		a.put("k", "saved")
		saved := a.saved("default")
		a.put("k", "lost")
		b.follow(link.Options{})
		b.wantSwitch(despiteWriters)
		b.restore("copy", saved, false)

		old, _ := a.running().Host.View().Keyspace("default")
		notes, err := a.tryFollow("default", b.backTo("copy"))
		if err != nil || !strings.Contains(notes, "until you delete it") {
			t.Fatalf("the way back says %q, %v", notes, err)
		}
		a.wantKeptWith(old, "lost")
	})
}

// The source may be lost before the first copy is made. Here a suspension holds that copy back.
func TestFencedKeyspaceDoesNotExpireBeforeTheFirstCopy(t *testing.T) {
	twoSites(t, func(t *testing.T, a, b *testCluster) {
		b.wantSwitch(despiteWriters)
		old, _ := a.running().Host.View().Keyspace("default")
		a.ok(nil, admintest.Of(a.running().Host).Lifecycle.SetSuspended(t.Context(), "default", true))
		notes, err := a.tryFollow("default", b.backTo("copy"))
		retired := a.running().Keyspaces.Lifecycle().Retired(t.Context(), old)
		if err != nil || !strings.Contains(notes, "until you delete it") || retired {
			t.Errorf("the old keyspace is retired: %t, and the way back says %q, %v", retired, notes, err)
		}
	})
}
