package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/quic-go/quic-go"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// realCluster is a cluster of real nodes in this process, each with a Server.
type realCluster struct {
	*noderig.Cluster[*realNode]
	t *testing.T
	// serverConfig is for the nodes that start next.
	serverConfig Config
}

type realNode struct {
	host   *flotilla.Host
	server *Server
	web    *httptest.Server // nil on a simulated network
	broken atomic.Bool      // makes its machines fail
}

// open starts the node's host and its server.
func (n *realNode) open(ctx context.Context, hostConfig flotilla.Config, serverConfig Config) (err error) {
	serverReady := make(chan struct{})
	hostConfig.ClientConn = func(qc *quic.Conn) {
		<-serverReady
		n.server.ServeClientConn(qc)
	}
	n.host, err = flotilla.Open(ctx, hostConfig)
	if err != nil {
		return err
	}
	n.server = New(n.host, serverConfig)
	close(serverReady)
	return nil
}

func (n *realNode) kill() error {
	err := errors.Join(n.host.Kill(), n.server.Close(context.Background()))
	if n.web != nil {
		n.web.Close()
	}
	return err
}

type breakableMachine struct {
	flotilla.StateMachine
	broken *atomic.Bool
}

func (b breakableMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	if b.broken.Load() {
		return nil, errors.New("checksum mismatch in <table>")
	}
	return b.StateMachine.Apply(batch)
}

func orFatal(t *testing.T, err error) {
	t.Helper()
	check(t, err)
}

const day = 24 * time.Hour

// realOptions describes a cluster whose nodes start makes.
func realOptions(nodes int, start func(wire.NodeID) (*realNode, error)) noderig.Options[*realNode] {
	return noderig.Options[*realNode]{
		Nodes: nodes, Start: start, Kill: (*realNode).kill, Name: "harbour", Validity: 90 * day,
	}
}

// newRealCluster lists the initial nodes on loopback, and starts none.
func newRealCluster(t *testing.T, ids ...wire.NodeID) *realCluster {
	f := &realCluster{t: t}
	f.Cluster = noderig.New(noderig.Loopback(t), realOptions(0, f.startNode))
	for _, id := range ids {
		f.Add(id)
	}
	return f
}

// overdueCredentials returns credentials that were issued years ago, and end in 12 days.
func (f *realCluster) overdueCredentials(id wire.NodeID) *pki.Credentials {
	ends := time.Now().AddDate(0, 0, 12)
	var bundle *pki.Bundle
	// The clock of a bubble begins in the year 2000.
	synctest.Test(f.t, func(t *testing.T) {
		var err error
		bundle, err = f.CA.IssueNode("harbour", id, nil, time.Until(ends))
		orFatal(t, err)
	})
	c, err := bundle.Credentials()
	orFatal(f.t, err)
	return c
}

func (f *realCluster) start(cfg Config, ids ...wire.NodeID) {
	f.serverConfig = cfg
	f.serverConfig.Version.Version = "devel"
	f.Start(ids...)
}

func (f *realCluster) startNode(id wire.NodeID) (*realNode, error) {
	election := 300 * time.Millisecond
	// a handshake must fit into this time, also with the detector on a busy machine
	if testenv.Race() {
		election = time.Second
	}

	n := &realNode{web: httptest.NewUnstartedServer(nil)}
	cfg := f.Config(id, flotilla.Config{
		Groups:          6,
		Version:         f.serverConfig.Version.Version,
		HTTPAddr:        n.web.Listener.Addr().String(),
		Logger:          slog.New(slog.DiscardHandler),
		Heartbeat:       election / 10,
		ElectionTimeout: election,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine {
			return breakableMachine{kv.New(), &n.broken}
		},
	})
	if err := n.open(f.t.Context(), cfg, f.serverConfig); err != nil {
		return nil, err
	}
	n.web.Config.Handler = n.server.Handler()
	n.web.Start()
	return n, nil
}

