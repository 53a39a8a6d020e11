package server

import (
	"context"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/quictransport"
	"flotilla/raft/wire"
)

// keyspaceHost is a single node that reports a group for each of its keyspaces.
type keyspaceHost struct {
	frontedHost
	keyspaces []protocol.KeyspaceStatus
}

func (l keyspaceHost) report() *protocol.Status {
	st := &protocol.Status{
		Cluster: "harbour",
		Node:    1,
		Verdict: protocol.Healthy,
		Nodes:   []protocol.NodeStatus{{ID: 1, State: "up"}},
	}
	for g := range wire.GroupID(len(l.keyspaces) + 1) {
		st.Groups = append(st.Groups, protocol.GroupStatus{
			ID:      g,
			Kind:    "keyspace",
			Leader:  1,
			Term:    1,
			Commit:  9,
			Applied: 9,
			Voters:  []wire.NodeID{1},
		})
	}
	return st
}

// withKeyspaces serves team-0 to team-(n-1), each busier than the last. The first is full, and the
// second nearly.
func withKeyspaces(t *testing.T, n int64) *Server {
	l := keyspaceHost{frontedHost: &fakeHost{id: 1, b: newBackend(1)}}
	for i := range n {
		l.keyspaces = append(l.keyspaces, protocol.KeyspaceStatus{
			Name:            fmt.Sprint("team-", i),
			Group:           wire.GroupID(i + 1),
			Measured:        true,
			SizeBytes:       i * 7919 % 900 << 20,
			QuotaBytes:      2 << 30,
			Keys:            3 * i,
			Revision:        1 + i*i,
			WritesPerSecond: float64(i) / 10,
			Watches:         20,
		})
	}

	if n > 0 {
		l.keyspaces[0].SizeBytes, l.keyspaces[0].Alarm, l.keyspaces[1].SizeBytes = 2<<30, protocol.AlarmNoSpace, 1800<<20
		l.keyspaces[1].Backup = &protocol.KeyspaceBackup{BehindSeconds: 90, Error: "the bucket is <full>"}
	}
	if n > 5 {
		reads := protocol.Load{Reads: 1e5}
		l.keyspaces[5].Usage = protocol.KeyspaceUsage{
			Recent:  reads,
			Total:   reads,
			Refused: protocol.Refusals{Streams: 37},
		}
	}

	registry := prometheus.NewPedanticRegistry()
	s := serverOver(l, Config{
		Metrics:    registry,
		Registerer: registry,
		figures:    func() []protocol.KeyspaceStatus { return l.keyspaces },
	})
	t.Cleanup(func() { orFatal(t, s.Close(context.Background())) })
	return s
}

func TestKeyspaceFiguresOverHTTP(t *testing.T) {
	none, many := withKeyspaces(t, 0), withKeyspaces(t, 300)
	for _, c := range []struct {
		server     *Server
		path, text string
		times      int
	}{
		{none, "/metrics", "flotilla_keyspace", 0},
		{none, "/v1/status?keyspaces=5&name=a&groups=0", "keyspace", 0},
		{many, "/metrics", "flotilla_keyspace_revision{", 100},
		{many, "/metrics", `flotilla_keyspace_writes_per_second{keyspace="team-299"} 29.9`, 1},
		{many, "/metrics", `flotilla_keyspace_revision{keyspace="team-0"}`, 0},
		{many, "/metrics", "flotilla_keyspace_quota_used_ratio{", 100},
		{many, "/metrics", `flotilla_keyspace_quota_used_ratio{keyspace="team-0"} 1`, 1},
		{many, "/metrics", `flotilla_keyspace_alarm{keyspace="team-0"} 1`, 1},
		{many, "/metrics", "flotilla_keyspaces_fullest_ratio 1\n", 1},
		{many, "/metrics", "flotilla_keyspaces_alarms 1\n", 1},
		{many, "/metrics", "flotilla_keyspaces_watches 6000\n", 1},
		{many, "/v1/status", `"name"`, 300},
		{many, "/v1/status?name=m-29", `"name"`, 11},
		{many, "/v1/status?keyspaces=3", `"name"`, 3},
		{many, "/v1/status?keyspaces=4", `"name":"team-299"`, 1},
		{many, "/metrics", `flotilla_keyspace_request_seconds_count{keyspace="team-5",kind="read"} 100000`, 1},
		{many, "/metrics", `flotilla_keyspace_refusals_total{keyspace="team-5",limit="streams"} 37`, 1},
		{many, "/metrics", `flotilla_keyspace_backup_behind_seconds{keyspace="team-1"} 90`, 1},
		{many, "/v1/status?keyspaces=1&sort=reads", `"name":"team-5"`, 1},
		{many, "/v1/status?keyspaces=1&sort=-keys&offset=7", `"name":"team-7"`, 1},
		{many, "/v1/status?keyspaces=1&name=m-29", `"keyspaces_matched":11`, 1},
		{many, "/v1/status?offset=301", `"name"`, 0},
		{many, "/v1/status?sort=colour", "bad_request", 1},
		{many, "/v1/status?keyspace=team-2", `"name"`, 1},
		{many, "/v1/status?keyspace=team-2", `"groups":[{"id":3,`, 1},
		{many, "/v1/status?keyspace=team", `"groups":[]`, 1},
		{many, "/v1/status?keyspaces=1", `"name":"team-0"`, 1},
		{many, "/v1/status?keyspaces=1&name=team-2", `"name":"team-2"`, 1},
		{many, "/v1/status?keyspaces=0", `"count":300`, 1},
		{many, "/v1/status?keyspaces=-1", "bad_request", 1},
	} {
		w := httptest.NewRecorder()
		c.server.Handler().ServeHTTP(w, httptest.NewRequest("GET", c.path, nil))
		if got := strings.Count(w.Body.String(), c.text); got != c.times {
			t.Errorf("%s has %q %d times, want %d", c.path, c.text, got, c.times)
		}
	}
}

func TestPathsAreGivenInTheirUnits(t *testing.T) {
	measured := quictransport.PathStats{Peer: 2, RoundTrip: time.Second / 5, Loss: 0.25, AdvisedSilence: time.Minute}
	want := protocol.Path{From: 1, To: 2, RoundTripUS: 200_000, LossPPM: 250_000, AdvisedTimeoutMS: 60_000}
	if got := pathsFrom(1, []quictransport.PathStats{measured})[0]; got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestRefusedChangeOfNodesNamesKeyspaces(t *testing.T) {
	view := &catalog.View{
		Groups: []catalog.Group{{ID: 0}, {ID: 1}, {ID: 7, Kind: catalog.KeyspaceKind, Name: "team-a"}},
	}
	req := task{
		conn: &clientConn{server: &Server{view: func() *catalog.View { return view }}},
		kind: protocol.KindAdmin,
	}
	e := req.withKeyspaceName(&wire.Error{Code: wire.CodeUnsafe, Detail: "too few in groups 7: wait"})
	if e.Detail != "too few in groups 7 (team-a): wait" {
		t.Error(e)
	}
}
