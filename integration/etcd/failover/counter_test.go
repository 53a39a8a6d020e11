package failover

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strconv"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// startCounters gives tr a cluster whose nodes are this program (serveCounters).
func startCounters(tr *trial) {
	t := tr.t
	self, err := os.Executable()
	must(t, err)
	dir := testbed.TempDir(t, testenv.FastDir(), "flotilla-counters-")
	cluster, err := testbed.New(t.Context(), testbed.Config{Dir: dir, Bin: self})
	must(t, err)
	t.Cleanup(func() { must(t, cluster.Close()) })

	for i, n := range tr.nodes {
		n.Node, err = cluster.Add(t.Context(), testbed.NodeConfig{Place: tr.places[i]})
		must(t, err)
		n.AddFlags("--groups", strconv.Itoa(*groupCount), "--replication", strconv.Itoa(*replicaCount))
	}
	for _, n := range tr.nodes {
		must(t, n.Start())
	}

	for i := range *groupCount {
		id := wire.GroupID(i + 1)
		latest := func(ctx context.Context, n *node) (int64, error) { return n.count(ctx, id, "Query") }
		tr.groups = append(tr.groups, &group{id: id, round: countInEveryWay, latest: latest})
	}
}

func countInEveryWay(w *writer) {
	for _, method := range []string{"Propose", "ProposeWait", "ProposeAsync"} {
		w.rest()
		w.write(method, func(ctx context.Context, n *node) error {
			count, err := n.count(ctx, w.group.id, method)
			if err == nil {
				w.group.ledger.add(count)
			}
			return err
		})
	}
}

// count has n call a method of a group, and returns the counter's value.
func (n *node) count(ctx context.Context, id wire.GroupID, method string) (int64, error) {
	body, err := n.Request(ctx, http.MethodPost, fmt.Sprintf("/%d/%s", id, method), "")
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(string(body), 10, 64)
}
