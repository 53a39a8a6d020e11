package flotilla

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/catalog"
	"flotilla/internal/guard"
	"flotilla/internal/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// A data directory that the first start makes is durable under its name, at each new level: a power cut
// must not take the votes of a node away together with the name of its directory.
func TestDataDirectoryIsDurable(t *testing.T) {
	if dir := os.Getenv("FLOTILLA_TEST_DATA_DIR"); dir != "" {
		firstStart(t, dir)
		return
	}
	strace, err := exec.LookPath("strace")
	if err != nil {
		t.Skip("needs strace")
	}
	top := t.TempDir()
	trace := filepath.Join(t.TempDir(), "trace")
	cmd := exec.Command(strace, "-f", "-y", "-o", trace, "-e", "trace=fsync,fdatasync", os.Args[0], "-test.run=^TestDataDirectoryIsDurable$")
	cmd.Env = append(os.Environ(), "FLOTILLA_TEST_DATA_DIR="+filepath.Join(top, "deep", "node"))
	if out, err := cmd.CombinedOutput(); err != nil {
		if bytes.Contains(out, []byte("--- FAIL")) {
			t.Fatalf("the first start failed:\n%s", out)
		}
		t.Skipf("strace: %v\n%s", err, out)
	}
	calls, err := os.ReadFile(trace)
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{top, filepath.Join(top, "deep"), filepath.Join(top, "deep", "node")} {
		if !bytes.Contains(calls, []byte("<"+dir+">")) { // no more: "<unfinished ...>" follows where another thread came between
			t.Errorf("%s was never synced", dir)
		}
	}
}

// idleMachine is never given a command or a query.
type idleMachine struct{ StateMachine }

// firstStart opens a node of its own cluster and closes it without waiting for anything.
func firstStart(t *testing.T, dir string) {
	ca, err := pki.CreateCA("flotilla")
	if err != nil {
		t.Fatal(err)
	}
	bundle, err := ca.IssueNode("flotilla", 1, []string{"127.0.0.1"}, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	credentials, err := bundle.Credentials()
	if err != nil {
		t.Fatal(err)
	}
	h, err := Open(context.Background(), Config{
		Dir: dir, NodeID: 1, Bootstrap: true, Groups: 1, Listen: "127.0.0.1:0", TLS: pki.NewSource(credentials),
		NewMachine: func(GroupID) StateMachine { return idleMachine{} },
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := h.Kill(); err != nil {
		t.Fatal(err)
	}
}

func TestMissingVotes(t *testing.T) {
	voters := func(ids ...NodeID) wire.Membership { return wire.Membership{Voters: ids} }
	all, added := voters(1, 2, 3), []catalog.Since{{Node: 1, Index: 10}}
	keyspace := catalog.Group{Kind: catalog.KeyspaceKind, Members: all}
	for name, c := range map[string]struct {
		group            catalog.Group
		replica          GroupStatus
		newHere, missing bool
	}{
		"founder":              {group: catalog.Group{Members: all}},
		"lost":                 {group: catalog.Group{Members: all, Lost: []NodeID{1}}, missing: true},
		"another is lost":      {group: catalog.Group{Members: all, Lost: []NodeID{2}}},
		"taken out":            {group: catalog.Group{Members: voters(2, 3)}, missing: true},
		"replaces a dead node": {group: catalog.Group{Members: voters(2, 3)}, newHere: true},
		"moves here":           {group: catalog.Group{Members: voters(2, 3, 4)}},
		"replays":              {group: catalog.Group{Members: all, Since: added}, replica: GroupStatus{Members: all, Applied: 9}, missing: true},
		"promotion not heard":  {group: catalog.Group{Members: all, Since: added}, replica: GroupStatus{Members: voters(2, 3), Applied: 10}, missing: true},
		"votes again":          {group: catalog.Group{Members: all, Since: added}, replica: GroupStatus{Members: all, Applied: 12}},
		"damaged":              {group: catalog.Group{Members: all}, replica: GroupStatus{Err: snapshotstream.ErrCorrupt}, missing: true},
		"damaged only copy":    {group: catalog.Group{Members: voters(1)}, replica: GroupStatus{Err: snapshotstream.ErrCorrupt}},
		"machine failed":       {group: catalog.Group{Members: all, Since: added}, replica: GroupStatus{Err: errors.New("panic")}},
		"keyspace may elect":   {group: keyspace, replica: GroupStatus{Err: multiraft.ErrNoState, SteadyTicks: 50}, missing: true},
		"keyspace goes on":     {group: keyspace, replica: GroupStatus{Err: multiraft.ErrNoState, SteadyTicks: 51, LeftBehind: true}, missing: true},
		"keyspace is lost":     {group: keyspace, replica: GroupStatus{Err: multiraft.ErrNoState, SteadyTicks: 51}},
		"keyspace is damaged":  {group: keyspace, replica: GroupStatus{Err: snapshotstream.ErrCorrupt, SteadyTicks: 51}},
		"keyspace reopens":     {group: keyspace, replica: GroupStatus{Err: ErrReopen, SteadyTicks: 50}, missing: true},
		"it reopens for long":  {group: keyspace, replica: GroupStatus{Err: ErrReopen, SteadyTicks: 51}},
		"group is damaged":     {group: catalog.Group{Members: all}, replica: GroupStatus{Err: snapshotstream.ErrCorrupt, SteadyTicks: 51}, missing: true},
	} {
		c.group.Voters = all.Voters
		var view catalog.View
		view.Identity.NodeID, view.Groups = 1, []catalog.Group{c.group}
		held := map[GroupID]bool{}
		count := voteCount{view: &catalog.View{}, held: held, stoppedTicks: 50, unlent: func(GroupID) bool { return true }}
		missing := count.update(&view, nil, func(GroupID) (GroupStatus, bool) { return c.replica, true }, c.newHere)
		if (len(missing) > 0) != c.missing || held[0] != (c.missing || c.group.Members.IsVoter(1)) {
			t.Errorf("%s: missing %v, held %v", name, missing, held)
		}
	}
}

func TestEveryMethodOfTheLoggerIsGuarded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		cfg := Config{Logger: slog.New(struct{ slog.Handler }{})} // each method panics
		if err := cfg.detach(); err != nil {
			t.Fatal(err)
		}
		for method, call := range map[string]func(){
			"Enabled":   func() { cfg.Logger.Info("line") },
			"WithAttrs": func() { cfg.Logger.With("key", 1).Info("line") },
			"WithGroup": func() { cfg.Logger.WithGroup("group").Info("line") },
		} {
			if guard.Call(func() error { call(); return nil }) != nil {
				t.Errorf("a panic in %s reached the node", method)
			}
		}
	})
}

