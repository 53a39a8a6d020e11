//go:build integration

package library_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/inside"
	"flotilla/mvcc"
	"flotilla/server/keyspaces"
)

// openWithStore opens a node with the real machine of keyspaces. stop may be called again.
func (c *testCluster) openWithStore(id flotilla.NodeID) (stop func()) {
	c.t.Helper()
	cfg := c.config(id)
	n, err := keyspaces.Open(&cfg, mvcc.Options{})
	check(c.t, err)
	h, err := flotilla.Open(c.probing(id), cfg)
	check(c.t, err)
	c.hosts[id] = h
	n.Start(h)
	return func() {
		if c.hosts[id] == h {
			c.close(id)
			check(c.t, n.Close())
		}
	}
}

func TestKeyspaceFileIsRebuilt(t *testing.T) {
	for name, corrupt := range map[string]func([]byte) []byte{
		"lost":    func([]byte) []byte { return nil },
		"zeroed":  func(b []byte) []byte { return make([]byte, len(b)) },
		"cut":     func(b []byte) []byte { return b[:len(b)/8] },
		"corrupt": func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("value 7 "), []byte("value 8 ")) },
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) { testKeyspaceFileIsRebuilt(t, c, corrupt) })
		})
	}
}

func testKeyspaceFileIsRebuilt(t *testing.T, c *testCluster, corrupt func([]byte) []byte) {
	c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 4 << 10 }
	defer c.openWithStore(1)()
	defer c.openWithStore(2)()
	stop := c.openWithStore(3)
	defer stop()

	c.makeMetaLeader(1, 1, 2, 3)
	id, err := c.hosts[1].Admin().CreateKeyspace(t.Context(), "a")
	check(t, err)
	check(t, inside.Admin(c.hosts[2]).SetKeyspaceQuota(t.Context(), "a", 1<<20))
	for i := range 30 {
		_, err := propose(c.hosts[3], id, string(etcdRequest(
			mvccwire.OpPut, fmt.Sprint("k", i), fmt.Sprintf("value %-500d", i),
		)))
		check(t, err)
	}

	all := etcdRequest(mvccwire.OpRange, "k", "l")
	want, err := c.hosts[3].Group(id).Query(t.Context(), all)
	check(t, err)
	stop()

	files, _ := filepath.Glob(filepath.Join(c.DirOf(3), flotilla.KeyspaceDir, fmt.Sprintf("*%d.*", id)))
	if len(files) == 0 {
		t.Fatal("the keyspace has no file")
	}

	for _, file := range files {
		b, err := os.ReadFile(file)
		check(t, err)
		check(t, os.Remove(file))
		b = corrupt(b)
		if b != nil {
			check(t, os.WriteFile(file, b, 0o600))
		}
	}
	defer c.openWithStore(3)()

	eventually(t, "node 3 votes and has every key", func() bool {
		s, _ := c.hosts[3].Replica(id)
		got, _ := c.hosts[3].Group(id).QueryStale(t.Context(), all)
		return s.Err == nil && slices.Contains(s.Voters, 3) && bytes.Equal(got, want)
	})
}

// The file has all that the snapshots had, so the last copy of a keyspace needs none of them.
func TestSoleFileServesWithoutSnapshots(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 4 << 10 }
		stop := c.openWithStore(1)
		defer func() { stop() }()
		c.awaitReady(1)
		id, err := c.hosts[1].Admin().CreateKeyspace(t.Context(), "a")
		check(t, err)
		for name, at := range map[string]int64{"header": 8, "body": 5000} {
			for i := range 100 {
				_, err := propose(c.hosts[1], id, string(etcdRequest(
					mvccwire.OpPut, fmt.Sprint(name, i), fmt.Sprintf("value %-500d", i),
				)))
				check(t, err)
			}

			all := etcdRequest(mvccwire.OpRange, "a", "z")
			want, err := c.hosts[1].Group(id).Query(t.Context(), all)
			check(t, err)
			_, err = c.hosts[1].Group(id).Snapshot(t.Context())
			check(t, err)
			stop()
			snapshots, _ := filepath.Glob(filepath.Join(c.DirOf(1), "snap", id.String(), "*.snap"))
			if len(snapshots) == 0 {
				t.Fatal("the keyspace has no snapshot")
			}

			for _, file := range snapshots {
				info, err := os.Stat(file)
				check(t, err)
				damage(t, file, min(at, info.Size()-1), 1) // an early snapshot may be short
			}

			stop = c.openWithStore(1)
			for range 2 {
				eventually(t, "every key is served after damage to the "+name, func() bool {
					got, _ := c.hosts[1].Group(id).Query(t.Context(), all)
					return bytes.Equal(got, want)
				})
				c.probes[1].ScrubPass(t.Context())
			}
		}
	})
}

func TestFileOutlastsItsReplicaUntilTheNextIsComplete(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		for id := flotilla.NodeID(1); id <= 3; id++ {
			defer c.openWithStore(id)()
		}
		c.makeMetaLeader(1, 1, 2, 3)
		id, err := c.hosts[1].Admin().CreateKeyspace(t.Context(), "a")
		check(t, err)
		_, err = propose(c.hosts[3], id, string(etcdRequest(mvccwire.OpPut, "k", "the value")))
		check(t, err)
		_, err = c.hosts[3].Group(id).Query(t.Context(), etcdRequest(mvccwire.OpRange, "k", "l"))
		check(t, err)
		_, err = c.hosts[3].Group(id).Snapshot(t.Context()) // writes the file
		check(t, err)
		aside := filepath.Join(c.DirOf(3), flotilla.KeyspaceDir, id.String()+".tree.damaged")

		c.hosts[3].ReportDamage(id, errors.New("the log has a wrong bit"))
		eventually(t, "the intact file is set aside", func() bool {
			b, _ := os.ReadFile(aside)
			return bytes.Contains(b, []byte("the value"))
		})
		eventually(t, "it is removed", func() bool {
			_, err := os.Stat(aside)
			return err != nil
		})
		b, err := os.ReadFile(strings.TrimSuffix(aside, ".damaged"))
		if !bytes.Contains(b, []byte("the value")) {
			t.Errorf("it was removed before its replacement had the key: %v", err)
		}
	})
}

func TestKeyspaceCallsBeforeStartAreRefused(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		cfg := c.config(1)
		n, err := keyspaces.Open(&cfg, mvcc.Options{})
		check(t, err)
		c.hosts[1], err = flotilla.Open(c.probing(1), cfg)
		check(t, err)

		admin, ctx := c.hosts[1].Admin(), t.Context()
		_, exported := admin.ExportKeyspace(ctx, "a", new(bytes.Buffer))
		_, imported := admin.ImportKeyspace(ctx, "a", new(bytes.Buffer), 0)
		_, hashed := admin.HashKeyspace(ctx, "a")
		for i, err := range []error{exported, imported, hashed, admin.DeleteKeyspace(ctx, "a")} {
			if flotilla.CodeOf(err) != flotilla.CodeNoLeader {
				t.Errorf("call %d: %v", i, err)
			}
		}
		c.close(1)
		check(t, n.Close())
	})
}