// until polls missing until it returns "".
func until(t *testing.T, missing func() string) {
	t.Helper()
	poll.Every(100*time.Millisecond).For(time.Minute).Must(t, func() error {
		if why := missing(); why != "" {
			return errors.New(why)
		}
		return nil
	})
}

func (f *realCluster) status(id wire.NodeID, query string) (st protocol.Status) {
	w := httptest.NewRecorder()
	f.Nodes[id].server.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/v1/status"+query, nil))
	orFatal(f.t, json.Unmarshal(w.Body.Bytes(), &st))
	return st
}

// await waits until node id gives a verdict, with findings that contain the texts.
func (f *realCluster) await(id wire.NodeID, verdict string, texts ...string) {
	f.t.Helper()
	until(f.t, func() string {
		st := f.status(id, "")
		said := fmt.Sprint(st.Findings)
		if st.Verdict != verdict ||
			slices.ContainsFunc(texts, func(s string) bool { return !strings.Contains(said, s) }) {
			return fmt.Sprintf("%s %s, want %s %q", st.Verdict, said, verdict, texts)
		}
		return ""
	})
}

// degrade gives node 2 a certificate that expires soon, and breaks its replica of a group that does
// not need node 5.
func (f *realCluster) degrade() {
	n := f.Nodes[2]
	orFatal(f.t, n.host.TLS().Swap(f.overdueCredentials(2)))
	n.broken.Store(true)
	defer n.broken.Store(false)

	groups := f.status(2, "?local").Groups
	i := slices.IndexFunc(groups, func(g protocol.GroupStatus) bool {
		return slices.Contains(g.Voters, 2) && !slices.Contains(g.Voters, 5)
	})
	until(f.t, func() string {
		ctx, cancel := context.WithTimeout(f.t.Context(), time.Second)
		defer cancel()
		_, err := n.host.Group(groups[i].ID).Propose(ctx, kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen}))
		if n.host.Stats().Engine.Quarantined == 0 {
			return fmt.Sprint("still in service: ", err)
		}
		return ""
	})
}

// awaitSameStatus waits until all nodes give the same view over HTTP as node 1 gives a
// native client.
func (f *realCluster) awaitSameStatus() {
	f.t.Helper()
	cfg := client.Config{Endpoints: []string{f.Addrs[1]}, TLS: f.Nodes[1].host.TLS().DialNode(protocol.ALPN, 1)}
	until(f.t, func() (diff string) {
		want, err := client.StatusOf(f.t.Context(), cfg)
		orFatal(f.t, err)
		for id := range f.Nodes {
			diff += cmp.Diff(want, f.status(id, ""), cmpopts.IgnoreFields(want, "Node"),
				cmpopts.IgnoreFields(protocol.Path{}, "RoundTripUS", "LossPPM"),
				cmpopts.IgnoreFields(protocol.NodeReport{}, "DiskFreeBytes", "DiskUsedBytes"))
		}
		return diff
	})
}

// electingHost is a single node whose group has a leader from its second report on.
type electingHost struct {
	frontedHost
	term   wire.Term
	leader wire.NodeID
}

func (h *electingHost) report() *protocol.Status {
	defer func() { h.term, h.leader = 1, 1 }()
	return &protocol.Status{
		Node:   1,
		Groups: []protocol.GroupStatus{{Term: h.term, Leader: h.leader, Voters: []wire.NodeID{1}, VotersDue: 1}},
	}
}

func TestRoutineChangesAreNoFault(t *testing.T) {
	for name, host := range map[string]*electingHost{"a hand-over": {term: 1}, "a new group": {}} {
		synctest.Test(t, func(t *testing.T) {
			s := serverOver(host, Config{})
			if st := s.survey(); st.Verdict != protocol.Healthy {
				t.Errorf("%s: %s: %v", name, st.Verdict, st.Findings)
			}
			orFatal(t, s.Close(t.Context()))
		})
	}
}