func TestVoteCountFollowsChanges(t *testing.T) {
	view := &catalog.View{Identity: catalog.Identity{NodeID: 1}}
	for id := range GroupID(100) {
		view.Groups = append(view.Groups, catalog.Group{ID: id, Voters: []NodeID{1, 2, 3}}.Founded())
	}
	count := voteCount{view: &catalog.View{}, held: map[GroupID]bool{}}
	for i, c := range []struct {
		changed         []GroupID
		fault           error
		visits, missing int
	}{{visits: 100}, {}, {[]GroupID{5}, errors.New("not judged yet"), 1, 0}, {nil, snapshotstream.ErrCorrupt, 1, 1}, {visits: 1}, {}} {
		visits := 0
		missing := count.update(view, c.changed, func(GroupID) (GroupStatus, bool) { visits++; return GroupStatus{Err: c.fault}, true }, true)
		if visits != c.visits || len(missing) != c.missing {
			t.Errorf("step %d: %d visits, missing %v", i, visits, missing)
		}
	}
}

func TestClientConnPanicIsContained(t *testing.T) {
	var log bytes.Buffer
	cfg := Config{Logger: slog.New(slog.NewTextHandler(&log, nil)), ClientConn: func(*quic.Conn) { panic("broken handler") }}
	if err := cfg.detach(); err != nil {
		t.Fatal(err)
	}
	if err := guard.Call(func() error { cfg.ClientConn(nil); return nil }); err != nil {
		t.Errorf("the panic got out: %v", err)
	}
	if !bytes.Contains(log.Bytes(), []byte("broken handler")) {
		t.Errorf("the log lacks the panic: %q", &log)
	}
}

// A new group's replicas are made one after the other, so a peer that lacks its replica is no cause for a warning.
func TestLevelOfRefusals(t *testing.T) {
	for why, want := range map[wire.RefuseCode]slog.Level{
		wire.RefuseUnknownGroup: slog.LevelInfo, wire.RefuseQuarantined: slog.LevelWarn, wire.RefuseRemoved: slog.LevelWarn,
	} {
		if got := levelOf(multiraft.GroupRefused{Reason: why}); got != want {
			t.Errorf("%v is logged as %v, want %v", why, got, want)
		}
	}
}
