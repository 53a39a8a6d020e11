package failover

import (
	"flag"
	"fmt"
	"log"
	"os"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/internal/testutil/testenv"
)

var (
	groupCount = flag.Int("groups", 6, "keyspaces, or groups with counters")
	kills      = flag.Int("kills", 1, "leaders that are killed")
	freezes    = flag.Int("freezes", 1, "leaders that are frozen until they are replaced")
	partitions = flag.Int("partitions", 1, "leaders that are cut off until they are replaced")
	blips      = flag.Int("blips", 1, "leaders that are frozen or cut off for a random time, and so may stay")
	pause      = flag.Duration("pause", 100*time.Millisecond, "a writer's mean pause between faults")
)

// fabric is shared by all trials, because a process can have only one network.
var fabric *network.Network

var must = testenv.Must

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "serve" {
		log.Fatal(serveCounters(os.Args[2:]))
	}
	testenv.Overlap(6)
	flag.Parse()

	// A build may download modules, which is impossible inside the namespaces.
	path, err := rig.Flotilla.Path()
	if err == nil {
		err = os.Setenv("FLOTILLA_BIN", path)
	}
	if err == nil {
		fabric, err = network.New(network.Isolate(), 1)
	}
	if err != nil {
		log.Fatal(err)
	}
	m.Run()
}

// shape is the size of a cluster. With more nodes than replicas, the leader of group 0 may have no
// replica of a group, and a group's leader none of group 0.
type shape struct{ nodes, replicas int }

func runTrials(t *testing.T, start func(*trial), shapes ...shape) {
	t.Parallel()
	for _, s := range shapes {
		t.Run(fmt.Sprintf("%d_nodes_%d_replicas", s.nodes, s.replicas), func(t *testing.T) {
			t.Parallel()
			tr := newTrial(t, s)
			start(tr)
			tr.run()
		})
	}
}

func TestKeyspaceWritesSurviveTheirLeader(t *testing.T) {
	runTrials(t, startKeyspaces, shape{3, 3}, shape{5, 3})
}

func TestCounterSurvivesItsLeader(t *testing.T) {
	runTrials(t, startCounters, shape{3, 3}, shape{5, 5})
}
