//go:build integration

package standby_test

import (
	"strings"
	"testing"
)

func TestAQuotaThatIsForcedAtTheSourceDoesNotStopTheStandby(t *testing.T) {
	twoSites(t, 1, 1, func(t *testing.T, a, b *site) {
		a.fill("prod")
		a.ok(nil, a.put(a.certificate(ofKeyspace("prod")), "prod", strings.Repeat("v", 64<<10)))
		b.apply("%s", a.declaration(""))
		b.awaitCopies("default", "prod")

		a.ok(nil, a.admin.ForceKeyspaceQuota(a.ctx(), "prod", 8<<10))
		a.apply("keyspaces: [{name: prod, settings: {compaction: 1h}}]")
		settle()
		if got := b.policy("prod"); got.Quota < got.Size || got.Settings["compaction"] != "1h" {
			t.Errorf("the copy has %+v", got)
		}
		b.awaitGreen()

		a.apply("keyspaces: [{name: prod, quota: 1Mi}]")
		settle()
		if got := b.policy("prod").Quota; got != 1<<20 {
			t.Errorf("the copy has a quota of %d, want that of its original", got)
		}
	})
}
