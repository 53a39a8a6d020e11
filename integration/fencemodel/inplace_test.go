//go:build integration

package fencemodel

import (
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/recovery"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// realInPlace is the code as it is, with a real keyspace that is given first for each bump.
func realInPlace(t *testing.T, first []byte) InPlaceCode {
	store, err := mvcc.Open(t.TempDir(), mvcc.Options{NoSync: true})
	testenv.Must(t, err)
	t.Cleanup(store.Abandon)
	var group wire.GroupID
	return InPlaceCode{Next: recovery.NextGroup, Revisions: func(log []LogEntry) (revisions []int64) {
		group++
		machine, err := store.Machine(group)
		testenv.Must(t, err)
		for i, e := range log {
			command := mvccwire.AppendBytes(
				mvccwire.Request(mvccwire.OpPut, nil), etcdfield.PutRequestKey, []byte("key"),
			)
			if e == Bump {
				command = first
			}
			results, err := machine.Apply([]multiraft.Command{{Index: wire.Index(i + 1), Term: 1, Data: command}})
			testenv.Must(t, err)
			answer, err := mvccwire.ReadAnswer(results[0])
			testenv.Must(t, err)
			revisions = append(revisions, answer.Revision)
		}
		return revisions
	}}
}

// stoppedClock makes every bump name the same revision, as an order does that arrives late.
var stoppedClock = time.Date(2026, time.June, 1, 0, 0, 0, 0, time.UTC)

func TestEveryStateOfARecoveryInPlace(t *testing.T) {
	states, violation := ExploreInPlace(realInPlace(t, recovery.FirstOfKeyspace(0, stoppedClock)))
	if violation != nil || states < 1_000 {
		t.Errorf("%d states: %v", states, violation)
	}
}

func TestPlantedFaultsOfARecoveryInPlace(t *testing.T) {
	type reports = map[wire.NodeID]recovery.ReplicaReport
	withEditedReport := func(edit func(*recovery.Report)) func(*InPlaceCode) {
		return func(c *InPlaceCode) {
			c.Next = func(g *catalog.Group, nodes []wire.NodeID, answers reports) (ops.GroupRecovery, error) {
				second := answers[2]
				edit(&second.Report)
				return recovery.NextGroup(g, nodes, reports{1: answers[1], 2: second})
			}
		}
	}
	for _, f := range []struct {
		name     string
		plant    func(*InPlaceCode)
		property string
	}{
		{"the first command changes no revision", func(c *InPlaceCode) { *c = realInPlace(t, mvccwire.SetQuota(1<<30)) }, "OneContent"},
		{"the bump is proposed like a write", func(c *InPlaceCode) { c.BumpProposed = true }, "BumpFirst"},
		{"one survivor has not shut them out", withEditedReport(func(r *recovery.Report) { r.Removed = lostNodes }), "NothingLost"},
		{"one survivor's log is overlooked", withEditedReport(func(r *recovery.Report) { r.Last = 0 }), "NothingLost"},
	} {
		code := realInPlace(t, recovery.FirstOfKeyspace(0, stoppedClock))
		f.plant(&code)
		if _, violation := ExploreInPlace(code); violation == nil || violation.Property != f.property {
			t.Errorf("%s: found %v, want %s", f.name, violation, f.property)
		}
	}
}
