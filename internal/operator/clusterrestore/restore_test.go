package clusterrestore_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/host/restore"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/agetest"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.SaveCPU()
	m.Run()
}

var must = testenv.Must

// lostCluster is three nodes with a backup, which a test loses and restores.
type lostCluster struct {
	*etcdtest.Cluster
	t      *testing.T
	bucket string
	dirs   map[flotilla.NodeID]string
}

func simulate(t *testing.T, test func(*testing.T, *lostCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &lostCluster{
			Cluster: etcdtest.Simulate(t, etcdtest.Options{Nodes: 3}),
			t:       t,
			bucket:  t.TempDir(),
			dirs:    map[flotilla.NodeID]string{},
		}
		for _, id := range c.Running() {
			c.dirs[id] = c.Node(id).Dir
		}
		must(t, c.Client().ConfigureBackup(t.Context(), catalog.Backup{To: c.bucket}))
		c.ship()
		test(t, c)
	})
}

// ship waits for two rounds of the backup.
func (c *lostCluster) ship() { _ = syncutil.Sleep(c.t.Context(), 11*time.Second) }

func (c *lostCluster) put(node flotilla.NodeID, keyspace, value string) int64 {
	c.t.Helper()
	r, err := etcdserverpb.NewKVClient(c.Dial(node, keyspace)).Put(
		c.t.Context(),
		&etcdserverpb.PutRequest{Key: []byte("k"), Value: []byte(value)},
	)
	must(c.t, err)
	return r.Header.Revision
}

func (c *lostCluster) lose() {
	for _, id := range c.Running() {
		c.Kill(id)
	}
}

// objects returns the files of the backup that match a pattern below the folder of its timeline.
func (c *lostCluster) objects(pattern string) []string {
	c.t.Helper()
	files, err := filepath.Glob(filepath.Join(c.bucket, "*", pattern))
	if err != nil || len(files) == 0 {
		c.t.Fatalf("the backup has nothing like %s: %v", pattern, err)
	}
	return files
}

// try restores to a directory that no node will use.
func (c *lostCluster) try(ctx context.Context, q clusterrestore.Request) (clusterrestore.Result, error) {
	bundle, err := c.CA.IssueNode("test", 1, []string{"127.0.0.1"}, time.Hour)
	must(c.t, err)
	credentials, err := bundle.Credentials()
	must(c.t, err)
	q.Node = restore.Config{
		Dir:    c.t.TempDir(),
		NodeID: 1,
		Nodes:  map[flotilla.NodeID]string{1: "127.0.0.1:1"},
		TLS:    pki.NewSource(credentials),
	}
	r, err := clusterrestore.Run(ctx, q)
	if left, _ := os.ReadDir(q.Node.Dir); len(left) > 0 && (err != nil || q.DryRun) {
		c.t.Errorf("after %v, the directory has %v", err, left)
	}
	return r, err
}

// restore returns the running cluster that q makes.
func (c *lostCluster) restore(q clusterrestore.Request) (restored *etcdtest.Cluster, r clusterrestore.Result) {
	c.t.Helper()
	restored = c.Beside(etcdtest.Options{Host: func(cfg *flotilla.Config) {
		if cfg.NodeID != 1 {
			return
		}
		var err error
		q.Node = restore.Config{Dir: cfg.Dir, NodeID: 1, Nodes: cfg.InitialCluster, TLS: cfg.TLS}
		r, err = clusterrestore.Run(c.t.Context(), q)
		must(c.t, err)
	}})
	return restored, r
}

// expect checks the key of a keyspace, and that its revision is above one.
func expect(t *testing.T, c *etcdtest.Cluster, keyspace, value string, above int64) {
	t.Helper()
	r, err := etcdserverpb.NewKVClient(c.Dial(1, keyspace)).Range(
		t.Context(),
		&etcdserverpb.RangeRequest{Key: []byte("k")},
	)
	if err != nil || len(r.Kvs) != 1 || string(r.Kvs[0].Value) != value || r.Header.Revision <= above {
		t.Errorf("keyspace %s has %v, %v; want %q above revision %d", keyspace, r, err, value, above)
	}
}

func groupOf(r clusterrestore.Result, keyspace string) clusterrestore.Group {
	i := slices.IndexFunc(r.Groups, func(g clusterrestore.Group) bool { return g.Keyspace == keyspace })
	if i >= 0 {
		return r.Groups[i]
	}
	return clusterrestore.Group{}
}

