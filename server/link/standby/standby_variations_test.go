//go:build integration

package standby_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link/source"
)

func TestADeclarationWarnsOfLowerLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newSite(t, 1, func(o etcdtest.Options) *etcdtest.Cluster {
			o.Server = func(c *etcd.Config) { c.Limits.RequestBytes, c.Limits.TxnOps = 3<<20, 500 }
			return etcdtest.Simulate(t, o)
		})
		b := newSite(t, 1, a.OtherSite)
		lower := fmt.Sprint(b.apply("%s", a.declaration("")).Standby.Warnings)
		higher := fmt.Sprint(a.apply("%s", b.declaration("")).Standby.Warnings)
		for _, want := range []string{
			"requests of 3MiB", "at the source run `flotilla keyspace set NAME max-request-bytes 3MiB`",
			"500 operations", "set NAME max-txn-ops 500`",
		} {
			if !strings.Contains(lower, want) || strings.Contains(higher, want) {
				t.Errorf("want %q in %s, and not in %s", want, lower, higher)
			}
		}
	})
}

func TestACopyHasTheLimitsOfItsOriginal(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("prod")
		a.apply(`{cluster: {settings: {write-rate: 1MiB/s}},
			keyspaces: [{name: prod, settings: {write-rate: off, max-txn-ops: 1024, max-request-bytes: 3Mi}}]}`)
		warnings := fmt.Sprint(b.apply("%s", a.declaration("except: [default]")).Standby.Warnings)
		if !strings.Contains(warnings, "write-rate is off here and 1MiB/s at the source") {
			t.Errorf("the cluster's rate is not copied, and the warnings are %s", warnings)
		}
		b.awaitCopies("prod")
		hasTheSameSettings := func() bool { return maps.Equal(a.policy("prod").Settings, b.policy("prod").Settings) }
		b.within(30*time.Second, "the copy of the limits", hasTheSameSettings)

		a.apply("keyspaces: [{name: prod, settings: {write-rate: default, max-txn-ops: default}}]")
		b.within(30*time.Second, "the return to the defaults", hasTheSameSettings)

		// A standby takes any limit that it hears of for the keyspace's own, so defaults stay out.
		described, err := a.Node(1).Keyspaces.Site(a.ctx(), ops.Port{}, nil)
		a.ok(described, err)
		told := fmt.Sprint(described.Description.Keyspaces[1].Settings)
		if !strings.Contains(told, "max-request-bytes 3MiB") || strings.Contains(told, "write-rate") {
			t.Errorf("a standby is told %s", told)
		}
	})
}

func TestTheRoleStandbyCannotWrite(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("prod")
		conn := a.Dial(1, "prod", etcdtest.WithTLS(a.ClientTLS(pki.StandbyRights())))
		kv, leases, ctx := pb.NewKVClient(conn), pb.NewLeaseClient(conn), a.ctx()
		put := &pb.PutRequest{Key: []byte("k")}
		errOf := func(_ any, err error) error { return err }
		for call, err := range map[string]error{
			"put": errOf(kv.Put(ctx, put)),
			"txn": errOf(kv.Txn(ctx, &pb.TxnRequest{
				Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}},
			})),
			"delete":  errOf(kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("k")})),
			"compact": errOf(kv.Compact(ctx, &pb.CompactionRequest{Revision: 2})),
			"grant":   errOf(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 10})),
			"revoke":  errOf(leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1})),
			"role":    errOf(pb.NewAuthClient(conn).RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "r"})),
		} {
			if err == nil || !strings.Contains(err.Error(), "permission denied") {
				t.Errorf("%s: %v", call, err)
			}
		}

		if c, err := client.Dial(ctx, a.NativeConfig(1, pki.StandbyRights())); err == nil {
			t.Errorf("the native port lets it in: %v", c.Close())
		}

		tenant := a.Dial(1, "prod", etcdtest.WithTLS(a.ClientTLS(ofKeyspace("prod"))))
		for _, method := range []string{ops.SiteMethod, source.KeyspacePath + "default" + pb.KV_Range_FullMethodName} {
			err := tenant.Invoke(ctx, method, &pb.RangeRequest{Key: []byte("k")}, new(pb.RangeResponse))
			if !strings.Contains(fmt.Sprint(err), "PermissionDenied") {
				t.Errorf("a tenant calls %s: %v", method, err)
			}
		}

		for file, want := range map[string]string{
			b.declaration(""): "this cluster itself",
			strings.Replace(a.declaration(""), "credentials: \"", "credentials: \"/missing",
				1): "must exist at every node",
			"standby: {of: ['127.0.0.1:1']}":                                             "unreachable",
			"standby: {of: ['127.0.0.1:2']}":                                             "not the UDP ports",
			fmt.Sprintf("standby: {of: [%s]}", strings.TrimPrefix(a.URL(1), "https://")): "needs `credentials`",
			a.declaration("keyspaces: [Prod]"):                                           "can match no keyspace",
			a.declaration("") + "keyspaces: [{name: prod}]":                              "an empty one would be in the way",
			"standby: {of: ['https://127.0.0.1:1/keyspace/prod']}":                       "names one keyspace",
		} {
			_, err := b.prepare("%s", file)
			if !errors.Is(err, declared.ErrInvalid) || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %s", file, err, want)
			}
		}
	})
}

