package survey

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

func TestKeyspacesAreMerged(t *testing.T) {
	type list = []protocol.KeyspaceStatus
	w := healthy(4)
	w[1].Keyspaces = list{{
		Name:            "a",
		Group:           1,
		Watches:         1,
		Measured:        true,
		Revision:        9,
		WritesPerSecond: 0.1,
		SizeBytes:       8,
		QuotaBytes:      10,
	}}
	w[2].Keyspaces = list{
		{Name: "a", Group: 1, Watches: 2, Measured: true, Revision: 10, WritesPerSecond: 900},
		{Name: "b", Group: 2, Measured: true, Revision: 5, Alarm: protocol.AlarmNoSpace},
	}
	w[3].Keyspaces = list{
		{Name: "b", Group: 2, Measured: true, Revision: 4},
		{Name: "reused", Group: 3, Watches: 50, Measured: true, Revision: 99},
	}
	w[4].Keyspaces = list{{Name: "a", Group: 1, Watches: 4}, {Name: "b", Group: 2}, {Name: "reused", Group: 4}}
	w[4].Groups[0].Applied++
	w[5].Groups[0].Applied += 2 // it has the newest catalog, and reports no keyspaces
	want := list{
		{Name: "a", Group: 1, State: "ok", Watches: 7, Measured: true, Revision: 9, WritesPerSecond: 0.1, SizeBytes: 8, QuotaBytes: 10},
		{Name: "b", Group: 2, State: "ok", Measured: true, Revision: 5, Alarm: protocol.AlarmNoSpace},
		{Name: "reused", Group: 4, State: "ok"},
	}
	totals := protocol.KeyspaceTotals{Count: 3, SizeBytes: 8, WritesPerSecond: 0.1, Watches: 7, Alarms: 1}
	for id := range w {
		view := w.mergeAt(id)
		if diff := cmp.Diff(want, view.Keyspaces) + cmp.Diff(totals, view.KeyspaceTotals); diff != "" {
			t.Errorf("node %d: %s", id, diff)
		}
		texts := fmt.Sprint(view.Findings)
		if view.Verdict != protocol.Healthy ||
			!strings.Contains(texts, "refused in keyspace b") ||
			!strings.Contains(texts, "used in keyspace a") {
			t.Errorf("node %d: %s %s", id, view.Verdict, texts)
		}
	}
}

func TestQuotaOfAReplacedKeyspaceNeedsNoAttention(t *testing.T) {
	w := healthy(3)
	for id := range w {
		w[id].Keyspaces = []protocol.KeyspaceStatus{
			{Name: "a-replaced-1", Group: 1, Measured: true, Revision: 1, Alarm: protocol.AlarmNoSpace},
			{Name: "b-replaced-2", Group: 2, Measured: true, Revision: 1, SizeBytes: 9, QuotaBytes: 10},
		}
	}
	if found := w.mergeAt(1).Findings; len(found) > 0 {
		t.Errorf("the findings are %+v", found)
	}
}

func TestFencedKeyspaceIsNotCalledOK(t *testing.T) {
	w := healthy(3)
	for id := range w {
		w[id].Keyspaces = []protocol.KeyspaceStatus{
			{Name: "a", Group: 1, Measured: true, Revision: 1, State: protocol.GroupFenced},
			{Name: "b", Group: 2, Measured: true, Revision: 1},
		}
	}

	w[5].Keyspaces[1].State = protocol.GroupFenced // it has not heard that a switch was aborted
	view := w.mergeAt(1)
	if got := view.Keyspaces[0].State + " " + view.Keyspaces[1].State; got != "fenced ok" {
		t.Errorf("the states are %q", got)
	}
	if len(view.Findings) != 1 ||
		!strings.HasSuffix(view.Findings[0].Text, "refusing writes: keyspace a") ||
		view.Verdict != protocol.Healthy {
		t.Errorf("the verdict is %s, with the findings %+v", view.Verdict, view.Findings)
	}
}