// The directory is that of a leader which was cut off. Its log of "default" is the longest, but the
// others have gone on without it.
func TestEachKeyspaceComesFromItsNewestSource(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		cutOff := c.Leader("default")
		other := cutOff%3 + 1
		c.Create("unshipped")
		c.put(cutOff, "unshipped", "old")
		c.ship()
		must(t, os.Rename(c.bucket, c.bucket+".away"))
		c.put(cutOff, "unshipped", "new")
		_ = syncutil.Sleep(t.Context(), time.Second)
		stale := etcdserverpb.NewKVClient(c.Dial(cutOff, "default"))
		c.put(cutOff, "default", "old")
		c.Isolate(cutOff)
		for range 10 {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			_, _ = stale.Put(ctx, &etcdserverpb.PutRequest{Key: []byte("k"), Value: []byte("never acknowledged")})
			cancel()
		}

		c.Kill(cutOff)
		before := filepath.Join(t.TempDir(), "before")
		must(t, os.CopyFS(before, os.DirFS(c.bucket+".away")))
		_, err := c.try(t.Context(), clusterrestore.Request{From: []string{c.dirs[cutOff]}})
		if !errors.Is(err, clusterrestore.ErrBackup) {
			t.Errorf("without its backup: %v", err)
		}

		must(t, os.Rename(c.bucket+".away", c.bucket))
		c.ship()
		revision := c.put(other, "default", "new")
		c.Create("later")
		c.put(other, "later", "new")
		_ = syncutil.Sleep(t.Context(), time.Minute)
		c.lose()

		restored, r := c.restore(clusterrestore.Request{From: []string{c.dirs[cutOff]}})
		for _, keyspace := range []string{"default", "unshipped", "later"} {
			expect(t, restored, keyspace, "new", revision+1e9)
		}

		g := groupOf(r, "default")
		if g.From != c.bucket || !strings.Contains(g.Lacks, "not known to be committed") {
			t.Errorf("default is described as %+v", g)
		}

		for restored.Join(); len(restored.Running()) < 3; {
			restored.Join()
		}
		c.ship()
		for g := range restored.Node(1).Host.View().Live() {
			if len(g.Members.Voters) != 3 {
				t.Errorf("group %d has the members %v", g.ID, g.Members)
			}
		}

		restored, r = c.restore(clusterrestore.Request{From: []string{before, c.dirs[cutOff]}})
		expect(t, restored, "unshipped", "new", revision)
		if groupOf(r, "unshipped").From != c.dirs[cutOff] {
			t.Errorf("with an older backup: %+v", r.Groups)
		}
	})
}

func TestDamageIsAvoidedOrNeedsConsent(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		c.put(1, "default", "v")
		c.ship()
		lagging := c.Leader("default")%3 + 1
		c.Kill(lagging)
		c.ship()
		leader := c.Leader("default")
		c.put(leader, "default", "damaged")
		c.ship()
		packs := c.objects("packs/*")
		c.Create("intact")
		c.put(leader, "intact", "v")
		c.ship()
		c.lose()
		for _, pack := range packs {
			b, err := os.ReadFile(pack)
			must(t, err)
			b[len(b)/16]++ // the first section, and not the index at the end
			must(t, os.WriteFile(pack, b, 0o600))
		}

		q := clusterrestore.Request{From: []string{c.bucket}}
		if r, err := c.try(t.Context(), q); !errors.Is(err, clusterrestore.ErrLoss) ||
			!groupOf(r, "default").Lost ||
			groupOf(r, "intact").Lost {
			t.Errorf("from the damaged backup: %+v, %v", r.Groups, err)
		}

		q.AcceptLoss = true
		restored, _ := c.restore(q)
		if _, made := restored.Node(1).Host.View().Keyspace("default"); made {
			t.Error("a keyspace of which nothing is left was made empty")
		}

		missing := restored.Node(1).Host.View().Missing()
		if len(missing) != 2 || missing[0].Name != "backup" || missing[1].Keyspace != "default" {
			t.Errorf("status reports as missing: %v", missing)
		}

		expect(t, restored, "intact", "v", 0)

		q.From = append(q.From, c.dirs[lagging])
		restored, r := c.restore(q)
		expect(t, restored, "default", "v", 0)
		if !groupOf(r, "default").Lost {
			t.Errorf("the older state from the directory counts as whole: %+v", r.Groups)
		}

		restored, _ = c.restore(clusterrestore.Request{From: []string{c.bucket, c.dirs[leader]}})
		expect(t, restored, "default", "damaged", 0)

		must(t, os.Truncate(packs[len(packs)-1], 10))
		if r, err := c.try(t.Context(), clusterrestore.Request{
			From:   []string{c.bucket},
			DryRun: true,
		}); !errors.Is(err, clusterrestore.ErrLoss) {
			t.Errorf("with a pack that has lost its index: %+v, %v", r, err)
		}
	})
}

