//go:build integration

package link_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/server/link"
)

func TestFailoverNeedsNoQuietSourceIfTheFenceStopsRenewals(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		w.ok(w.source.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: 7, TTL: 30}))
		last, began := w.put("direct", "1"), time.Now()
		w.wantSwitch(link.SwitchOptions{}, "writers")
		result := w.wantSwitch(link.SwitchOptions{Failover: true})
		if result.Final != last || time.Since(began) > 5*time.Second {
			t.Errorf("switched at revision %d of %d, after %v", result.Final, last, time.Since(began))
		}
		w.wantWriter("copy")
		renewals, err := w.source.LeaseKeepAlive(t.Context())
		w.ok(renewals, err)
		w.ok(nil, renewals.Send(&pb.LeaseKeepAliveRequest{ID: 7}))
		if r, err := renewals.Recv(); err == nil {
			t.Errorf("the source has renewed a lease: %v", r)
		}
	})
}

func TestRehearsedSwitchDoesNotCompareAgain(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		compares := func(rehearsed bool) bool {
			checks := w.wantSwitch(link.SwitchOptions{Failover: true, Rehearsed: rehearsed, DryRun: true}).Checks
			return strings.Contains(
				checks[slices.IndexFunc(checks, func(c link.Check) bool { return c.Name == "compare" })].Detail,
				"keys:",
			)
		}
		first, second, alone := compares(true), compares(true), compares(false)
		if !first || second || !alone {
			t.Errorf("compared without a dry run: %t; after one: %t; after one that is not to count: %t",
				first, second, alone)
		}
	})
}
