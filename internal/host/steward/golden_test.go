package steward

import (
	"errors"
	"math"
	"reflect"
	"testing"

	"flotilla/catalog/placement"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

func TestGoldenJoining(t *testing.T) {
	plain := admitRequest{Node: wire.MaxNodeID, Generation: math.MaxUint64, Addr: "n:7", Version: "v1"}
	withKeyspaces := plain
	withKeyspaces.Keyspaces = true
	admitted := admitReply{
		ClusterID: wire.ClusterID{1}, Cluster: "alpha", View: someView(t),
		Index:   70_000,
		Term:    2,
		Members: wire.Membership{Index: 4, Voters: []wire.NodeID{1, 2}, Learners: []wire.NodeID{3}},
	}
	for name, b := range map[string][]byte{
		"admit":           plain.append(nil),
		"admit-keyspaces": withKeyspaces.append(nil),
		"replace":         (*replaceRequest)(&plain).append(nil),
		"certify":         (&certifyRequest{Node: 300, Secret: []byte("secret"), CSR: make([]byte, 300)}).append(nil),
		"certify-empty":   (&certifyRequest{Secret: []byte{}}).append(nil),
		"admitted":        admitted.append(nil),
		"certified":       codec.Marshal(&certifyReply{Certificate: []byte("c")}, joinVersion),
	} {
		testenv.Golden(t, name, b)
	}
}

func TestGoldenLoadPoll(t *testing.T) {
	update := loadRequest{Tight: []wire.NodeID{2}, Shifts: []placement.Shift{{Node: 1, Replicas: -8, Leads: 300}}}
	reading := placement.NewReading(-5, map[wire.GroupID]int64{7: 600}, map[wire.GroupID]int64{7: 1, 9: 1 << 30})
	testenv.Golden(t, "bulletin", loadService.Request.Encode(update))
	testenv.Golden(t, "reading", loadService.Reply.Encode(&reading))
	var updateRead loadRequest
	var readingRead placement.Reading
	err := errors.Join(
		loadCodec.Unmarshal(loadCodec.Marshal(&update), &updateRead),
		loadCodec.Unmarshal(loadCodec.Marshal(&reading), &readingRead),
	)
	if err != nil || !reflect.DeepEqual(updateRead, update) || !reflect.DeepEqual(readingRead, reading) {
		t.Errorf("they are read as %+v and %+v: %v", updateRead, readingRead, err)
	}
}
