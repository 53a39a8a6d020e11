package catalog

import (
	"encoding/hex"
	"hash/crc32"
	"testing"

	"flotilla/raft/wire"
)

// One description serves writing and reading, so a round trip would not notice fields that change
// places. Here all fields differ.
func TestStoredRecords(t *testing.T) {
	s := &View{
		Format: 1, Born: true, Incarnation: 2,
		Identity: Identity{ClusterID: wire.ClusterID{1}, ClusterName: "a", NodeID: 2, Generation: 3},
		Settings: Settings{Groups: 1, Replication: 2},
		Topology: Topology{
			Version: 1,
			Nodes:   []Node{{ID: 2, Addr: "a", HTTP: "b", Generation: 3, State: 4, Version: "c"}},
		},
		Groups: []Group{{
			ID:        1,
			Kind:      "a",
			Voters:    []wire.NodeID{2},
			Learners:  []wire.NodeID{3},
			Leader:    4,
			Origin:    wire.Membership{Index: 5},
			Members:   wire.Membership{Index: 6},
			Since:     []Since{{Node: 7, Index: 8}},
			Lost:      []wire.NodeID{9},
			Left:      []Since{{Node: 10, Index: 11}},
			Name:      "b",
			Spreading: true,
		}},
		Routing: Routing{Version: 1, Shards: [wire.Shards]wire.GroupID{2, 3}},
		Tokens:  []Token{{Hash: [32]byte{1}, Expires: 2}},
		Imports: []Import{{ID: 1, Kind: "a", Node: 2, Token: 3, Name: "b"}},
		Epoch:   1, EpochTerm: 2, Applied: 3, UsesKeyspaces: true, Spent: 4,
	}
	written := stateRecords(s)
	for key, stored := range map[string]string{
		keyIdentity: "94c41001000000000000000000000000000000a1610203",
		keyNode:     "9102",
		keySettings: "920102",
		keyTopology: "9201919602a161a1620304a163",
		keyGroups:   "919d01a161910291030495059090909095069090909091920708910991920a0bc2a162c3",
		keyProgress: "93010203",
		keyImports:  "919501a1610203a162",
	} {
		if got := hex.EncodeToString(written[key]); got != stored {
			t.Errorf("%s is written as %s, files hold %s", key, got, stored)
		}
	}

	if got := crc32.ChecksumIEEE(s.AppendShared(nil)); got != 0x5bc0ec4e {
		t.Errorf("the state for a joiner has changed: checksum %#x", got)
	}
	if got := s.Digest(); got != 0x155c1721 {
		t.Errorf("the digest differs from that of older nodes: %#x", got)
	}
}