func TestPolicyFollowsTheSource(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		shared := etcdtest.NewAuthority(t, "shared")
		next := etcdtest.NewAuthority(t, "next")
		a.fill("prod-a", "prod-z", "staging")
		a.Trust("prod-z", shared)
		a.Trust("prod-a", shared)
		a.Trust("staging", shared)
		app := shared.Issue("app")
		leaked := shared.Issue("leaked")
		own := a.certificate(ofKeyspace("prod-a"))
		a.ok(nil, a.admin.Revoke(a.ctx(), certauth.RevocationOf(leaked.Leaf)))
		file := a.declaration(`keyspaces: ["prod-*"]`)
		if p := b.apply("%s", file); !slices.Equal(p.Standby.Copy, []string{"prod-a", "prod-z"}) {
			t.Errorf("the plan is %+v", p.Standby)
		}

		a.apply("%s", b.declaration(""))
		b.awaitCopies("prod-a", "prod-z")
		b.wantValue(app, "", "prod-z")
		b.wantRefusal(leaked, "", "revoked")

		a.apply("keyspaces: [{name: prod-a, quota: 1Gi, open: true, settings: {compaction: 1h}, trust: [pem: %q]}]",
			pemOf(next))
		a.ok(nil, a.admin.Revoke(a.ctx(), certauth.RevocationOf(own.Leaf)))
		a.ok(nil, a.admin.Unrevoke(a.ctx(), certauth.RevocationOf(leaked.Leaf)))
		a.fill("prod-new")
		b.awaitCopies("prod-a", "prod-new", "prod-z")
		if got := b.policy("prod-a"); got.Quota != 1<<30 || !got.Open || got.Settings["compaction"] != "1h" {
			t.Errorf("the copy has %+v", got)
		}

		b.wantValue(next.Issue("app"), "", "prod-a")
		b.wantRefusal(app, "prod-a", "does not trust")
		// prod-z is the only one here that trusts the CA
		b.wantRefusal(app, "staging", "does not trust")
		b.wantRefusal(own, "prod-a", "revoked")
		settle()
		a.wantValue(leaked, "", "prod-z")
		b.wantValue(leaked, "", "prod-z")

		applied := b.view().Applied
		var dump strings.Builder
		state, err := declared.ReadAll(b.ctx(), b.admin)
		b.ok(state, err)
		b.ok(nil, state.File().WriteYAML(&dump))
		for _, text := range []string{file, dump.String()} {
			if p := b.apply("%s", text); len(p.Changes) > 0 || p.Standby == nil {
				t.Errorf("%s changes %v", text, p.Changes)
			}
		}

		settle()
		if b.view().Applied != applied {
			t.Errorf("an idle standby has made %d entries in group 0", b.view().Applied-applied)
		}

		a.ok(nil, a.admin.DeleteKeyspaceAndRevoke(a.ctx(), "prod-new"))
		b.awaitFinding("standby_orphan", "keyspace prod-new: it was deleted")
		b.wantValue(b.certificate(pki.AllRights()), "prod-new", "prod-new")
		_, back := a.view().Keyspace("prod-new")
		if back || !slices.Equal(b.show(ops.StandbyRequest{}).Orphans, []string{"prod-new"}) {
			t.Errorf("back at the source: %t; %+v", back, b.show(ops.StandbyRequest{}))
		}
	})
}

