//go:build e2e && upgrade

package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
)

// TestUpgradeCanBeUndone takes a cluster from the last release to this version, back, and forward
// again, and then finalizes it. All the while users write to a keyspace that is too large for
// snapshot files, and the continuous backup runs. Each version finds all that the other one has
// stored, in the cluster and in the backup.
//
// What a new feature stores before `cluster upgrade --finalize` belongs into useFeatures.
func TestUpgradeCanBeUndone(t *testing.T) {
	c := startOlderKeyspaceCluster(t, 3, "--groups", "1", "--snapshot-threshold", "2MiB")
	newBinary := c.bin
	c.bin = *oldBinary
	c.mustCommand(t, "backup", "configure", "--to", c.Path("backup"))
	tenant := c.newTenant(t, "tenant")
	keys, plain := new(WriteLoad), new(WriteLoad)
	load, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()

	kv := c.dialAll(t)
	wg.Go(func() { keys.Fill(load, []Store{tenant}, 3, "app/key", 0) })
	wg.Go(func() { plain.Fill(load, paced(kv), 1, "plain", 0) })
	wg.Go(func() { tenant.keepAlive(load) })
	verify := func(tenant *loggedInTenant) {
		t.Helper()
		// The keys have a lease, and on a busy machine reading them takes longer than its TTL.
		reading, done := context.WithCancel(t.Context())
		var renewal sync.WaitGroup
		defer renewal.Wait()
		defer done()
		renewal.Go(func() { tenant.keepAlive(reading) })
		tenant.verify(t, keys)
		must(t, plain.Verify(t.Context(), kv))
	}
	for round, bin := range []string{newBinary, *oldBinary, newBinary} {
		for id := 1; id <= c.Size(); id++ {
			t.Logf("round %d: node %d changes its program", round, id)
			c.changeProgram(t, id, bin)
			c.lead(t, 0, id)
			c.lead(t, tenant.group, id)
			c.awaitWrites(t, keys, 30)
			if id == 1 { // its state must come from a node of the other version
				c.rejoinEmpty(t, id)
			}
		}

		c.bin = bin
		c.useFeatures(t, tenant, round)
		verify(tenant)
		if bin == *oldBinary {
			c.restoredTenant(t, tenant, "restored-by-older").verify(t, new(WriteLoad))
		}
		c.surveysAll(t, 1)
	}

	c.expectOneTimeline(t)
	c.finalize(t)
	c.compactBySetting(t, keyspace{name: "round-2"})
	c.awaitWrites(t, keys, 30)
	stop()
	wg.Wait()
	verify(tenant)
	verify(c.restoredTenant(t, tenant, "restored"))
	c.mustCommand(t, "backup", "verify")
	c.stopAndIdentify(t, 3)
	c.turnedAway(t, 3, "this version of flotilla knows formats up to")
	acked, unsure, _ := keys.Counts()
	t.Logf("%d acknowledged writes are in the keyspace and in its backup; %d had no answer", acked, unsure)
}

var troubleAtStart = regexp.MustCompile(`ERROR|group quarantined|quarantined=[1-9]|damaged|is not used`)

// changeProgram restarts a node with another program. Node 2 is killed, so the other version also
// meets the files of a crash.
func (c *testCluster) changeProgram(t *testing.T, id int, bin string) {
	t.Helper()
	if id != 2 {
		c.stopAndIdentify(t, id)
	} else {
		c.Kill(id)
	}
	before, _ := os.ReadFile(c.logPath(id))
	c.nodes[id-1].bin = bin
	c.startNode(t, id)
	// Peers would repair what the program cannot read, and no read would show that.
	log, _ := os.ReadFile(c.logPath(id))
	for line := range strings.Lines(string(log[len(before):])) {
		if troubleAtStart.MatchString(line) {
			t.Errorf("node %d has not opened its directory whole: %s", id, line)
		}
	}
}

// turnedAway runs the older program as node id until its log has the reason, and checks that it has
// not become ready.
func (c *testCluster) turnedAway(t *testing.T, id int, reason string) {
	t.Helper()
	n := c.nodes[id-1]
	n.bin = *oldBinary
	must(t, c.Start(id))
	c.eventually(t, "the older program logs: "+reason, func() error {
		log, err := os.ReadFile(c.logPath(id))
		if !strings.Contains(string(log), reason) {
			return errors.Join(errors.New("not in its log"), err)
		}
		return nil
	})
	if _, err := c.Get(id, "/readyz"); err == nil {
		t.Errorf("the older program is ready, although: %s", reason)
	}
	c.Kill(id) // it may have ended by itself
	n.bin = c.bin
}

// rejoinEmpty lets a node join again with an empty directory, and waits until it votes everywhere.
func (c *testCluster) rejoinEmpty(t *testing.T, id int) {
	t.Helper()
	c.stopAndIdentify(t, id)
	must(t, os.RemoveAll(c.DataDir(id)))
	c.nodes[id-1].SetOrigin(testbed.Join)
	c.startNode(t, id)
	c.nodes[id-1].SetOrigin(testbed.Found)
	c.awaitSettled(t, 3, 1, 2, 3)
}

