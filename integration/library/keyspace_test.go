//go:build integration

package library_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/hooks"
	"flotilla/internal/inside"
	"flotilla/salvage"
)

// withKeyspaces makes lineLog the machine of keyspaces.
func withKeyspaces(cfg *flotilla.Config) {
	withDurableCounters(cfg)
	cfg.Keyspaces = newFakeKeyspaces()
	cfg.EtcdAddr = fmt.Sprintf("http://127.0.0.%d:2379", cfg.NodeID)
	cfg.Kinds = map[string]flotilla.Kind{catalog.KeyspaceKind: {
		New: func(flotilla.GroupID) flotilla.StateMachine { return &lineLog{} },
	}}
}

// newFakeKeyspaces stands in for package server/keyspaces, which has the tests of a keyspace's
// lifecycle.
func newFakeKeyspaces() hooks.Keyspaces {
	return hooks.None(slog.New(slog.DiscardHandler), func() (int64, error) { return 1 << 40, nil })
}

// discardKeyspace removes a keyspace from the catalog in one step.
func discardKeyspace(ctx context.Context, h *flotilla.Host, name string) error {
	admin := inside.Admin(h)
	id, err := admin.FindKeyspace(ctx, name)
	if err != nil {
		return err
	}
	return admin.Discard(ctx, catalog.Discard{ID: id, Name: name, Force: true})
}

// withKeyspaceCluster runs f on n nodes with keyspaces, when the leaders are stable.
func withKeyspaceCluster(t *testing.T, n int, f func(t *testing.T, c *testCluster)) {
	t.Helper()
	simulated(t, n, func(t *testing.T, c *testCluster) {
		c.change = withKeyspaces
		c.openAll()
		sleepFor(t, time.Second)
		f(t, c)
	})
}

func (c *testCluster) wantKeyspace(name, content string) {
	c.t.Helper()
	for node, h := range c.hosts {
		g, err := h.Keyspace(c.t.Context(), name)
		check(c.t, err)
		if got := querySummary(c.t, h, g.ID()); got != content {
			c.t.Errorf("node %d reads %.40q from %s, want %.40q", node, got, name, content)
		}
	}
}

func wantErr(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func TestKeyspaceNames(t *testing.T) {
	withKeyspaceCluster(t, 4, func(t *testing.T, c *testCluster) {
		ctx, admin := t.Context(), inside.Admin(c.hosts[2])
		first := createKeyspace(t, c.hosts[1], "a")
		c.wantKeyspace("a", "a")
		check(t, discardKeyspace(ctx, c.hosts[2], "a"))
		wantErr(t, discardKeyspace(ctx, c.hosts[3], "a"), flotilla.ErrNoKeyspace)
		_, err := c.hosts[2].Keyspace(ctx, "a")
		wantErr(t, err, flotilla.ErrNoKeyspace)

		check(t, admin.ReuseKeyspaceName(ctx, "a", flotilla.ReuseOptions{}))
		made := make(chan flotilla.GroupID, len(c.hosts))
		var creators sync.WaitGroup
		for _, h := range c.hosts {
			creators.Go(func() {
				if id, err := h.Admin().CreateKeyspace(ctx, "a"); err == nil {
					made <- id
				} else {
					wantErr(t, err, flotilla.ErrKeyspaceExists)
				}
			})
		}

		creators.Wait()
		if len(made) != 1 || <-made == first {
			t.Error("want one winner, with a new group")
		}

		c.wantKeyspace("a", "")

		_, err = admin.CreateKeyspace(ctx, "No.label")
		wantErr(t, err, &flotilla.Error{Code: flotilla.CodeBadRequest})
		_, err = admin.CreateGroup(ctx, catalog.KeyspaceKind, nil)
		wantErr(t, err, &flotilla.Error{Code: flotilla.CodeBadRequest})
		c.close(4)
		if got := c.hosts[1].EtcdAddr(4); got != "http://127.0.0.4:2379" {
			t.Errorf("node 4 serves etcd at %q", got)
		}
	})
}

// The first write waits for no tick, whichever replicas are made last.
func TestKeyspaceServesAtOnce(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			withKeyspaces(cfg)
			cfg.Heartbeat, cfg.ElectionTimeout = 500*time.Millisecond, 2*time.Second
			kind := cfg.Kinds[catalog.KeyspaceKind]
			kind.New = func(flotilla.GroupID) flotilla.StateMachine {
				sleepFor(t, time.Duration(cfg.NodeID-1)*10*time.Millisecond)
				return &lineLog{}
			}
			cfg.Kinds[catalog.KeyspaceKind] = kind
		}
		c.openAll()
		sleepFor(t, time.Second)
		for i := range 16 {
			began, node := time.Now(), flotilla.NodeID(1+i/4)
			id := createKeyspace(t, c.hosts[node], fmt.Sprint("k", i))
			querySummary(t, c.hosts[node], id)
			if took := time.Since(began); took > 150*time.Millisecond {
				t.Errorf("keyspace %d at node %d took %v", i, node, took)
			}
		}
	})
}

