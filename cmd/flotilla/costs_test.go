package main

import (
	"strings"
	"testing"

	"flotilla/catalog"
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
		"---": "2 groups 2 of 3 voters", "----": "", "-----": "1 group 4 of 5 voters", "------": "", "abbc": "the last of zone a", "aabc": "",
	} {
		var st client.Status
		var all []wire.NodeID
		for i, zone := range zones {
			all = append(all, wire.NodeID(i+1))
			st.Nodes = append(st.Nodes, client.NodeStatus{ID: all[i], State: "up", Zone: strings.Trim(string(zone), "-")})
		}
		st.Groups = []client.GroupStatus{{WantedVoters: all[:min(len(all), 5)]}, {ID: 1, WantedVoters: all[:3]}}
		wantCost(t, departureCosts(&st, 1), want)
	}
}

func TestCostsOfChangingTheBackup(t *testing.T) {
	const day = 24 * 60 * 60
	was := catalog.Backup{To: "/a", KeepSeconds: 90 * day, EverySeconds: 60, Recipients: []string{"x", "y"}}
	wantCost(t, backupCosts(catalog.Backup{}, was), "")
	for want, change := range map[string]func(*catalog.Backup){
		"":                   func(b *catalog.Backup) { b.KeepSeconds *= 2 },
		"up to 60d":          func(b *catalog.Backup) { b.KeepSeconds = 30 * day },
		"stays behind at /a": func(b *catalog.Backup) { b.To = "/b" },
		"--every rises":      func(b *catalog.Backup) { b.EverySeconds = day },
		"1 of 2 keys":        func(b *catalog.Backup) { b.Recipients = []string{"y", "z"} },
		"cannot be restored": func(b *catalog.Backup) { *b = catalog.Backup{} },
	} {
		next := was
		change(&next)
		wantCost(t, backupCosts(was, next), want)
	}
}
