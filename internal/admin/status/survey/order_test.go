package survey

import (
	"testing"

	"flotilla/client/protocol"
)

func TestAFewLargeReadsOutrankManySmallOnes(t *testing.T) {
	reading := func(name string, reads, bytes int64) protocol.KeyspaceStatus {
		return protocol.KeyspaceStatus{Name: name, Usage: protocol.KeyspaceUsage{Recent: protocol.Load{Reads: reads, SentBytes: bytes}}}
	}
	list := []protocol.KeyspaceStatus{reading("gets", 2000, 100_000), reading("lists", 8, 64<<20), reading("quiet", 20, 1000)}
	sorted, err := Sorted(list, "load")
	if err != nil {
		t.Fatal(err)
	}
	for _, got := range [][]protocol.KeyspaceStatus{sorted, Busiest(list, 3), TroubledFirst(list, 3)} {
		if got[0].Name != "lists" || got[1].Name != "gets" {
			t.Errorf("the order is %s, %s, %s", got[0].Name, got[1].Name, got[2].Name)
		}
	}
}