func TestKeyspacesShareCommits(t *testing.T) {
	withKeyspaceCluster(t, 3, func(t *testing.T, c *testCluster) {
		const n = 200
		began := time.Now()
		var all sync.WaitGroup
		for i := range n {
			all.Go(func() {
				_, err := c.hosts[flotilla.NodeID(1+i%3)].Admin().CreateKeyspace(t.Context(), fmt.Sprint("k", i))
				if err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		list, err := c.hosts[1].Admin().Keyspaces(t.Context())
		if took := time.Since(began); err != nil || len(list) != n || took >= n*2*time.Millisecond {
			t.Errorf("%d keyspaces after %v, want less than a round trip each: %v", len(list), took, err)
		}
	})
}

// A node without the kind says what a version without keyspaces says, in its preface and when
// it joins.
func TestKeyspacesWaitForEveryNode(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		old := flotilla.NodeID(3)
		c.change = func(cfg *flotilla.Config) {
			if cfg.NodeID != old {
				withKeyspaces(cfg)
			}
			if cfg.NodeID == 4 {
				cfg.InitialCluster, cfg.Join = nil, []string{c.Addrs[1]}
			}
		}
		c.openAll()
		c.makeMetaLeader(1, 1, 2, 3)
		_, err := c.hosts[2].Admin().CreateKeyspace(t.Context(), "a")
		_, raw := c.hosts[2].Group(0).Propose(
			t.Context(),
			catalog.CreateGroup{Kind: catalog.KeyspaceKind, Name: "a", Voters: []flotilla.NodeID{1}}.Append(nil),
		)
		for _, err := range []error{err, raw} {
			if err == nil || !strings.Contains(err.Error(), "remove node 3") {
				t.Fatalf("want a refusal that names node 3: %v", err)
			}
		}

		c.close(3)
		old = 4
		c.open(3)
		c.awaitReady(3)
		sleepFor(t, 2*time.Second)
		createKeyspace(t, c.hosts[2], "a")

		c.Add(4)
		_, err = flotilla.Open(t.Context(), c.config(4))
		_, admitted := c.hosts[1].View().Topology.Find(4)
		if admitted || flotilla.CodeOf(err) != flotilla.CodeConflict {
			t.Fatalf("a joiner without keyspaces: admitted %v, %v", admitted, err)
		}
		old = 0
		c.join(4)
		c.wantKeyspace("a", "a")
	})
}

func TestKeyspacesSurviveBackupAndSalvage(t *testing.T) {
	withKeyspaceCluster(t, 1, func(t *testing.T, a *testCluster) {
		createKeyspace(t, a.hosts[1], "kept")
		gone := createKeyspace(t, a.hosts[1], "gone")
		check(t, discardKeyspace(t.Context(), a.hosts[1], "gone"))
		saved, _ := a.save()
		a.closeAll()
		salvaged := filepath.Join(a.Dir, "salvaged")
		_, err := salvage.Save(t.Context(), salvage.Config{
			Dirs: []string{a.DirOf(1)}, Archive: salvaged,
			NewMachine: func(_ flotilla.GroupID, kind string) (flotilla.StateMachine, error) {
				if kind == catalog.KeyspaceKind {
					return &lineLog{}, nil
				}
				return &durableCounter{}, nil
			},
		})
		check(t, err)
		for _, path := range []string{saved, salvaged} {
			b := a.another(2)
			b.change = withKeyspaces
			b.restore(path)
			b.openAll()
			b.wantKeyspace("kept", "kept")
			check(t, b.hosts[1].Admin().ReuseKeyspaceName(t.Context(), "gone", flotilla.ReuseOptions{}))
			if id := createKeyspace(t, b.hosts[1], "gone"); id <= gone {
				t.Errorf("group %d came back", id)
			}
			b.closeAll()
		}
	})
}

func TestImportKeyspaceState(t *testing.T) {
	withKeyspaceCluster(t, 3, func(t *testing.T, c *testCluster) {
		ctx := t.Context()
		admin := inside.Admin(c.hosts[2])
		state := strings.Repeat("line\n", 60_000)
		_, err := admin.ImportKeyspaceOf(ctx, "a", catalog.Provenance{}, iotest.ErrReader(os.ErrClosed))
		wantErr(t, err, os.ErrClosed)
		_, err = admin.ImportKeyspaceOf(ctx, "a", catalog.Provenance{}, strings.NewReader("poison"))
		wantErr(t, err, &flotilla.Error{Code: flotilla.CodeBadRequest})
		// a failed import frees the name at once
		_, err = admin.ImportKeyspaceOf(ctx, "a", catalog.Provenance{}, strings.NewReader(state))
		check(t, err)
		_, err = admin.ImportKeyspaceOf(ctx, "a", catalog.Provenance{}, iotest.ErrReader(os.ErrClosed))
		wantErr(t, err, flotilla.ErrKeyspaceExists)
		c.wantKeyspace("a", state)
	})
}

// Large commands, and answers beyond a frame of the forward lane, pass a node
// without a replica.
func TestKeyspaceElsewhere(t *testing.T) {
	simulated(t, 2, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			withKeyspaces(cfg)
			cfg.Replication = 1
		}
		c.openAll()
		id := createKeyspace(t, c.hosts[1], "a")
		entry, _ := c.hosts[1].View().FindGroup(id)
		home, away := c.hosts[entry.Leader], c.hosts[3-entry.Leader]
		_, err := away.Keyspace(t.Context(), "a")
		check(t, err)
		large := bytes.Repeat([]byte("x"), flotilla.MaxKeyspaceCommand+1)
		for _, h := range []*flotilla.Host{away, home, home, home, home} {
			_, err = h.Group(id).Propose(t.Context(), large[:1700<<10])
			check(t, err)
			_, err = h.Group(id).Propose(t.Context(), large)
			wantErr(t, err, &flotilla.Error{Code: flotilla.CodeTooLarge})
		}

		if querySummary(t, away, id) != querySummary(t, home, id) {
			t.Error("the answers differ")
		}
		p, err := away.Group(id).Position(t.Context())
		if err != nil || p.Leader != entry.Leader || p.Term != 1 || p.Applied < 7 {
			t.Errorf("position %+v, %v", p, err)
		}
	})
}

