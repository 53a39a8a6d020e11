package failover

import (
	"flag"
	"log"
	"os"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/internal/testutil/testenv"
)

var (
	nodeCount    = flag.Int("nodes", 5, "nodes of a cluster")
	replicaCount = flag.Int("replicas", 3, "replicas of each group")
	groupCount   = flag.Int("groups", 6, "keyspaces, or groups with counters")
	kills        = flag.Int("kills", 1, "nodes that are killed")
	freezes      = flag.Int("freezes", 1, "nodes that are frozen until the writers have gone on without them")
	partitions   = flag.Int("partitions", 1, "nodes that are cut off until the writers have gone on without them")
	blips        = flag.Int("blips", 1, "nodes that are frozen or cut off for a random time, and so may stay leaders")
	restarts     = flag.Int("restarts", 1, "nodes that are restarted in turn, with SIGTERM")
	pause        = flag.Duration("pause", 100*time.Millisecond, "a writer's mean pause between faults")
)

// fabric is shared by all trials, because a process can have only one network.
var fabric *network.Network

var must = testenv.Must

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "serve" {
		if err := serveCounters(os.Args[2:]); err != nil {
			log.Fatal(err)
		}
		return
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

func runTrial(t *testing.T, start func(*trial)) {
	t.Parallel()
	tr := newTrial(t)
	start(tr)
	tr.run()
}

func TestNoSurvivingNodeFailsAWriteToAKeyspace(t *testing.T) { runTrial(t, startKeyspaces) }

func TestNoSurvivingNodeFailsAWriteToACounter(t *testing.T) { runTrial(t, startCounters) }