// The link is made by hand. Its URLs name no keyspace, and its credentials cannot read a suspended
// one. So it is still linked to the predecessor of the original when the declaration comes.
func TestADeclarationTakesOverTheCopyOfARestoredOriginal(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("prod")
		credentials := t.TempDir()
		bundle, err := a.CA.IssueClientWithRights("test", ofKeyspace("prod"), time.Hour)
		a.ok(bundle, err)
		a.ok(nil, bundle.WriteDir(credentials))
		b.ok(ops.Follow.Call(b.ctx(), b.admin, ops.FollowRequest{
			Keyspace: "prod",
			Source:   ops.Source{Endpoints: []string{a.URL(1)}, Credentials: credentials},
		}))
		before, _ := b.view().Keyspace("prod")

		var file bytes.Buffer
		a.ok(a.admin.ExportKeyspace(a.ctx(), "prod", &file))
		a.apply("keyspaces: [{name: prod, suspended: true, quota: 1Gi}]")
		a.ok(a.admin.RestoreKeyspace(a.ctx(), "prod", &file, client.RestoreOptions{Replace: true}))
		b.awaitFinding("source_suspended")

		if p := b.apply("%s", a.declaration("except: [default]")); len(p.Standby.Conflicts) > 0 {
			t.Errorf("the plan is %+v", p.Standby)
		}
		b.awaitCopies("prod")
		if got := b.policy("prod"); !got.Suspended || got.Quota != 1<<30 {
			t.Errorf("the copy has %+v", got)
		}

		a.apply("keyspaces: [{name: prod, suspended: false}]")
		b.within(time.Minute, "a new copy", func() bool {
			now, _ := b.view().Keyspace("prod")
			return now != before
		})
		b.awaitGreen()
	})
}

func TestADeletionAtTheSourceOutlastsARestart(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("back", "gone")
		b.apply("%s", a.declaration(""))
		b.awaitCopies("back", "default", "gone")
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "back"))
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "gone"))
		b.awaitFinding("standby_orphan", "back", "gone")
		settle()
		if len(b.findings()) != 1 {
			t.Errorf("one cause has the findings %q", b.findings())
		}

		a.fill("back")
		b.awaitFinding("source_replaced", "keyspace back")

		a.stop()
		b.stop()
		b.restart()
		b.awaitFinding("source_unreachable")
		if p := b.show(ops.StandbyRequest{Cached: true}); !slices.Equal(p.Orphans, []string{"gone"}) {
			t.Errorf("a failover would get the plan %+v", p)
		}
	})
}

func TestACopyOfAFencedKeyspaceTakesWrites(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		b.apply("%s", a.declaration(""))
		b.awaitCopies("default")
		b.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "default")
		made, err := a.admin.CopyKeyspace(a.ctx(), "default", "look", 0)
		a.ok(made, err)
		if strings.Contains(fmt.Sprint(made.Notes), "fenced") {
			t.Errorf("the notes are %q", made.Notes)
		}
		admin := a.certificate(pki.AllRights())
		a.ok(nil, a.put(admin, "look", "new"))
		if a.put(admin, "default", "stray") == nil {
			t.Error("the original has lost its fence")
		}
		b.awaitCopies("look")
	})
}

func TestARebuiltSourceDeletesAndLoosensNothing(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("prod", "paused")
		a.apply("keyspaces: [{name: paused, suspended: true}]")
		leaked := a.certificate(ofKeyspace("prod"))
		admin := b.certificate(pki.AllRights())
		a.ok(nil, a.admin.Revoke(a.ctx(), certauth.RevocationOf(leaked.Leaf)))
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies("paused", "prod")

		a.stop()
		rebuilt := newSite(t, 1, func(o etcdtest.Options) *etcdtest.Cluster {
			o.Replaces = a.Cluster
			return a.Beside(o)
		})
		b.awaitFinding("standby_orphan", "paused")
		settle()
		if b.view().Standby().HistoryHash == rebuilt.view().HistoryHash() {
			t.Error("the source is accepted before it has its keyspaces, whose access would then be copied unchecked")
		}

		rebuilt.apply("keyspaces: [{name: paused, open: true}]")
		b.awaitFinding("standby_orphan", "keyspace prod: the source lacks it")
		settle()
		b.wantValue(admin, "prod", "prod")
		b.wantRefusal(leaked, "prod", "revoked")
		got, p := b.policy("paused"), b.show(ops.StandbyRequest{})
		if !got.Suspended || got.Open || len(p.Orphans) > 0 {
			t.Errorf("the copy has %+v, and the plan is %+v", got, p)
		}
	})
}

