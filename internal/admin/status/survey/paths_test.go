package survey

import (
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
)

func TestOneAdviceCoversTheLongestPath(t *testing.T) {
	w := healthy(1)
	merge := func() *protocol.Status {
		return Merge(new(catalog.View), w[3], []*protocol.Status{w[1], w[2], w[4], w[5]}, nil)
	}
	w[3].Paths = []protocol.Path{{From: 3, To: 1, RoundTripUS: 900_000}}
	if found := merge().Findings; len(found) > 0 {
		t.Errorf("a path that is only busy gives %+v", found)
	}

	w[1].Paths = []protocol.Path{{From: 1, To: 2, AdvisedTimeoutMS: 2000}, {From: 1, To: 5, AdvisedTimeoutMS: 4000}}
	w[2].Paths = []protocol.Path{{From: 2, To: 1, AdvisedTimeoutMS: 2000}}
	view := merge()
	if len(view.Paths) != 4 || view.Verdict != protocol.Healthy || len(view.Findings) != 1 {
		t.Fatalf("%s, with the paths %+v and the findings %+v", view.Verdict, view.Paths, view.Findings)
	}
	f := view.Findings[0]
	if !strings.Contains(f.Text, "nodes 1, 2 is") || !strings.Contains(f.Next, "--election-timeout 4s") {
		t.Errorf("got %+v", f)
	}
}

func TestKeyspacesFailWhereTheirLeaderIsOutOfReach(t *testing.T) {
	w := healthy(1)
	w[1].Keyspaces = []protocol.KeyspaceStatus{{Name: "shop", Group: 1}}
	w.cut(1, 4)
	w.cut(4, 1)
	w.cut(2, 5) // node 2 leads nothing
	var texts []string
	for _, f := range w.mergeAt(3).Findings {
		if f.Code == "keyspace_cut_off" {
			texts = append(texts, f.Text)
		}
	}
	want := "writes to keyspace shop fail at node 4, which cannot reach their leaders on node 1"
	if len(texts) != 1 || texts[0] != want {
		t.Errorf("the findings are %q, want %q", texts, want)
	}
}
