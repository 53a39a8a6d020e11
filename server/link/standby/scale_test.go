//go:build integration && long

package standby_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"flotilla/server/etcd/etcdtest"
)

// There are several times as many tenants as links are made at a time. They share a CA, whose
// clients must land in the last one.
func TestManyTenants(t *testing.T) {
	twoSites(t, 1, 3, func(t *testing.T, a, b *site) {
		ca := etcdtest.NewAuthority(t, "shared")
		var names, entries []string
		for i := range 60 {
			names = append(names, fmt.Sprintf("t%02d", i))
			entries = append(entries, fmt.Sprintf("{name: %s, quota: 1Gi, trust: [{pem: %q, home: %t}]}",
				names[i], pemOf(ca), i == 59))
		}

		a.apply("keyspaces: [%s]", strings.Join(entries, ", "))
		a.fill("t59")
		began := time.Now()
		b.apply("%s", a.declaration("except: [default]"))
		b.awaitCopies(names...)
		b.awaitGreen()
		t.Logf("protected after %v of simulated time", time.Since(began))
		b.wantValue(ca.Issue("app"), "", "t59")

		a.stop()
		b.awaitFinding("source_unreachable")
		settle()
		if len(b.findings()) != 1 {
			t.Errorf("one cause has the findings %q", b.findings())
		}
	})
}