// A source that was restored has its earlier history hash in the standby's declaration, and
// the access rules of its backup.
func TestARestoredSourceLoosensNothingUntilItIsAccepted(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.apply("keyspaces: [{name: default, suspended: true}]")
		file := a.declaration("")
		b.apply("%s", file)
		b.awaitCopies("default")
		earlier := b.view().Standby()
		earlier.HistoryHash += 2
		b.apply("standby: none")
		a.ok(nil, a.admin.Revoke(a.ctx(), certauth.RevocationOf(a.certificate(ofKeyspace("default")).Leaf)))
		p, err := b.prepare("%s", file)
		if err != nil || !slices.Equal(p.Standby.Update, []string{"default"}) {
			t.Errorf("a copy that lacks a revocation counts as current: %v", err)
		}

		a.apply("keyspaces: [{name: default, suspended: false}]")
		b.ok(ops.SetStandby.Call(b.ctx(), b.admin, earlier))
		b.awaitFinding("standby_incomplete", "keyspace default: the source was rebuilt or restored")
		if !b.policy("default").Suspended {
			t.Error("the suspension has ended")
		}
		if p := b.apply("%s", file); len(p.Changes) != 1 || len(p.Rights) != 1 {
			t.Errorf("the changes are %v, and the warnings %q", p.Changes, p.Rights)
		}
		b.awaitCopies("default")
		b.awaitGreen()
	})
}

func TestTheNextLeaderGoesOn(t *testing.T) {
	twoSites(t, 1, 3, func(t *testing.T, a, b *site) {
		b.Create("default")
		a.fill("default", "one")
		b.cut.Store(math.MaxUint64)
		file := a.declaration("")
		f, err := declared.Parse("f", file, "")
		b.ok(f, err)
		b.ok(ops.SetStandby.Call(b.ctx(), b.admin, catalog.Standby{
			Of:          f.Standby.Of,
			Credentials: f.Standby.Credentials,
		}))
		if len(b.findings()) != 1 {
			t.Errorf("right after the declaration, the findings are %q", b.findings())
		}

		b.awaitFinding("source_unreachable")
		p := b.show(ops.StandbyRequest{Cached: true})
		if !strings.Contains(fmt.Sprint(p.Problems), "no list") {
			t.Errorf("a failover would not be told that the source's keyspaces are unknown: %+v", p)
		}

		leader, err := b.Node(1).Host.Group(0).WaitLeader(b.ctx())
		b.ok(leader, err)
		b.cut.Store(1 << leader) // the others take over
		b.awaitFinding("standby_conflict", "keyspace default: an empty keyspace")
		b.cut.Store(0)
		b.awaitCopies("one")

		leader, err = b.Node(1).Host.Group(0).WaitLeader(b.ctx())
		b.ok(leader, err)
		b.Kill(leader)
		time.Sleep(5 * time.Second) // the elections
		b.admin = b.Client()
		b.ok(nil, b.admin.DeleteKeyspace(b.ctx(), "default"))
		b.reuse("default")
		b.awaitCopies("default", "one")
		b.wantValue(a.certificate(ofKeyspace("default")), "default", "default")

		a.stop()
		b.awaitFinding("source_unreachable")
		settle()
		if len(b.findings()) != 1 {
			t.Errorf("one cause has the findings %q", b.findings())
		}
	})
}

// The restored cluster may be a drill, so it follows no new keyspace and fences nothing, until it
// is declared the standby again.
func TestARestoredStandbyWaitsForItsDeclaration(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		file := a.declaration("")
		b.apply("%s", file)
		b.awaitCopies("default")
		restored := b.restored()
		a.fill("later")
		settle()
		if _, found := restored.view().Keyspace("later"); found || len(restored.view().Missing()) != 1 {
			t.Errorf("it follows a new keyspace: %t; it misses %v", found, restored.view().Missing())
		}

		restored.wantValue(a.certificate(ofKeyspace("default")), "default", "")

		restored.isNoDrill = true
		restored.apply("%s", file)
		restored.awaitCopies("default", "later")
		restored.isNoDrill = false
		restored.apply("%s", file) // the flag is needed once
		restored.awaitGreen()
		a.stop()
		restored.switchOver(ops.SwitchRequest{SourceLost: true}, "default")
		a.restart()
		restored.within(30*time.Second, "the fence", func() bool {
			return strings.Contains(fmt.Sprint(a.put(a.certificate(pki.AllRights()), "default", "stray")), "corrupt")
		})
		if missing := restored.view().Missing(); len(missing) > 0 {
			t.Errorf("it still misses %v", missing)
		}
	})
}

