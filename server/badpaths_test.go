//go:build integration

package server

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/causes"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
)

// pathCluster has three real nodes on a simulated network.
type pathCluster struct {
	*realCluster
	sim  *quictest.Network
	dirs map[wire.NodeID]string
	// edit, if set, changes the configuration of each node that starts.
	edit func(*flotilla.Config)
	// sockets counts those with which the nodes have dialled as clients. firewalled is a node that
	// none of them reaches.
	sockets, firewalled atomic.Uint64
}

func onSimulatedPaths(t *testing.T, test func(*testing.T, *pathCluster)) {
	testenv.EmptyPools()
	defer testenv.EmptyPools()
	synctest.Test(t, func(t *testing.T) {
		c := &pathCluster{
			realCluster: newRealCluster(t),
			sim:         quictest.NewNetwork(time.Millisecond),
			dirs:        map[wire.NodeID]string{},
		}
		t.Cleanup(c.sim.Close)
		for id := wire.NodeID(1); id <= 3; id++ {
			c.peers[id] = fmt.Sprintf("127.0.0.%d:7400", id)
			c.dirs[id] = t.TempDir()
		}
		test(t, c)
	})
}

func (c *pathCluster) clientSocket() net.PacketConn {
	addr := fmt.Sprint("127.0.1.1:", c.sockets.Add(1))
	c.sim.CutOneWay(addr, c.peers[wire.NodeID(c.firewalled.Load())])
	return c.sim.Listen(c.t, addr)
}

func (c *pathCluster) start(ids ...wire.NodeID) {
	for _, id := range ids {
		n, serverReady := new(realNode), make(chan struct{})
		n.socket = c.sim.Listen(c.t, c.peers[id])
		cfg := flotilla.Config{
			Dir:            c.dirs[id],
			NodeID:         id,
			Cluster:        "harbour",
			InitialCluster: c.peers,
			Groups:         1,
			Conn:           n.socket,
			TLS:            pki.NewSource(c.credentials(id, 90)),
			Logger:         slog.New(slog.DiscardHandler),
			NewMachine:     func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
			ClientConn: func(qc *quic.Conn) {
				<-serverReady
				n.server.ServeClientConn(qc)
			},
		}
		if c.edit != nil {
			c.edit(&cfg)
		}
		var err error
		n.host, err = flotilla.Open(c.t.Context(), cfg)
		orFatal(c.t, err)
		n.server = New(n.host, Config{clientSocket: c.clientSocket})
		close(serverReady)
		n.kill = sync.OnceFunc(func() {
			orFatal(c.t, errors.Join(n.host.Kill(), n.server.Close(context.Background())))
			_ = n.socket.Close()
		})
		c.t.Cleanup(n.kill)
		c.nodes[id] = n
	}
}

func (c *pathCluster) startAll() {
	c.start(1, 2, 3)
	time.Sleep(5 * time.Second)
	c.wantCauses(1)
}

// wantCauses checks the codes of the causes that a node gives, and returns the causes.
func (c *pathCluster) wantCauses(at wire.NodeID, want ...string) []causes.Cause {
	c.t.Helper()
	found := causes.Of(c.nodes[at].server.survey()).Causes
	var codes []string
	for _, cause := range found {
		if cause.Code != "disk_low" { // the test's own disk is real
			codes = append(codes, cause.Code)
		}
	}
	if !slices.Equal(codes, want) {
		c.t.Fatalf("node %d gives the causes %q, want %q: %+v", at, codes, want, found)
	}
	return found
}

// wantNetworkBlamed checks that a cause has the words, and that no finding of any cause takes the
// nodes for stopped.
func wantNetworkBlamed(t *testing.T, found []causes.Cause, words string) {
	t.Helper()
	if !slices.ContainsFunc(found, func(c causes.Cause) bool { return strings.Contains(c.Text+c.Next, words) }) {
		t.Errorf("no cause says %q: %+v", words, found)
	}
	for _, cause := range found {
		for _, f := range cause.Findings {
			if f.Code == "node_down" || strings.HasPrefix(f.Next, "start") {
				t.Errorf("%s advises: %s", f.Code, f.Next)
			}
		}
	}
}