// largeReplyMachine answers each command with more than a frame of the forward lane holds.
type largeReplyMachine struct{ lineLog }

const largeReplyBytes = 9 << 20

func (*largeReplyMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	return slices.Repeat([][]byte{make([]byte, largeReplyBytes)}, len(batch)), nil
}

func TestSmallForwardedCommandWithALargeAnswer(t *testing.T) {
	simulated(t, 2, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			withKeyspaces(cfg)
			cfg.NoGoexit, cfg.Replication = true, 1
			cfg.Kinds[catalog.KeyspaceKind] = flotilla.Kind{
				New: func(flotilla.GroupID) flotilla.StateMachine { return &largeReplyMachine{} },
				Vet: func([]byte) error { return nil },
			}
		}
		c.openAll()
		createKeyspace(t, c.hosts[1], "a")
		for node, h := range c.hosts {
			g, err := h.Keyspace(t.Context(), "a")
			check(t, err)
			result, err := g.Propose(t.Context(), []byte("x"))
			if err != nil || len(result.Value) != largeReplyBytes {
				t.Errorf("node %d: %d bytes, %v", node, len(result.Value), err)
			}
		}
	})
}

func TestDamagedMachineIsRepaired(t *testing.T) {
	withKeyspaceCluster(t, 3, func(t *testing.T, c *testCluster) {
		h := c.hosts[3]
		feed := h.Follow()
		defer feed.Close()
		<-feed.Changed()
		feed.Take()
		id := createKeyspace(t, h, "a")
		<-feed.Changed()
		if !slices.Contains(feed.Take(), id) {
			t.Error("the feed misses the new replica")
		}

		h.ReportDamage(id, errors.New("a bad page"))
		s, _ := h.Replica(id)
		if s.Err == nil {
			t.Fatal("the replica still serves")
		}

		eventually(t, "a new replica votes", func() bool {
			s, _ := h.Replica(id)
			return s.Err == nil && s.Members.Index > 0 && slices.Contains(s.Voters, 3)
		})
		c.wantKeyspace("a", "a")
	})
}

