package main

import (
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"
)

func TestRegionsMarkWhereFlotillaLoses(t *testing.T) {
	of := func(load, system string, figures sample) row {
		return newRow(subject{Scenario: regionsName, Load: load, System: system}, []sample{figures})
	}
	got := regionTables([]row{
		of("puts-80ms", "flotilla", sample{rateName: 900, p99Name: 200}),
		of("puts-80ms", "etcd", sample{rateName: 600, p99Name: 100}),
		of("shared-window", "flotilla", sample{bulkName: 1, failedRequestsName: 2}),
		of("shared-window", "etcd", sample{bulkName: 4}),
		of("leader-zones", "flotilla", sample{farLeadersName: 0, medianName: 16}),
		of("snapshot", "flotilla", sample{failedName: 1}),
	}, "")
	for _, want := range []string{
		"| 80 ms, 100 Mbit/s | per second: 900 / 600; p99 ms: **200 / 100** | 1.50 |",
		"0.1 % loss | MB/s of large values: **1 / 4**; failed requests, at worst: **2 / 0** | 0.25 |",
		"| leaders outside: 0; median ms: 16 |  |",
		"| FAILED |",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in %s", want, got)
		}
	}
	if lines := strings.Count(got, "\n| `"); lines != 4 {
		t.Errorf("4 loads have %d lines in %s", lines, got)
	}
}

func TestEachTenantGetsAnEtcdThatEndsWithTheFirst(t *testing.T) {
	setFlags(t, map[string]string{"dir": t.TempDir()})
	etcd := system{Options: rig.Options{Server: rig.Etcd, Nodes: 1, FastElections: true}}
	c, err := (&dataset{tenants: 2}).open(t.Context(), etcd)
	must(t, err)
	for tenant, client := range c.tenantsAt[0] {
		put, err := client.Put(t.Context(), key(0), "")
		if err != nil || put.Header.Revision != 2 {
			t.Errorf("the first put of tenant %d returned %v, %v", tenant, put, err)
		}
	}
	must(t, c.close())
	if c.siblings[0].Members[0].Running() {
		t.Error("the second etcd still runs")
	}
}
