package moving

import (
	"flag"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/internal/testutil/testenv"
)

var (
	full = flag.Bool("full", false, "run the trials at their full size")
	seed = flag.Uint64("seed", 1, "the seed of the random requests")
)

// A process can have only one network, so all trials share it. lastNodeID is the highest number of
// a node in it.
var (
	fabric     *network.Network
	lastNodeID atomic.Int32
)

// programs are built before the trials begin. The tag long adds to them.
var programs = []*rig.Program{rig.Flotilla, rig.Etcd, rig.Etcdutl}

func TestMain(m *testing.M) {
	flag.Parse()
	// A build may download modules, which is impossible inside the namespaces.
	for _, p := range programs {
		path, err := p.Path()
		if err == nil {
			err = os.Setenv(strings.ToUpper(p.Name)+"_BIN", path)
		}
		if err != nil {
			log.Fatal(err)
		}
	}

	var err error
	fabric, err = network.New(network.Isolate(), *seed)
	if err != nil {
		log.Fatal(err)
	}
	m.Run()
}

// size chooses by the flag -full.
func size[T any](small, large T) T {
	if *full {
		return large
	}
	return small
}

var must = testenv.Must
