package settings

import (
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// fiveNodes has group 0 and a keyspace. Node n is in the zone "z" and n.
func fiveNodes() *catalog.View {
	v := &catalog.View{Upgraded: true, Settings: catalog.Settings{Replication: 3}}
	all := []wire.NodeID{1, 2, 3, 4, 5}
	for _, id := range all {
		v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{
			ID:    id,
			State: catalog.NodeActive,
			Zone:  "z" + id.String(),
		})
	}
	v.Groups = []catalog.Group{
		catalog.Group{Voters: all}.Founded(),
		catalog.Group{ID: 1, Name: "k", Voters: all[:3]}.Founded(),
	}
	return v
}

func TestValuesOfSettings(t *testing.T) {
	const wrong, unmet = "bad", "conflict"
	for _, c := range []struct {
		keyspace          bool
		name, value, want string
	}{
		{false, "replication", "5", "5"},
		{false, "replication", "6", unmet},
		{false, "replication", "0", wrong},
		{false, "replication", "default", wrong},
		{true, "replication", "default", "default"},
		{true, "read-replicas", "2", "2"},
		{true, "read-replicas", "3", unmet},
		{true, "read-replicas", "-1", wrong},
		{false, "leader-zones", "z2, z1,z2", "z1,z2"},
		{false, "leader-zones", "none", "none"},
		{false, "leader-zones", "", wrong},
		{false, "leader-zones", "z9", unmet},
		{false, "leader-zones", "z1,z2,z3,z4,z5", wrong},
		{true, "leader-zones", "none", wrong},
		{false, "replace-after", "90m", "1h30m"},
		{false, "replace-after", "10h", "10h"},
		{false, "replace-after", "610s", "10m10s"},
		{false, "replace-after", "off", "off"},
		{false, "replace-after", "15", wrong},
		{false, "replace-after", "0", wrong},
		{false, "remove-after", "90m", "1h30m"},
		{false, "remove-after", "off", "off"},
		{false, "remove-after", "0", wrong},
		{false, "remove-after", "1s", wrong},
		{false, "maintenance", "4,2,04", "2,4"},
		{false, "maintenance", "9", unmet},
		{false, "maintenance", "all", wrong},
		{false, "write-rate", "1MiB/s", "1MiB/s"},
		{false, "write-rate", "off", "off"},
		{false, "write-rate", "default", wrong},
		{true, "write-rate", "off", "off"},
		{true, "write-rate", "default", "default"},
		{true, "write-rate", "16Ki", "16KiB/s"},
		{true, "write-rate", "1.5 MB/s", "1500KB/s"},
		{true, "write-rate", "1GiB/s", "1GiB/s"},
		{true, "write-rate", "1025MiB/s", wrong},
		{true, "write-rate", "1000/s", wrong},
		{true, "write-rate", "8Mb/s", wrong}, // may mean bits
		{true, "write-rate", "0", wrong},
		{true, "max-txn-ops", "1024", "1024"},
		{true, "max-txn-ops", "default", "default"},
		{true, "max-txn-ops", "65537", wrong},
		{true, "max-txn-ops", "1KiB", wrong},
		{true, "max-txn-ops", "0", wrong},
		{true, "max-txn-ops", "off", wrong},
		{true, "max-request-bytes", "3145728", "3MiB"},
		{true, "max-request-bytes", "4095KiB", "4095KiB"},
		{true, "max-request-bytes", "4MiB", wrong},
		{true, "max-request-bytes", "1023", wrong},
		{true, "max-request-bytes", "off", wrong},
	} {
		v := fiveNodes()
		g, s := v.Groups[0], Cluster.Find(c.name)
		if c.keyspace {
			g, s = v.Groups[1], Keyspace.Find(c.name)
		}
		got := ""
		if err := s.Set(v, &g, c.value); err != nil {
			got = map[wire.Code]string{wire.CodeBadRequest: wrong, wire.CodeConflict: unmet}[wire.CodeOf(err)]
		} else {
			got = s.Show(v, &g)
		}
		if got != c.want {
			t.Errorf("%s %q gives %q, want %q", c.name, c.value, got, c.want)
		}
	}
}

func TestAnUnknownUnitIsNamedAsTheCause(t *testing.T) {
	for name, value := range map[string]string{
		"write-rate": "1MiB/sec", "max-request-bytes": "100K", "compaction": "7 Days", "replace-after": "1H",
	} {
		v := fiveNodes()
		err := Anywhere.Find(name).Set(v, &v.Groups[0], value)
		if err == nil || !strings.Contains(err.Error(), "the unit is unknown") {
			t.Errorf("%s %q: %v", name, value, err)
		}
	}
}

func TestLongestSettingsFitAReply(t *testing.T) {
	v := fiveNodes()
	v.Groups[0].Settings = catalog.GroupSettings{
		Replication: maxReplication, CountOnly: true, ReplaceAfter: uint64(maxReplaceAfter/time.Second) - 1,
		LeaderZones: slices.Repeat([]string{strings.Repeat("z", 63)}, catalog.MaxLeaderZones),
		Maintenance: slices.Repeat([]wire.NodeID{wire.MaxNodeID}, maxMaintenance),
	}
	if err := CheckLength(v, &v.Groups[0]); err != nil {
		t.Errorf("what a cluster may have before its upgrade: %v", err)
	}
	if text := Text(Cluster, Values(v, &v.Groups[0])); len(text) > protocol.MaxTextBytes {
		t.Errorf("the reply has %d bytes:\n%s", len(text), text)
	}
	v.Groups[0].Settings.HistoryRevisions = 1_000_000
	if CheckLength(v, &v.Groups[0]) == nil {
		t.Error("settings that exceed a reply are accepted")
	}

	v.Groups[1].Settings = catalog.GroupSettings{
		LeaderZones: v.Groups[0].Settings.LeaderZones, HistoryRevisions: wire.MaxNumber,
		WriteRate: maxWriteRate - 1, MaxTxnOps: MaxTxnOps, MaxRequestBytes: MaxRequestBytes - 1,
	}
	if err := CheckLength(v, &v.Groups[1]); err != nil {
		t.Errorf("the longest settings of a keyspace: %v", err)
	}
}
