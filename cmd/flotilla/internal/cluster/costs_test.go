package cluster

import (
	"strings"
	"testing"

	"flotilla/client"
	"flotilla/raft/wire"
)

// wantCost checks that the only cost contains want, or that there is none if want is empty.
func wantCost(t *testing.T, costs []string, want string) {
	t.Helper()
	if len(costs) != min(len(want), 1) || !strings.Contains(strings.Join(costs, ""), want) {
		t.Errorf("the costs are %q, want %q", costs, want)
	}
}

func TestCostsOfADeparture(t *testing.T) {
	for zones, want := range map[string]string{
		"---":    "2 groups 2 of 3 voters",
		"----":   "",
		"-----":  "1 group 4 of 5 voters",
		"------": "",
		"abbc":   "the last of zone a",
		"aabc":   "",
	} {
		var st client.Status
		var all []wire.NodeID
		for i, zone := range zones {
			all = append(all, wire.NodeID(i+1))
			st.Nodes = append(st.Nodes, client.NodeStatus{
				ID:    all[i],
				State: "up",
				Zone:  strings.Trim(string(zone), "-"),
			})
		}
		st.Groups = []client.GroupStatus{{WantedVoters: all[:min(len(all), 5)]}, {ID: 1, WantedVoters: all[:3]}}
		wantCost(t, departureCosts(&st, 1), want)
	}
}
