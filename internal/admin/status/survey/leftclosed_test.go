package survey

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

func TestAReplicaThatIsLeftClosedIsOneFault(t *testing.T) {
	w := healthy(1)
	leaveClosed := func(at wire.NodeID) {
		w.setUnhealthy(at, at, protocol.ReplicaOutOfService)
		w.group(at).Replicas[0].Reason = protocol.ReasonLeftClosed
		w[at].Findings = []protocol.Finding{{
			Level: protocol.LevelFault,
			Code:  "left_closed",
			Node:  at,
			Text:  fmt.Sprint("node ", at),
		}}
	}
	wantCodes := func(want string) {
		t.Helper()
		var codes []string
		for _, f := range w.mergeAt(4).Findings {
			codes = append(codes, f.Code)
		}
		if got := strings.Join(codes, " "); got != want {
			t.Errorf("the findings are %q, want %q", got, want)
		}
	}
	leaveClosed(2)
	wantCodes("left_closed")
	leaveClosed(3)
	wantCodes("group_leaderless left_closed left_closed")
	w.group(3).Replicas[0].Reason, w[3].Findings = "damaged", nil
	wantCodes("majority_out_of_service group_leaderless left_closed replica_out_of_service")
}
