//go:build integration

package server

import (
	"context"
	"crypto/rand"
	"log/slog"
	mathrand "math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/causes"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// pathCluster has three real nodes on a simulated network.
type pathCluster struct {
	*noderig.Cluster[*realNode]
	t *testing.T
	// edit, if set, changes the configuration of each node that starts.
	edit func(*flotilla.Config)
	// firewalled, if set, is the address of a node that the others cannot dial as clients.
	firewalled atomic.Pointer[string]
}

func onSimulatedPaths(t *testing.T, test func(*testing.T, *pathCluster)) {
	testenv.EmptyPools()
	defer testenv.EmptyPools()
	synctest.Test(t, func(t *testing.T) {
		c := &pathCluster{t: t}
		c.Cluster = noderig.New(noderig.Simulate(t, noderig.PeerDelay), realOptions(3, c.startNode))
		test(t, c)
	})
}

func (c *pathCluster) clientSocket() net.PacketConn {
	socket := c.Net.NewSocket()
	if addr := c.firewalled.Load(); addr != nil {
		c.Net.CutOneWay(socket.LocalAddr().String(), *addr)
	}
	return socket
}

func (c *pathCluster) startNode(id wire.NodeID) (*realNode, error) {
	cfg := c.Config(id, flotilla.Config{
		Groups:     1,
		Logger:     slog.New(slog.DiscardHandler),
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
	})
	if c.edit != nil {
		c.edit(&cfg)
	}
	n := new(realNode)
	return n, n.open(c.t.Context(), cfg, Config{clientSocket: c.clientSocket})
}

func (c *pathCluster) startAll() {
	c.Start(1, 2, 3)
	time.Sleep(5 * time.Second)
	c.wantCauses(1)
}

// wantCauses checks the codes of the causes that a node gives, and returns the causes.
func (c *pathCluster) wantCauses(at wire.NodeID, want ...string) []causes.Cause {
	c.t.Helper()
	found := causes.Of(c.Nodes[at].server.survey()).Causes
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
		c.Net.CutOneWay(c.Addrs[3], c.Addrs[1])
		time.Sleep(20 * time.Second)
		for _, at := range []wire.NodeID{2, 3} {
			wantNetworkBlamed(t, c.wantCauses(at, "path_one_way"), "from node 3 do not reach node 1")
		}

		c.Net.CutOneWay(c.Addrs[3], c.Addrs[2])
		time.Sleep(20 * time.Second)
		wantNetworkBlamed(t, c.wantCauses(3, "path_one_way"), "no writes")
		if c.Nodes[3].server.checkWhole(false) == nil {
			t.Error("the cluster counts as whole")
		}
		c.wantCauses(1, "node_down") // it hears nothing of node 3

		c.Net.Heal()
		time.Sleep(5 * time.Second)
		c.wantCauses(3)
	})
}

func TestStatusNamesADetour(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.Net.AllowDetours()
		c.startAll()
		c.Cut(1, 2)
		time.Sleep(5 * time.Second)
		for id, n := range c.Nodes {
			wantNetworkBlamed(t, c.wantCauses(id, "path_detour"), "node 3 carries their traffic")
			if n.server.checkWhole(true) == nil {
				t.Errorf("at node %d, the cluster counts as whole", id)
			}
		}
		if c.Nodes[1].server.checkCarriesNoDetour(3) == nil || c.Nodes[1].server.checkCarriesNoDetour(2) != nil {
			t.Error("the third node may be removed, or an end may not")
		}

		orFatal(t, c.Nodes[1].host.Admin().Set(t.Context(), "detours", "off"))
		time.Sleep(5 * time.Second)
		c.wantCauses(3, "link_down")
		orFatal(t, c.Nodes[3].host.Admin().Set(t.Context(), "detours", "on"))
		time.Sleep(20 * time.Second)
		c.wantCauses(3, "path_detour")

		c.Net.Heal()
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
	c.Nodes[at].server.Handler().ServeHTTP(response, put)
	return response.Code == http.StatusOK
}

