//go:build integration

package etcd_test

import (
	"strings"
	"testing"
	"time"

	"flotilla/client/declared"
	"flotilla/internal/admin/ops"
	"flotilla/server/etcd/etcdtest"
)

// The keyspace "default" writes 256 KiB/s, half of it at each of two nodes.
func TestOperatorSeesTheWriteRate(t *testing.T) {
	withRate(t, etcdtest.Options{Nodes: 3}, "default", func(t *testing.T, c *paced) {
		ctx, admin := t.Context(), c.Client()
		c.Create("quiet")
		wantError(t, admin.Set(ctx, "write-rate", "256KiB/s"), nil)
		c.flood(c.Dial(1, "default"), 2, 32<<10)
		c.flood(c.Dial(2, "default"), 2, 32<<10)
		time.Sleep(15 * time.Second) // until the burst has left the last ten seconds

		r := mustValue(ops.Diagnose.Call(ctx, admin, ops.KeyspaceRequest{Keyspace: "default"})).WriteRate
		if r.Limit != 256<<10 || !r.FromCluster || r.Bytes < 2350<<10 || r.Bytes > 2750<<10 ||
			r.Waits == 0 || r.WaitUS < 30e6 {
			t.Errorf("the diagnosis has %+v", r)
		}
		for _, f := range mustValue(admin.Survey(ctx)).Findings {
			if strings.Contains(f.Text, "default") {
				t.Errorf("a keyspace at its rate is a finding: %s", f.Text)
			}
		}

		for file, want := range map[string]string{
			"cluster: {settings: {write-rate: 2MiB/s}}":                      "",
			"cluster: {settings: {write-rate: 224KiB/s}}":                    "below the present writes of keyspace default,",
			"cluster: {settings: {write-rate: 64KiB/s}}":                     "a request above 448KiB needs over 7s",
			"keyspaces: [{name: default, settings: {write-rate: 256KiB/s}}]": "",
			"keyspaces: [{name: default, settings: {write-rate: 224KiB/s}}]": "so at a write-rate of 224KiB/s its writes will wait",
			"keyspaces: [{name: quiet, settings: {write-rate: 224KiB/s}}]":   "",
			"keyspaces: [{name: quiet, settings: {write-rate: 64KiB/s}}]":    "a request above 448KiB needs over 7s",
			"keyspaces: [{name: fresh, settings: {write-rate: 64KiB/s}}]":    "",

			"keyspaces: [{name: quiet, settings: {write-rate: 64KiB/s, max-request-bytes: 448KiB}}]": "",
		} {
			plan := mustValue(declared.Prepare(ctx, admin, mustValue(declared.Parse("f", file, ""))))
			if costs := strings.Join(plan.Costs, "\n"); !strings.Contains(costs, want) || (want == "" && costs != "") {
				t.Errorf("%s costs %q, want %q", file, costs, want)
			}
		}
	})
}