func TestKeyspaceDirGoesWithTheLogs(t *testing.T) {
	withKeyspaceCluster(t, 3, func(t *testing.T, c *testCluster) {
		createKeyspace(t, c.hosts[3], "a")
		file := filepath.Join(c.DirOf(3), flotilla.KeyspaceDir, "3.db")
		plant := func() {
			check(t, os.MkdirAll(filepath.Dir(file), 0o700))
			check(t, os.WriteFile(file, make([]byte, 1234), 0o600))
		}
		plant()
		if u := c.hosts[3].DiskUsage(); u.Keyspaces != 1234 {
			t.Errorf("%+v", u)
		}

		view := c.hosts[3].View()
		c.close(3)
		check(t, bootstrap.MarkSuperseded(c.DirOf(3), view))
		c.open(3)
		c.awaitReady(3)
		_, err := os.Stat(file)
		wantErr(t, err, os.ErrNotExist)
		c.wantKeyspace("a", "a")

		c.close(3)
		check(t, os.RemoveAll(c.DirOf(3)))
		plant()
		_, err = flotilla.Open(t.Context(), c.config(3))
		if _, unsafe := errors.AsType[*flotilla.UnsafeError](err); !unsafe {
			t.Errorf("a first start beside old keyspaces: %v", err)
		}
	})
}

// A node that is down from a keyspace's deletion until its tombstone is garbage-collected still
// ends its replica, and no other.
func TestGarbageCollectedKeyspaceEndsAtALateNode(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			withKeyspaces(cfg)
			cfg.SnapshotThreshold = 64 << 10
		}
		c.openAll()
		c.makeMetaLeader(1, 1, 2, 3)
		stays := createKeyspace(t, c.hosts[3], "stays")
		goes := createKeyspace(t, c.hosts[3], "goes")
		c.close(3)
		check(t, discardKeyspace(t.Context(), c.hosts[1], "goes"))
		meta := c.hosts[1].Group(0)
		for id := goes + 1; !c.hosts[1].View().Swept(goes); id++ {
			meta.ProposeAsync(t.Context(), catalog.CreateGroup{Voters: []flotilla.NodeID{3}}.Append(nil))
			p := meta.ProposeAsync(t.Context(), catalog.DeleteGroup{ID: id}.Append(nil))
			if id%2048 == 0 {
				_, err := p.Result()
				check(t, err)
			}
		}

		h := c.open(3)
		eventually(t, "the replica has ended", func() bool {
			_, here := h.Replica(goes)
			return !here
		})
		if s, here := h.Replica(stays); !here || s.Members.Index != 0 {
			t.Errorf("the other replica: %+v", s)
		}
	})
}

