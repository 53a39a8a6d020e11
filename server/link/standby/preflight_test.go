package standby_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"strings"
	"testing"

	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/failover"
	"flotilla/quictransport/pki"
)

// standbyOfProd runs a test in which b has a copy of a's keyspace prod. The preflight check is that
// of an operator of b who reaches both sites.
func standbyOfProd(t *testing.T, test func(t *testing.T, a, b *site, check *failover.Preflight)) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "default"))
		a.fill("prod")
		b.apply("%s", a.declaration(""))
		b.awaitCopies("prod")
		own := b.certificate(pki.AllRights())
		test(t, a, b, &failover.Preflight{Standby: b.admin, Certificate: &own, Dial: b.DialTCP})
	})
}

// promoteProd does what "keyspace switch prod --source-lost --yes" does.
func (s *site) promoteProd(check *failover.Preflight, ignoreWriters bool) ops.Switchover {
	s.t.Helper()
	q := ops.SwitchRequest{Keyspace: "prod", SourceLost: true, IgnoreWriters: ignoreWriters}
	r, err := check.Guard(s.ctx(), q, func() (ops.Switchover, error) { return ops.Switch.Call(s.ctx(), s.admin, q) })
	s.ok(r, err)
	return r
}

func TestAPromotionRefusesASourceThatAnswersTheCommand(t *testing.T) {
	standbyOfProd(t, func(t *testing.T, a, b *site, check *failover.Preflight) {
		b.cut.Store(math.MaxUint64)
		a.stop()
		b.awaitFinding("source_unreachable")
		failOver := func(confirm func([]*failover.Tenant) error) error {
			lost, err := failover.Find(b.ctx(), b.admin, failover.Choice{SourceLost: true})
			b.ok(lost, err)
			o := failover.Options{Request: ops.SwitchRequest{SourceLost: true}, Confirm: confirm, Preflight: check}
			return lost.Switch(b.ctx(), o)
		}

		err := failOver(func([]*failover.Tenant) error {
			a.restart()
			return nil
		})
		if !errors.Is(err, failover.ErrNotLost) {
			t.Fatalf("the source has returned during the confirmation, and the result is %v", err)
		}
		err = failOver(func([]*failover.Tenant) error { return errors.New("the plan has passed") })
		if !errors.Is(err, failover.ErrNotLost) {
			t.Fatalf("the source runs, and the result is %v", err)
		}

		answers := "answers this machine at " + a.URL(1)
		if r := b.promoteProd(check, false); r.Switched || !strings.Contains(fmt.Sprint(r.Checks), answers) {
			t.Fatalf("one keyspace: %+v", r)
		}
		if r := b.promoteProd(check, true); !r.Switched || !strings.Contains(fmt.Sprint(r.Notes), answers) {
			t.Fatalf("with --ignore-writers: %+v", r)
		}
	})
}

func TestANameThatLeadsToTheStandbyStopsNoPromotion(t *testing.T) {
	standbyOfProd(t, func(t *testing.T, a, b *site, check *failover.Preflight) {
		a.stop()
		check.Dial = func(ctx context.Context, _ string) (net.Conn, error) {
			return b.DialTCP(ctx, strings.TrimPrefix(b.URL(1), "https://"))
		}
		if r := b.promoteProd(check, false); !r.Switched {
			t.Fatalf("%+v", r)
		}
	})
}

// Only the voters have the credentials to learn that the keyspace is gone.
func TestASiteThatHasLostTheKeyspaceStopsNoPromotion(t *testing.T) {
	standbyOfProd(t, func(t *testing.T, a, b *site, check *failover.Preflight) {
		a.ok(nil, a.admin.DeleteKeyspace(a.ctx(), "prod"))
		settle()
		if r := b.promoteProd(check, false); !r.Switched {
			t.Fatalf("%+v", r)
		}
	})
}