func TestStatusNamesAPathInOneDirection(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.startAll()
		c.sim.CutOneWay(c.peers[3], c.peers[1])
		time.Sleep(20 * time.Second)
		for _, at := range []wire.NodeID{2, 3} {
			wantNetworkBlamed(t, c.wantCauses(at, "path_one_way"), "from node 3 do not reach node 1")
		}

		c.sim.CutOneWay(c.peers[3], c.peers[2])
		time.Sleep(20 * time.Second)
		wantNetworkBlamed(t, c.wantCauses(3, "path_one_way"), "no writes")
		if c.nodes[3].server.checkWhole(false) == nil {
			t.Error("the cluster counts as whole")
		}
		c.wantCauses(1, "node_down") // it hears nothing of node 3

		c.sim.Heal()
		time.Sleep(5 * time.Second)
		c.wantCauses(3)
	})
}

func TestStatusNamesADetour(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.sim.AllowDetours()
		c.startAll()
		c.sim.Cut(c.peers[1], c.peers[2])
		time.Sleep(5 * time.Second)
		for id, n := range c.nodes {
			wantNetworkBlamed(t, c.wantCauses(id, "path_detour"), "node 3 carries their traffic")
			if n.server.checkWhole(true) == nil {
				t.Errorf("at node %d, the cluster counts as whole", id)
			}
		}
		if c.nodes[1].server.checkCarriesNoDetour(3) == nil || c.nodes[1].server.checkCarriesNoDetour(2) != nil {
			t.Error("the third node may be removed, or an end may not")
		}

		orFatal(t, c.nodes[1].host.Admin().Set(t.Context(), "detours", "off"))
		time.Sleep(5 * time.Second)
		c.wantCauses(3, "link_down")
		orFatal(t, c.nodes[3].host.Admin().Set(t.Context(), "detours", "on"))
		time.Sleep(20 * time.Second)
		c.wantCauses(3, "path_detour")

		c.sim.Heal()
		time.Sleep(7 * time.Second)
		c.wantCauses(1)
	})
}

// takesWrite reports whether a client's write through that node succeeds.
func (c *pathCluster) takesWrite(at wire.NodeID) bool {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
	defer cancel()
	response := httptest.NewRecorder()
	put := httptest.NewRequestWithContext(ctx, "PUT", kvPrefix+"key", strings.NewReader("value"))
	c.nodes[at].server.Handler().ServeHTTP(response, put)
	return response.Code == http.StatusOK
}

// This follows the advice for the known gap "A removal that ends a detour". The control removes the
// third node in spite of the finding.
func TestNodeMayLeaveOnceItsDetourHasEnded(t *testing.T) {
	for name, mendsPath := range map[string]bool{"as advised": true, "control": false} {
		t.Run(name, func(t *testing.T) {
			onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
				c.sim.AllowDetours()
				c.startAll()
				c.sim.Cut(c.peers[1], c.peers[2])
				time.Sleep(5 * time.Second) // until the detour stands
				wantNetworkBlamed(t, c.wantCauses(3, "path_detour"), "node 3 carries their traffic")
				if !c.takesWrite(1) || !c.takesWrite(2) {
					t.Fatal("a write has failed beside the detour")
				}
				if mendsPath {
					c.sim.Heal()
					time.Sleep(7 * time.Second) // until the detour has ended
					c.wantCauses(3)
				}

				orFatal(t, c.nodes[3].host.Admin().RemoveNode(t.Context(), 3, flotilla.Gently))
				time.Sleep(10 * time.Second) // until the node has left
				// Without the detour, one of the two ends may not learn of the removal.
				knowsRemoval := func(at wire.NodeID) bool {
					n, _ := c.nodes[at].host.View().Topology.Find(3)
					return n.State == catalog.NodeRemoved
				}
				if !knowsRemoval(1) && !knowsRemoval(2) {
					t.Fatal("node 3 has not left")
				}
				for _, at := range []wire.NodeID{1, 2} {
					if got := c.takesWrite(at); got != mendsPath {
						t.Errorf("node %d takes a write: %t, want %t", at, got, mendsPath)
					}
				}
			})
		})
	}
}

