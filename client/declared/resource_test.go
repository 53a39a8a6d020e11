package declared_test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"testing"

	"flotilla/client/declared"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/server/etcd/etcdtest"
)

func TestAFileLeavesTheKeyspaceOfAResourceAlone(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c cluster) {
		ca := etcdtest.NewAuthority(t, "root").Issue("main", func(c *x509.Certificate) {
			c.IsCA, c.BasicConstraintsValid, c.KeyUsage = true, true, x509.KeyUsageCertSign
			c.Subject.Organization = []string{certauth.ControllerOrganization}
		}).Leaf
		asController := func(k declared.Keyspace) {
			p, err := declared.Prepare(t.Context(), c.client, declared.File{
				FromResource: true,
				Keyspaces:    []declared.Keyspace{k},
			})
			check(t, err)
			check(t, p.Apply(t.Context(), c.client, declared.Options{}))
		}
		asController(declared.Keyspace{Name: "shard", Trust: declared.CAs{{PEM: pemOf(ca)}}})
		asController(declared.Keyspace{Name: "shard", Quota: "8G"})
		for entry, want := range map[string]string{
			"name: shard, trust: []":                                "cannot change its trust",
			"name: shard, quota: 1Gi":                               "-o wide` lists with main",
			"name: shard, settings: {compaction: 1h}":               "cannot change its compaction",
			fmt.Sprintf("name: other, trust: [pem: %q]", pemOf(ca)): "belongs to a Keyspace resource",
		} {
			_, err := c.prepare("keyspaces: [{" + entry + "}]")
			if !errors.Is(err, declared.ErrInvalid) || !strings.Contains(err.Error(), want) {
				t.Errorf("%.40s: got %v, want %s", entry, err, want)
			}
		}

		got := c.review("keyspaces: [{name: shard, quota: 1Gi}]").Notices
		if !strings.Contains(fmt.Sprint(got), "its controller undoes") {
			t.Errorf("a command gets the notices %q", got)
		}

		c.apply("keyspaces: [{name: shard, quota: 8G, open: true, suspended: true}]")

		asController(declared.Keyspace{Name: "shard", Trust: declared.CAs{}}) // it is retained
		change := c.plan("keyspaces: [{name: shard, quota: 2GB}]").Changes[0]
		if change.String() != "~ keyspace shard: quota 7812500KiB -> 1953125KiB" || change.To != "1953125KiB" {
			t.Errorf("the change is %q; want sizes as the last release prints them", change)
		}
		if got := change.ForPeople(); got != "~ keyspace shard: quota 8GB -> 2GB" {
			t.Errorf("people read %q", got)
		}
	})
}
