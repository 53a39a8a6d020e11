package serve

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/integration/clustertest"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
)

// sharedSettings is a cluster whose nodes all get the same --start-empty, as with the Helm chart.
type sharedSettings struct {
	*clustertest.Cluster
	t     *testing.T
	value string
}

func (c *sharedSettings) config(id flotilla.NodeID) flotilla.Config {
	cfg := flotilla.Config{
		Groups:     1,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
	}
	if c.value != "" {
		s := &cmdline.Settings{All: []cmdline.Setting{{Name: "start-empty", Value: c.value}}}
		cfg.StartEmpty = readStartEmpty(s, id, c.Dir(id))
		testenv.Must(c.t, s.Err())
	}
	return cfg
}

// roll restarts the nodes one after the other with a new value. Each must get the key "k" back.
func (c *sharedSettings) roll(value string, nodes ...flotilla.NodeID) {
	c.t.Helper()
	c.value = value
	for _, id := range nodes {
		c.Stop(id)
		c.Restart(id)
		c.WaitReady(id)
		time.Sleep(15 * time.Second) // an empty node gets its replicas
		answer, err := c.Node(id).Group(1).QueryStale(c.t.Context(), kv.AppendGet(nil, []byte("k")))
		if _, found, _ := kv.DecodeValue(answer); !found {
			c.t.Fatalf("with %q, node %d lacks the key: %v", value, id, err)
		}
	}
}

// wantEmptied checks how often a node has set its data aside.
func (c *sharedSettings) wantEmptied(id flotilla.NodeID, times int) {
	c.t.Helper()
	folders, err := aside.List(c.Dir(id))
	if err != nil || len(folders) != times {
		c.t.Errorf("with %q, node %d has the folders %v, want %d: %v", c.value, id, folders, times, err)
	}
}

func TestStartEmptyForOneNodeAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &sharedSettings{t: t}
		c.Cluster = clustertest.StartEach(t, 3, c.config)
		put := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: []byte("k")})
		_, err := c.Node(c.Leader(1)).Group(1).ProposeWait(t.Context(), put)
		testenv.Must(t, err)

		c.roll("2:monday", 2)
		c.roll("3:15", 2, 3)
		c.wantEmptied(2, 1)
		c.wantEmptied(3, 1)

		// This is the known gap: the list passes for a new label of node 2.
		c.roll("2:monday 3:15", 2)
		c.wantEmptied(2, 2)
	})
}
