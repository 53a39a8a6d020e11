//go:build integration

package standby_test

import (
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/operator/failover"
)

// The promotion arrives again after the way back, while the source cannot be reached.
func TestALatePromotionSwitchesNothing(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "default"))
		a.fill("prod")
		b.apply("%s", a.declaration(""))
		a.apply("%s", b.declaration(""))
		b.awaitCopies("prod")
		a.stop()
		b.awaitFinding("source_unreachable")
		promotion := ops.SwitchRequest{Keyspace: "prod", SourceLost: true}
		checked, err := ops.PlanPromotion.Call(b.ctx(), b.admin, promotion)
		b.ok(checked, err)
		promotion.For = checked.Group
		b.switchOver(promotion, "prod")

		a.restart()
		a.awaitCopies("prod")
		a.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "prod")
		b.awaitCopies("prod")
		a.stop()
		if r, err := ops.Promote.Call(b.ctx(), b.admin, promotion); r.Switched || err == nil {
			t.Errorf("%+v, %v", r, err)
		}
	})
}

// The source cannot know that a serial is that of a node of its standby.
func TestACopiedRevocationShutsOutNoMember(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.ok(nil, a.admin.SetKeyspaceOpen(a.ctx(), "default", true))
		b.apply("%s", a.declaration(""))
		b.awaitCopies("default")
		b.within(time.Minute, "the copy opens", func() bool { return b.policy("default").Open })
		member := b.Node(b.Running()[0]).Host.TLS().Current().Certificate.Leaf
		bySerial := catalog.Revocation{Kind: catalog.RevokedSerial, Name: member.SerialNumber.Text(16)}
		a.ok(nil, a.admin.Revoke(a.ctx(), bySerial))
		leaked := a.certificate(ofKeyspace("default")).Leaf
		a.ok(nil, a.admin.RevokeCertificate(a.ctx(), leaked))

		b.within(time.Minute, "the other revocation", func() bool {
			return certauth.CheckRevoked(b.view(), leaked) != nil
		})
		b.ok(nil, certauth.CheckRevoked(b.view(), member))
		b.awaitFinding("standby_incomplete", "flotilla cert node")

		a.ok(nil, a.admin.SetKeyspaceOpen(a.ctx(), "default", false))
		b.within(time.Minute, "the copy closes all the same", func() bool { return !b.policy("default").Open })
		b.awaitFinding("standby_incomplete", "flotilla cert node")

		// Waiting cannot bring that revocation here, so a planned failover only warns of it.
		source, err := failover.Find(b.ctx(), b.admin, failover.Choice{})
		b.ok(source, err)
		if !strings.Contains(strings.Join(source.Notes, "\n"), "flotilla cert node") {
			t.Errorf("the notes of the failover are %q", source.Notes)
		}
		b.ok(nil, source.Switch(b.ctx(), failover.Options{Request: ops.SwitchRequest{IgnoreWriters: true}}))
	})
}

// The question of `keyspace finish --all` is answered after the way back and a second promotion,
// whose source has yet to be fenced.
func TestALateFinishKeepsTheLinkOfALaterSwitch(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "default"))
		a.fill("prod")
		b.apply("%s", a.declaration(""))
		a.apply("%s", b.declaration(""))
		b.awaitCopies("prod")
		b.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "prod")
		early, err := failover.Find(b.ctx(), b.admin, failover.Choice{SourceLost: true})
		b.ok(early, err)

		a.awaitCopies("prod")
		a.switchOver(ops.SwitchRequest{IgnoreWriters: true}, "prod")
		b.awaitCopies("prod")
		a.stop()
		b.awaitFinding("source_unreachable")
		b.switchOver(ops.SwitchRequest{SourceLost: true}, "prod")
		finishBy := func(s *failover.Site) (state string) {
			s.Finish(b.ctx(), ops.FinishRequest{Force: true})
			l, err := ops.ShowLink.Call(b.ctx(), b.admin, ops.KeyspaceRequest{Keyspace: "prod"})
			b.ok(l, err)
			return l.State
		}
		if finishBy(early) == "" || early.Tenants[0].Err == nil {
			t.Errorf("the late order was not refused: %+v", early.Tenants[0])
		}

		current, err := failover.Find(b.ctx(), b.admin, failover.Choice{SourceLost: true})
		b.ok(current, err)
		if state := finishBy(current); state != "" {
			t.Errorf("the link is still %s: %+v", state, current.Tenants[0])
		}
	})
}
