//go:build integration

package fencemodel

import (
	"testing"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
)

func TestEveryStateOfARecovery(t *testing.T) {
	if states, violation := ExploreRecovery(RealRecovery); violation != nil || states < 1_000 {
		t.Errorf("%d states: %v", states, violation)
	}
}

func TestPlantedFaultsOfARecovery(t *testing.T) {
	withEditedReport := func(edit func(*recovery.Report)) func(*RecoveryCode) {
		return func(c *RecoveryCode) {
			c.Next = func(gone []wire.NodeID, reports []recovery.Report) (recovery.Step, error) {
				edit(&reports[nodes-1])
				return recovery.Next(gone, reports)
			}
		}
	}
	leap := func(by epoch.Epoch) func(*RecoveryCode) {
		return func(c *RecoveryCode) {
			c.Apply = func(_ epoch.Epoch, r catalog.Recover) epoch.Epoch { return r.Observed + by }
		}
	}
	for _, f := range []struct {
		name     string
		plant    func(*RecoveryCode)
		property string
	}{
		{"a restart lets the lost nodes in", func(c *RecoveryCode) { c.Forgetful = true }, "OneHistory"},
		{"one survivor has not shut them out", withEditedReport(func(r *recovery.Report) { r.ShutOut = []wire.NodeID{lostNode} }), "OneHistory"},
		{"one survivor's log is overlooked", withEditedReport(func(r *recovery.Report) { r.Last = 0 }), "OneHistory"},
		{"the epoch rises by one", leap(1), "LostAreStale"},
		{"the epoch leaps too far", leap(epoch.MaxJump + 1), "Administrable"},
	} {
		code := RealRecovery
		f.plant(&code)
		if _, violation := ExploreRecovery(code); violation == nil || violation.Property != f.property {
			t.Errorf("%s: found %v, want %s", f.name, violation, f.property)
		}
	}
}