// useFeatures has the running version store something of each kind, and checks what the version of
// the round before has stored.
func (c *testCluster) useFeatures(t *testing.T, tenant *loggedInTenant, round int) {
	t.Helper()
	if round > 0 {
		earlier := fmt.Sprint("round-", round-1)
		got := c.mustCommand(t, "keyspace", "get", earlier, "audit-writes", "-o", "json")
		if !strings.Contains(got, `"on"`) {
			t.Errorf("the setting of %s is %s", earlier, got)
		}
		got = c.mustCommand(t, "keyspace", "get", earlier, "compaction", "-o", "json")
		if !strings.Contains(got, `"7h`) {
			t.Errorf("the compaction of %s is %s", earlier, got)
		}
		c.mustCommand(t, "keyspace", "restore", earlier, "--from", c.Path(earlier+".snap"), "--yes")
		if got := c.etcd(t, 1, keyspace{name: earlier}, "kv/range", fields{"key": []byte("k")}).Kvs; len(got) != 1 {
			t.Errorf("%s was restored with %v", earlier, got)
		}
	}

	k := c.newKeyspace(t, fmt.Sprint("round-", round))
	c.etcd(t, 1, k, "kv/put", fields{"key": []byte("k")})
	c.etcd(t, 1, k, "kv/put", fields{"key": []byte("k"), "ignore_value": true})
	c.mustCommand(t, "keyspace", "set", k.name, "audit-writes", "on")
	c.mustCommand(t, "keyspace", "set", k.name, "compaction", "7h")

	doomed := "doomed-" + k.name
	c.mustCommand(t, "keyspace", "copy", k.name, doomed)
	c.mustCommand(t, "keyspace", "delete", doomed, "--revoke", "--yes")
	if c.bin != *oldBinary {
		c.mustCommand(t, "keyspace", "reuse", doomed)
	}
	// this stores an entry and asks for an audit
	c.mustCommand(t, "backup", "configure", "--to", c.Path("backup"))
	c.mustCommand(t, "snapshot", "save", c.Path(k.name+".snap"))
	c.mustCommand(t, "group", "snapshot", strconv.FormatUint(k.group, 10))
	tenant.addUser(t, k.name)
	tenant.grow(t, 3) // beyond the threshold, so this version has made the newest snapshot
}

// compactBySetting checks that the upgrade has left the history of k alone, and then has all
// keyspaces compacted beside the backup.
func (c *testCluster) compactBySetting(t *testing.T, k keyspace) {
	t.Helper()
	c.etcd(t, 1, k, "kv/range", fields{"key": []byte("k"), "revision": 2})
	size := func() string {
		return regexp.MustCompile(`"size_bytes":\d+`).FindString(
			c.mustCommand(t, "keyspace", "show", k.name, "-o", "json"),
		)
	}
	before := size()
	c.mustCommand(t, "keyspace", "set", k.name, "compaction", "default")
	c.mustCommand(t, "cluster", "set", "compaction", "1s")
	c.eventually(t, "the history is compacted", func() error {
		if size() == before {
			return fmt.Errorf("still %s", before)
		}
		return nil
	})
}

// expectOneTimeline checks that neither the restarts nor the changes of version have begun a
// timeline in the backup.
func (c *testCluster) expectOneTimeline(t *testing.T) {
	t.Helper()
	markers, err := os.ReadDir(c.Path("backup/clusters"))
	if err != nil || len(markers) != 1 {
		t.Fatalf("the markers are %v, %v", markers, err)
	}
	if status := c.mustCommand(t, "status", "-o", "json"); strings.Contains(status, "another history") {
		t.Error(status)
	}
}

// finalize checks that nothing but the operator's command has raised the level, and gives that
// command.
func (c *testCluster) finalize(t *testing.T) {
	t.Helper()
	pending := func() bool { return strings.Contains(c.mustCommand(t, "status", "-o", "json"), "upgrade_pending") }
	before, err := c.Metric(1, "flotilla_upgrade_level")
	top, _ := c.Metric(1, "flotilla_upgrade_top_level")
	if err != nil || before >= top || !pending() {
		t.Fatalf("level %v of %v before the upgrade is finalized, or status does not tell: %v", before, top, err)
	}
	c.mustCommand(t, "cluster", "upgrade", "--finalize")
	c.eventually(t, "the level has risen", func() error {
		if now, err := c.Metric(3, "flotilla_upgrade_level"); now != top || pending() {
			return fmt.Errorf("level %v, %v", now, err)
		}
		return nil
	})
}

// restoredTenant makes a new keyspace of the backup of tenant, once that has all its writes.
func (c *testCluster) restoredTenant(t *testing.T, tenant *loggedInTenant, name string) *loggedInTenant {
	t.Helper()
	revision, _ := strconv.ParseInt(
		tenant.must(t, "root", "kv/put", fields{"key": []byte("last")}).Header.Revision, 10, 64,
	)
	c.eventually(t, "the backup catches up", func() error {
		time.Sleep(500 * time.Millisecond)
		list := c.mustCommand(t, "backup", "list", tenant.name, "-o", "json")
		for _, span := range regexp.MustCompile(`"to_revision":(\d+)`).FindAllStringSubmatch(list, -1) {
			if to, _ := strconv.ParseInt(span[1], 10, 64); to >= revision {
				return nil
			}
		}
		return fmt.Errorf("revision %d is not in %s", revision, list)
	})
	c.mustCommand(t, "keyspace", "restore", tenant.name, "--as", name)
	return &loggedInTenant{
		name:      name,
		ports:     tenant.ports,
		users:     tenant.users,
		mebibytes: tenant.mebibytes,
	}
}
