package standby_test

import (
	"crypto/tls"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

// Both sites hold their declarations from the start, so two failovers are all the commands
// that follow.
func TestThereAndBack(t *testing.T) {
	twoSites(t, 3, 1, func(t *testing.T, a, b *site) {
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "default"))
		a.fill("prod", "paused")
		a.apply("keyspaces: [{name: prod, quota: 1Gi, settings: {replication: 2, read-replicas: 1}}, {name: paused, suspended: true}]")
		ofA := a.certificate(ofKeyspace("prod"))
		ofB := b.certificate(ofKeyspace("young"))
		b.apply("%s", a.declaration(""))
		a.apply("%s", b.declaration(""))
		b.awaitCopies("paused", "prod")
		b.awaitGreen()
		a.awaitGreen()

		a.stop()
		b.awaitFinding("source_unreachable")
		settle()
		if len(b.findings()) != 1 {
			t.Errorf("one cause has the findings %q", b.findings())
		}
		if p := b.show(ops.StandbyRequest{Cached: true}); len(p.Current) != 2 {
			t.Errorf("without the source, the last plan is %+v", p)
		}

		b.switchOver(ops.SwitchRequest{SourceLost: true}, "prod", "paused")
		b.ok(nil, b.put(ofA, "prod", "at b"))
		b.fill("young")
		b.apply("keyspaces: [{name: prod, quota: 3Gi}]")

		a.restart()
		a.awaitCopies("paused", "prod", "young")
		if got := b.policy("prod").Quota; got != 3<<30 {
			t.Errorf("the declaration has changed the quota of a keyspace that has switched to %d", got)
		}

		b.awaitGreen()
		a.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "paused", "prod", "young")
		a.wantValue(ofA, "prod", "at b")
		a.ok(nil, a.put(ofB, "young", "at a"))
		a.wantRefusal(a.certificate(ofKeyspace("paused")), "paused", "suspended")
		if got := a.policy("prod"); got.Quota != 3<<30 || got.Settings["read-replicas"] != "1" {
			t.Errorf("back at the larger site: %+v", got)
		}

		b.awaitCopies("paused", "prod", "young")
		b.wantValue(ofB, "young", "at a")
		a.within(30*time.Second, "the end of the link", func() bool {
			_, err := pb.NewAuthClient(a.Dial(1, "prod")).RoleAdd(a.ctx(), &pb.AuthRoleAddRequest{Name: "r"})
			return err == nil
		})
		a.awaitGreen()
		b.awaitGreen()
	})
}

func TestCertificatesKeepExactlyTheirRights(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("prod", "taken")
		b.fill("taken")
		b.ok(nil, b.put(b.certificate(pki.AllRights()), "taken", "of b"))
		owner := a.certificate(ofKeyspace("prod"))
		reader := a.certificate(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "prod", ReadOnly: true})
		plan := b.apply("%s", a.declaration("except: [default]"))
		for _, want := range []string{"opens its copy here", "cannot verify the server certificate"} {
			if !strings.Contains(fmt.Sprint(plan.Standby.Warnings), want) {
				t.Errorf("no warning %q in %q", want, plan.Standby.Warnings)
			}
		}

		b.awaitCopies("prod")
		b.awaitFinding("standby_conflict", "keyspace taken: both")
		b.wantValue(reader, "prod", "prod")
		b.wantValue(b.certificate(ofKeyspace("taken")), "taken", "of b")
		b.wantRefusal(a.certificate(ofKeyspace("taken")), "taken", "")
		for _, rights := range []pki.Rights{
			pki.AllRights(),
			{Scope: pki.ScopeCluster, ReadOnly: true},
			pki.StandbyRights(),
		} {
			b.wantRefusal(a.certificate(rights), "prod", "")
		}

		bundle, err := a.CA.IssueClientWithRights("third", ofKeyspace("prod"), time.Hour)
		a.ok(bundle, err)
		third, err := bundle.Credentials()
		a.ok(third, err)
		b.wantRefusal(third.Certificate, "prod", "")

		b.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "prod")
		b.apply("standby: none")
		b.ok(nil, b.put(owner, "prod", "new"))
		err = b.put(reader, "prod", "newer")
		if err == nil || !strings.Contains(err.Error(), "permission denied") {
			t.Errorf("a put with a read-only certificate: %v", err)
		}

		conf := b.AnonymousTLS()
		conf.Certificates = []tls.Certificate{owner}
		watch, err := pb.NewWatchClient(b.Dial(1, "prod", etcdtest.WithTLS(conf))).Watch(b.ctx())
		b.ok(watch, err)
		b.ok(nil, watch.Send(&pb.WatchRequest{
			RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}},
		}))
		b.ok(watch.Recv())
		began := time.Now()
		b.Distrust("prod")
		if _, err := watch.Recv(); err == nil || time.Since(began) > time.Second {
			t.Errorf("an open watch, %v after the distrust: %v", time.Since(began), err)
		}
		b.wantRefusal(owner, "prod", "")
	})
}