// A drill is given the site's usual file, also after `standby: none` has ended its missing
// declaration.
func TestADrillWithTheUsualFileFencesNothing(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		file := a.declaration("")
		b.apply("%s", file)
		b.awaitCopies("default")
		drill := b.restored()
		for range 2 {
			if _, err := drill.prepare("%s", file); !strings.Contains(fmt.Sprint(err), "--not-a-drill") {
				t.Fatalf("what may be a drill gives %v", err)
			}
			drill.apply("standby: none")
		}

		a.stop()
		drill.switchOver(ops.SwitchRequest{SourceLost: true}, "default")
		a.restart()
		time.Sleep(30 * time.Second) // a link that fences has reached the source by now
		a.ok(nil, a.put(a.certificate(pki.AllRights()), "default", "real"))
	})
}

// The disaster that has the standby restored may have taken its source too.
func TestARestoredStandbyIsDeclaredWithoutItsSource(t *testing.T) {
	for name, isDeclaredFirst := range map[string]bool{"before the failover": true, "after it": false} {
		t.Run(name, func(t *testing.T) {
			twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
				file := a.declaration("")
				b.apply("%s", file)
				b.awaitCopies("default")
				restored := b.restored()
				a.stop()
				_, err := restored.prepare("standby: {of: [127.0.0.9], credentials: %q}", a.StandbyCredentials())
				if !strings.Contains(fmt.Sprint(err), "as its links name it") {
					t.Errorf("a wrong address gives %v", err)
				}
				if _, err := restored.prepare("%s", file); !strings.Contains(fmt.Sprint(err), "--not-a-drill") {
					t.Errorf("what may be a drill gives %v", err)
				}
				restored.isNoDrill = true

				if isDeclaredFirst {
					restored.apply("%s", file)
				}
				restored.switchOver(ops.SwitchRequest{SourceLost: true}, "default")
				if !isDeclaredFirst {
					restored.awaitFinding("source_unfenced", "apply its declaration")
					restored.apply("%s", file)
					restored.awaitFinding("source_unfenced", "not fenced yet")
				}
				restored.apply("standby: none")

				a.restart()
				restored.within(30*time.Second, "the fence", func() bool {
					return strings.Contains(fmt.Sprint(a.put(a.certificate(pki.AllRights()), "default", "stray")), "corrupt")
				})
			})
		})
	}
}

// After a rehearsed failover, the site's usual file would fence production with no further command.
func TestAPromotedDrillIsNotDeclaredBesideItsSource(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		file := a.declaration("")
		b.apply("%s", file)
		b.awaitCopies("default")
		restored := b.restored()
		a.stop()
		restored.switchOver(ops.SwitchRequest{SourceLost: true}, "default")
		a.restart()
		settle()
		if _, err := restored.prepare("%s", file); !strings.Contains(fmt.Sprint(err), "would fence keyspace default") {
			t.Errorf("what may be a drill gives %v", err)
		}

		restored.isNoDrill = true
		restored.apply("%s", file)
		restored.within(30*time.Second, "the fence", func() bool {
			return strings.Contains(fmt.Sprint(a.put(a.certificate(pki.AllRights()), "default", "stray")), "corrupt")
		})
	})
}

// The rebuilt machines of a restored standby may keep the credentials in another place.
func TestAPromotedLinkFencesWithTheDeclaredCredentials(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		old := filepath.Join(t.TempDir(), "credentials")
		b.ok(nil, os.Symlink(a.StandbyCredentials(), old))
		b.apply("standby: {of: [%s], credentials: %q}", a.URL(1), old)
		b.awaitCopies("default")
		restored := b.restored()
		a.stop()
		restored.isNoDrill = true
		restored.apply("%s", a.declaration(""))
		restored.switchOver(ops.SwitchRequest{SourceLost: true}, "default")
		b.ok(nil, os.Remove(old))

		a.restart()
		restored.within(30*time.Second, "the fence", func() bool {
			return strings.Contains(fmt.Sprint(a.put(a.certificate(pki.AllRights()), "default", "stray")), "corrupt")
		})
	})
}