// troubledHost is node 1, which has a trouble until a time. Node 2 is down if the trouble is
// node_down.
type troubledHost struct {
	frontedHost
	code   string
	voters []wire.NodeID
	until  time.Time
}

func (h *troubledHost) report() *protocol.Status {
	st := &protocol.Status{Node: 1, Groups: []protocol.GroupStatus{{Term: 1, Leader: 1, Voters: h.voters}}}
	switch {
	case !time.Now().Before(h.until):
	case h.code == "node_down":
		st.Nodes = []protocol.NodeStatus{{ID: 2, State: "down"}}
	default:
		st.Findings = []protocol.Finding{{Level: protocol.LevelFault, Code: h.code}}
	}
	return st
}

func TestOnlyWhatAStartExplainsGetsAMomentToPass(t *testing.T) {
	for name, c := range map[string]struct {
		code     string
		voters   []wire.NodeID
		lasts    time.Duration
		reported bool
	}{
		"a node joins":            {"node_down", []wire.NodeID{1}, time.Second, false},
		"it never connects":       {"node_down", []wire.NodeID{1}, time.Hour, true},
		"a voter is down":         {"node_down", []wire.NodeID{1, 2}, time.Second, true},
		"a node restarts":         {"link_down", []wire.NodeID{1}, time.Second, false},
		"a link stays down":       {"link_down", []wire.NodeID{1}, time.Hour, true},
		"a replica gets its vote": {"replica_lagging", []wire.NodeID{1}, time.Second, false},
		"a disk is full":          {"disk", []wire.NodeID{1}, time.Second, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := serverOver(&troubledHost{code: c.code, voters: c.voters, until: time.Now().Add(c.lasts)}, Config{})
			// what has lasted delays no second survey
			for _, limit := range []time.Duration{settleTime, 0} {
				began, st := time.Now(), s.survey()
				reported := slices.ContainsFunc(st.Findings, func(f protocol.Finding) bool { return f.Code == c.code })
				if took := time.Since(began); reported != c.reported || took > limit {
					t.Errorf("%s: after %v: %v", name, took, st.Findings)
				}
			}
			orFatal(t, s.Close(t.Context()))
		})
	}
}

func TestLowDiskIsAWarning(t *testing.T) {
	var now time.Time
	for free, want := range map[int64]string{
		-1:               "",
		0:                "warning disk_low",
		lowDiskBytes - 1: "warning disk_low",
		lowDiskBytes:     "",
	} {
		var got strings.Builder
		for _, f := range findingsOf(1, flotilla.Health{}, free, pki.Expiry{At: now.AddDate(1, 0, 0)}, now, noNames) {
			got.WriteString(f.Level + " " + f.Code)
		}
		if got.String() != want {
			t.Errorf("%d bytes free: got %q, want %q", free, got.String(), want)
		}
	}
}

func TestHTTPAddress(t *testing.T) {
	for _, c := range [][3]string{
		{"[::]:80", "a.example:1", "a.example:80"},
		{"127.0.0.1:80", "a.example:1", ""},
		{"127.0.0.1:80", "localhost:1", "127.0.0.1:80"},
		{"", "a.example:1", ""},
	} {
		if got := httpAddress(c[0], c[1]); got != c[2] {
			t.Errorf("%q: got %q", c, got)
		}
	}
}

// TestSurveysAreSharedAndFresh: requests that come during a survey all get the next one.
func TestSurveysAreSharedAndFresh(t *testing.T) {
	var s surveys
	var late sync.WaitGroup
	s.share(func() *protocol.Status {
		for range 8 {
			late.Go(func() {
				st := s.share(func() *protocol.Status { return &protocol.Status{Epoch: s.begun.Load()} })
				if st.Epoch != 2 {
					t.Errorf("got survey %d", st.Epoch)
				}
			})
		}
		for s.waiting.Load() < 9 {
			time.Sleep(time.Millisecond)
		}
		return &protocol.Status{Epoch: 1}
	})
	late.Wait()
}
