package etcdtest_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/sys/ports"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

func put(t *testing.T, c *etcdtest.Cluster, id flotilla.NodeID) error {
	_, err := pb.NewKVClient(c.Dial(id, "default")).Put(
		testenv.Context(t, 10*time.Second),
		&pb.PutRequest{Key: []byte("k")},
	)
	return err
}

func TestJoinedNodesTakeOverAndCanBeCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		c.Join()
		c.Kill(c.Join())
		c.Restart(3)
		time.Sleep(20 * time.Second)
		heal := c.Partition(2, 3)
		time.Sleep(5 * time.Second)
		testenv.Must(t, put(t, c, 3))
		if put(t, c, 1) == nil {
			t.Error("the founder takes a write without the nodes that have joined")
		}

		heal()
		c.Kill(1)
		time.Sleep(5 * time.Second)
		_, err := c.Client().CreateKeyspace(t.Context(), "other")
		if err != nil || !slices.Equal(c.Running(), []flotilla.NodeID{2, 3}) {
			t.Errorf("the nodes %v create a keyspace: %v", c.Running(), err)
		}

		st, err := c.Client().Survey(t.Context())
		if err != nil || st.Nodes[1].Report == nil || st.Nodes[2].Report == nil {
			t.Errorf("a survey lacks a report: %+v, %v", st.Nodes, err)
		}

		all, err := c.Beside(etcdtest.Options{}).Client().Keyspaces(t.Context())
		if err != nil || len(all) > 0 {
			t.Errorf("the second cluster has the keyspaces %v: %v", all, err)
		}
	})
}

func TestPortOfAKilledNodeStaysReserved(t *testing.T) {
	c := etcdtest.Start(t, etcdtest.Options{})
	addr := c.Node(1).Addr
	c.Kill(1)
	if udp, tcp, err := ports.ListenBoth(addr); err == nil {
		_, _ = udp.Close(), tcp.Close()
		t.Errorf("another cluster could take %s", addr)
	}
	c.Restart(1)
	testenv.Must(t, put(t, c, 1))
}