func TestRefusalsShowWhileAReplicaIsMissing(t *testing.T) {
	w := healthy(4)
	for id := range w {
		w[id].Groups[1].VotersDue, w[id].Groups[2].VotersDue = 5, 5
		w[id].Keyspaces = []protocol.KeyspaceStatus{
			{Name: "a", Group: 1, Measured: true, Revision: 1, State: protocol.GroupFenced},
			{Name: "b", Group: 2, Measured: true, Revision: 1, State: protocol.GroupAlarmed},
			{Name: "c", Group: 3, Measured: true, Revision: 1},
		}
	}

	w[3].Keyspaces[2].State = protocol.GroupDisksFull // it does not lead
	var got protocol.Reply
	err := protocol.DecodeReply(
		protocol.AppendReply(nil, &protocol.Reply{Kind: protocol.ReplyStatus, Status: w.mergeAt(1)}),
		&got,
	)
	if err != nil {
		t.Fatal(err)
	}

	k := got.Status.Keyspaces
	states := fmt.Sprint([]string{got.Status.Groups[1].State, k[0].State, k[1].State, k[2].State})
	if states != "[short fenced alarmed disks_full]" {
		t.Errorf("group 1 and the keyspaces are %s", states)
	}
}

func TestManyKeyspacesFitAFrame(t *testing.T) {
	for n, minimum := range map[wire.GroupID]int{10_000: 10_000, 1 << 14: 12_000} {
		w := healthy(n)
		for g := range n {
			w[1].Keyspaces = append(w[1].Keyspaces, protocol.KeyspaceStatus{
				Name:       fmt.Sprintf("%063d", g),
				Group:      g + 1,
				Measured:   true,
				SizeBytes:  1 << 33,
				QuotaBytes: 1 << 33,
				Keys:       1 << 20,
				Revision:   1 << 33,
				Usage:      protocol.KeyspaceUsage{Recent: protocol.Load{Reads: int64(g)}},
				Backup:     &protocol.KeyspaceBackup{Error: strings.Repeat("e", 100)},
			})
		}

		var got protocol.Reply
		body := protocol.AppendReply(nil, &protocol.Reply{Kind: protocol.ReplyStatus, Status: w.mergeAt(1)})
		if err := protocol.DecodeReply(body, &got); err != nil || len(body) > protocol.MaxFrameBytes {
			t.Fatalf("%d bytes: %v", len(body), err)
		}

		st := got.Status
		if len(st.Keyspaces) < minimum ||
			st.KeyspaceTotals.Count != int64(n) ||
			!strings.HasSuffix(st.Findings[0].Text, " more") {
			t.Errorf("%d of %d keyspaces: %v %v", len(st.Keyspaces), n, st.KeyspaceTotals, st.Findings)
		} else if n == 10_000 && (st.Keyspaces[n-1].Usage.Recent.Reads != 9999 || st.Keyspaces[0].Backup != nil) {
			t.Errorf("the least busy must lose its usage, and not the busiest: %+v, %+v",
				st.Keyspaces[0], st.Keyspaces[n-1])
		}
	}
}

func TestUsageAddsUpOverTheNodes(t *testing.T) {
	w := healthy(1)
	backup := &protocol.KeyspaceBackup{Revision: 7}
	for id := range w {
		w[id].Keyspaces = []protocol.KeyspaceStatus{{
			Name:     "a",
			Group:    1,
			Measured: id <= 3,
			Revision: 9,
			Usage: protocol.KeyspaceUsage{
				Connections: 1,
				Recent:      protocol.Load{Reads: 2, SlowestReadUS: int64(id)},
				Refused:     protocol.Refusals{Space: 3},
			},
		}}
	}

	w[2].Keyspaces[0].Backup = backup
	want := protocol.KeyspaceUsage{
		Connections: 5,
		Recent:      protocol.Load{Reads: 10, SlowestReadUS: 5},
		Refused:     protocol.Refusals{Space: 15},
	}
	if k := w.mergeAt(4).Keyspaces[0]; k.Usage != want || k.Backup != backup {
		t.Errorf("got %+v", k)
	}
}