// This follows the advice for the known gap "A removal that ends a detour". The control removes the
// third node in spite of the finding.
func TestNodeMayLeaveOnceItsDetourHasEnded(t *testing.T) {
	for name, mendsPath := range map[string]bool{"as advised": true, "control": false} {
		t.Run(name, func(t *testing.T) {
			onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
				c.Net.AllowDetours()
				c.startAll()
				c.Cut(1, 2)
				time.Sleep(5 * time.Second) // until the detour stands
				wantNetworkBlamed(t, c.wantCauses(3, "path_detour"), "node 3 carries their traffic")
				if !c.takesWrite(1) || !c.takesWrite(2) {
					t.Fatal("a write has failed beside the detour")
				}
				if mendsPath {
					c.Net.Heal()
					time.Sleep(7 * time.Second) // until the detour has ended
					c.wantCauses(3)
				}

				orFatal(t, c.Nodes[3].host.Admin().RemoveNode(t.Context(), 3, flotilla.Gently))
				time.Sleep(10 * time.Second) // until the node has left
				// Without the detour, one of the two ends may not learn of the removal.
				knowsRemoval := func(at wire.NodeID) bool {
					n, _ := c.Nodes[at].host.View().Topology.Find(3)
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
		c.Net.DropAbove(1100)
		// A connection that has only small packets to carry would go on.
		c.Net.Lose(1, 1)
		time.Sleep(2 * time.Second)
		c.Net.Heal()
		time.Sleep(20 * time.Second)
		wantNetworkBlamed(t, c.wantCauses(1, "path_too_narrow"), "1,228 bytes for IPv4, or 1,248")

		c.Net.DropAbove(0)
		time.Sleep(5 * time.Second)
		c.wantCauses(1)
	})
}

func TestFirstStartOverANarrowPathBlamesIt(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.Net.DropAbove(1100)
		c.Start(1, 2, 3)
		time.Sleep(20 * time.Second)
		wantNetworkBlamed(t, c.wantCauses(1, "founders_awaited", "path_too_narrow"), "1,228")
	})
}

func TestStatusNamesHeavyLoss(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.startAll()
		c.Net.Lose(0.2, 1)
		time.Sleep(45 * time.Second)
		c.Net.Heal() // so that no report is lost
		wantNetworkBlamed(t, c.wantCauses(1, "path_lossy"), "% of the packets from node")

		time.Sleep(time.Minute)
		c.wantCauses(1)
	})
}

func TestStatusNamesALossyLinkAndNoDetour(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.Net.AllowDetours()
		c.startAll()
		dice := mathrand.New(mathrand.NewPCG(1, 2))
		c.Net.Disturb(func(from, to string, _ []byte) bool {
			return (from == c.Addrs[1] || to == c.Addrs[1]) && dice.Float64() < 0.2
		})
		time.Sleep(45 * time.Second)
		c.Net.Heal() // so that no report is lost
		c.wantCauses(1, "path_lossy")
	})
}

func TestAnOutageIsNoHeavyLoss(t *testing.T) {
	cut := func(d time.Duration) func(*pathCluster) {
		return func(c *pathCluster) {
			c.Net.Lose(1, 1)
			time.AfterFunc(d, c.Net.Heal)
			// A large call loses enough packets for the transport to call the loss heavy.
			large := make([]byte, 100<<10)
			_, _ = rand.Read(large)
			_, _ = c.Nodes[1].host.Call(c.t.Context(), 2, "no such service", large)
			time.Sleep(d)
		}
	}
	for name, outage := range map[string]func(*pathCluster){
		"that the connections survive": cut(700 * time.Millisecond),
		"that ends them":               cut(5 * time.Second),
		"of a node": func(c *pathCluster) {
			c.Kill(3)
			c.Start(3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
				c.startAll()
				outage(c)
				for range 40 {
					time.Sleep(time.Second)
					for id, n := range c.Nodes {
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
		c.firewalled.Store(new(c.Addrs[3]))
		began := time.Now()
		c.wantCauses(1)
		if took := time.Since(began); took > reportTimeout/4 {
			t.Errorf("the survey took %v", took)
		}
		if c.Nodes[1].server.survey().Nodes[2].Report == nil {
			t.Error("node 3 has not reported")
		}

		// A node that answers in neither way is still silent.
		c.Nodes[3].host.Handle("flotilla.report", func(ctx context.Context, _ wire.NodeID, _ []byte) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		c.wantCauses(1, "node_silent")
	})
}
