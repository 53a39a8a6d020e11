package serving

import (
	"testing"

	"flotilla/client/protocol"
)

func TestCheck(t *testing.T) {
	type status = protocol.KeyspaceStatus
	in := func(state string) status { return status{State: state, Measured: true, SizeBytes: 9, QuotaBytes: 10} }
	linked := func(group, state string, forward bool, problem string) status {
		k := in(group)
		k.Link = &protocol.KeyspaceLink{
			State:    state,
			Forward:  forward,
			Problems: []protocol.LinkProblem{{Code: problem}},
		}
		return k
	}
	for _, c := range []struct {
		k    status
		want Obstacle
	}{
		{in("ok"), None},
		{in("short"), None},
		{in("lagging"), None},
		{in("leaderless"), NoQuorum},
		{in("stuck"), Stuck},
		{in("electing"), Electing},
		{in("unknown"), Unreported},
		{in(""), Unreported},
		{status{State: "ok"}, Unreported},
		{in("suspended"), Suspended},
		{in("fenced"), Fenced},
		{in("alarmed"), Alarmed},
		{in("disks_full"), DisksFull},
		{status{State: "electing", Measured: true, Alarm: protocol.AlarmNoSpace}, Full},
		{status{State: "ok", Measured: true, SizeBytes: 11, QuotaBytes: 10}, Full},
		{linked("ok", "copying", true, ""), Copying},
		{linked("electing", "following", false, ""), Following},
		{linked("ok", "following", true, "link_voters"), None},
		{linked("ok", "following", true, "source_unreachable"), SourceFailing},
		{linked("ok", "diverged", true, ""), Diverged},
		{linked("ok", "switching", true, ""), Switching},
		{linked("ok", "switching", false, ""), Following},
		{linked("unknown", "switching", true, ""), Unreported},
		{linked("ok", "switched", false, "source_unreachable"), None},
	} {
		if got := Check(c.k); got != c.want {
			t.Errorf("%s with the link %+v: got %q, want %q", c.k.State, c.k.Link, got.Text, c.want.Text)
		}
	}
}