// The other nodes cannot make replicas, so the importer has the only copy.
func TestImportedKeyspaceAwaitsItsVoters(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			withKeyspaces(cfg)
			if cfg.NodeID != 1 {
				cfg.Kinds[catalog.KeyspaceKind] = flotilla.Kind{
					New: func(flotilla.GroupID) flotilla.StateMachine { return nil },
				}
			}
		}
		c.openAll()
		sleepFor(t, time.Second)
		time.AfterFunc(time.Second, func() { wantErr(t, discardKeyspace(t.Context(), c.hosts[1], "gone"), nil) })
		_, err := inside.Admin(c.hosts[1]).ImportKeyspaceOf(t.Context(), "gone", catalog.Provenance{}, strings.NewReader("old"))
		wantErr(t, err, &flotilla.Error{Code: flotilla.CodeConflict})
		var last flotilla.GroupID
		for i := range 9 { // more than placement moves at once
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			id, err := inside.Admin(c.hosts[1]).ImportKeyspaceOf(ctx, fmt.Sprint("k", i), catalog.Provenance{}, strings.NewReader("old"))
			cancel()
			last = id.Group
			if id.Group == 0 || err == nil {
				t.Fatalf("group %d, %v", id.Group, err)
			}
		}

		write := func() error {
			_, err := c.hosts[1].Group(last).Propose(t.Context(), []byte("new"))
			return err
		}
		wantErr(t, write(), &flotilla.Error{Code: flotilla.CodeNotApplied})
		c.hosts[1].Kill()
		c.open(1)
		sleepFor(t, 3*time.Second)
		wantErr(t, write(), &flotilla.Error{Code: flotilla.CodeNotApplied})

		c.close(2)
		c.change = withKeyspaces
		c.open(2)
		eventually(t, "two of three voters take a write", func() bool { return write() == nil })
		if g, _ := c.hosts[1].View().FindGroup(last); g.Spreading || len(g.Members.Voters) != 2 {
			t.Errorf("%+v", g)
		}
	})
}

func TestKeyspacesAfterARestartWithoutOneNode(t *testing.T) {
	withKeyspaceCluster(t, 3, func(t *testing.T, c *testCluster) {
		createKeyspace(t, c.hosts[1], "first")
		check(t, discardKeyspace(t.Context(), c.hosts[1], "first"))
		c.closeAll()
		h := c.open(1)
		c.open(2)
		c.awaitReady(1)
		c.awaitReady(2)
		sleepFor(t, time.Second)
		if got := h.EtcdAddr(3); got != "http://127.0.0.3:2379" {
			t.Errorf("node 3 serves etcd at %q", got)
		}

		for i := range 6 {
			began := time.Now()
			createKeyspace(t, h, fmt.Sprint("k", i))
			if took := time.Since(began); took > 150*time.Millisecond {
				t.Errorf("keyspace %d took %v", i, took)
			}
		}

		c.close(1)
		stored := fmt.Sprintf(
			`[{"node":3,"generation":1,"addr":"other"},{"node":3,"generation":%d,"addr":"stored"}]`,
			c.hosts[2].View().Topology.Nodes[2].Generation,
		)
		check(t, os.WriteFile(filepath.Join(c.DirOf(1), "etcd-peers"), []byte(stored), 0o600))
		if got := c.open(1).EtcdAddr(3); got != "stored" {
			t.Errorf("the stored file gives %q", got)
		}
	})
}