func TestStatusNamesAPathThatIsTooNarrow(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.startAll()
		c.sim.DropAbove(1100)
		// A connection that has only small packets to carry would go on.
		c.sim.Lose(1, 1)
		time.Sleep(2 * time.Second)
		c.sim.Heal()
		time.Sleep(20 * time.Second)
		wantNetworkBlamed(t, c.wantCauses(1, "path_too_narrow"), "1,228 bytes for IPv4, or 1,248")

		c.sim.DropAbove(0)
		time.Sleep(5 * time.Second)
		c.wantCauses(1)
	})
}

func TestFirstStartOverANarrowPathBlamesIt(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.sim.DropAbove(1100)
		c.start(1, 2, 3)
		time.Sleep(20 * time.Second)
		wantNetworkBlamed(t, c.wantCauses(1, "founders_awaited", "path_too_narrow"), "1,228")
	})
}

func TestStatusNamesHeavyLoss(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.startAll()
		c.sim.Lose(0.2, 1)
		time.Sleep(45 * time.Second)
		c.sim.Heal() // so that no report is lost
		wantNetworkBlamed(t, c.wantCauses(1, "path_lossy"), "% of the packets from node")

		time.Sleep(time.Minute)
		c.wantCauses(1)
	})
}

func TestStatusNamesALossyLinkAndNoDetour(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.sim.AllowDetours()
		c.startAll()
		dice := mathrand.New(mathrand.NewPCG(1, 2))
		c.sim.Disturb(func(from, to string, _ []byte) bool {
			return (from == c.peers[1] || to == c.peers[1]) && dice.Float64() < 0.2
		})
		time.Sleep(45 * time.Second)
		c.sim.Heal() // so that no report is lost
		c.wantCauses(1, "path_lossy")
	})
}

func TestAnOutageIsNoHeavyLoss(t *testing.T) {
	cut := func(d time.Duration) func(*pathCluster) {
		return func(c *pathCluster) {
			c.sim.Lose(1, 1)
			time.AfterFunc(d, c.sim.Heal)
			// A large call loses enough packets for the transport to call the loss heavy.
			large := make([]byte, 100<<10)
			_, _ = rand.Read(large)
			_, _ = c.nodes[1].host.Call(c.t.Context(), 2, "no such service", large)
			time.Sleep(d)
		}
	}
	for name, outage := range map[string]func(*pathCluster){
		"that the connections survive": cut(700 * time.Millisecond),
		"that ends them":               cut(5 * time.Second),
		"of a node": func(c *pathCluster) {
			c.nodes[3].kill()
			c.start(3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
				c.startAll()
				outage(c)
				for range 40 {
					time.Sleep(time.Second)
					for id, n := range c.nodes {
						isOfPath := func(f protocol.Finding) bool { return strings.HasPrefix(f.Code, "path_") }
						if found := n.server.report().Findings; slices.ContainsFunc(found, isOfPath) {
							t.Fatalf("node %d finds %+v", id, found)
						}
					}
				}
			})
		})
	}
}

func TestNodeThatCannotBeDialledReports(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.startAll()
		c.firewalled.Store(3)
		began := time.Now()
		c.wantCauses(1)
		if took := time.Since(began); took > reportTimeout/4 {
			t.Errorf("the survey took %v", took)
		}
		if c.nodes[1].server.survey().Nodes[2].Report == nil {
			t.Error("node 3 has not reported")
		}

		// A node that answers in neither way is still silent.
		c.nodes[3].host.Handle("flotilla.report", func(ctx context.Context, _ wire.NodeID, _ []byte) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		c.wantCauses(1, "node_silent")
	})
}