func TestEarlierMomentGoesOnAboveAllRevisions(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		c.put(1, "default", "early")
		c.ship()
		early := time.Now()
		c.ship()
		reader, err := backup.Open(t.Context(), backup.Source{URL: c.bucket})
		must(t, err)
		defer reader.Close()

		state, err := reader.Restore(t.Context(), "default", backup.Moment{})
		must(t, err)
		var stream strings.Builder
		_, err = state.WriteTo(&stream)
		must(t, errors.Join(err, state.Close()))
		_, err = c.Client().RestoreKeyspace(
			t.Context(),
			"default",
			strings.NewReader(stream.String()),
			client.RestoreOptions{State: true, Replace: true, Bump: 5e13},
		)
		must(t, err)
		c.ship()
		highest := c.put(1, "default", "late")
		c.Create("later")
		c.ship()
		c.lose()

		restored, _ := c.restore(clusterrestore.Request{From: []string{c.bucket}, At: early})
		expect(t, restored, "default", "early", highest)
		if names := restored.Node(1).Host.View().Keyspaces(); len(names) != 1 {
			t.Errorf("the moment has the keyspaces %v", names)
		}
	})
}

func TestKeyspaceThatNoCatalogHasComesBack(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		known := c.objects("groups/0/*")
		c.Create("new")
		c.put(1, "new", "v")
		c.ship()
		c.lose()
		for _, catalog := range c.objects("groups/0/*") {
			if !slices.Contains(known, catalog) {
				must(t, os.Remove(catalog))
			}
		}
		restored, r := c.restore(clusterrestore.Request{From: []string{c.bucket}})
		expect(t, restored, "new", "v", 0)
		if !strings.Contains(groupOf(r, "new").Lacks, "trust and settings") {
			t.Errorf("it is described as %+v", groupOf(r, "new"))
		}
	})
}

// The directory is that of a lost node. It has more entries than the recovered keyspace, but those
// were given up.
func TestRecoveryIsNotUndoneByALostNodesDirectory(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		c.Kill(1)
		must(t, os.Rename(c.bucket, c.bucket+".away"))
		for range 10 {
			c.put(c.Leader("default"), "default", "given up")
		}
		c.lose()
		must(t, os.Rename(c.bucket+".away", c.bucket))
		c.Restart(1)
		c.ship()
		_, err := disaster.Recover(t.Context(), c.Client(), disaster.Request{Gone: []flotilla.NodeID{2, 3}})
		must(t, err)
		revision := c.put(1, "default", "recovered")
		c.ship()
		c.lose()
		restored, _ := c.restore(clusterrestore.Request{From: []string{c.dirs[2]}, AcceptLoss: true})
		expect(t, restored, "default", "recovered", revision)
	})
}

func TestEncryptedBackupNeedsItsKey(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		key, err := agetest.NewIdentity()
		must(t, err)
		must(t, c.Client().ConfigureBackup(t.Context(), catalog.Backup{
			To:         c.bucket,
			Recipients: []string{key.Recipient().String()},
		}))
		c.put(1, "default", "secret")
		c.ship()
		c.lose()
		q := clusterrestore.Request{From: []string{c.dirs[1]}, AcceptLoss: true}
		_, err = c.try(t.Context(), q)
		if !errors.Is(err, clusterrestore.ErrBackup) || !errors.Is(err, backup.ErrKey) {
			t.Errorf("without the key: %v", err)
		}

		q = clusterrestore.Request{
			From:   []string{c.bucket},
			Backup: backup.Source{IdentityFiles: []string{filepath.Join(t.TempDir(), "key")}},
		}
		must(t, os.WriteFile(q.Backup.IdentityFiles[0], []byte(key.String()), 0o600))
		restored, r := c.restore(q)
		expect(t, restored, "default", "secret", 0)
		if !strings.Contains(r.BackupFlags.String(), key.Recipient().String()) {
			t.Errorf("the backup is to go on with %q", r.BackupFlags)
		}
	})
}

func TestInterruptedRestoreLeavesNothing(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		c.lose()
		ids := map[string]bool{}
		for stopAt := range 4 { // there are two groups, so the last two runs finish
			ctx, cancel := context.WithCancel(t.Context())
			r, err := c.try(ctx, clusterrestore.Request{From: []string{c.bucket}, Progress: func(done, _ int) {
				if done == stopAt {
					cancel()
				}
			}})
			cancel()
			if errors.Is(err, context.Canceled) != (stopAt < 2) {
				t.Errorf("stopped at group %d: %v", stopAt, err)
			} else if err == nil {
				ids[fmt.Sprint(r.Restored.Identity.ClusterID)] = true
			}
		}
		if len(ids) != 2 {
			t.Errorf("two restores have made the clusters %v", ids)
		}
	})
}
