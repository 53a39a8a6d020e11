//go:build e2e && upgrade

package integration

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
	"flotilla/quictransport/pki"
)

// TestSetAsideKeyspacesUpgrade has release 0.8 make a kept, a replaced and a resumed keyspace, and
// one whose deletion waits for the backup. They go to this version, back, and forward for good. The
// backup's place never returns, so all that the next one has comes from the upgraded cluster.
func TestSetAsideKeyspacesUpgrade(t *testing.T) {
	s := startStagedCluster(t)
	s.deleteInOutage(t)
	s.changeAll(t, s.newBinary)
	s.changeAll(t, *oldBinary)
	s.upgradeForGood(t)

	s.moveBackup(t)
	s.awaitEndOfDeletion(t)
	s.mustCommand(t, "backup", "verify")
	s.restoreEach(t, s.kept, s.replaced, s.resumed, s.waiting)
	s.restoreCluster(t)
}

// TestSetAsideKeyspacesStayInTheBackup has the same keyspaces, and both versions write the backup
// in turn. Each ends a deletion that the other has begun, and restores what that has saved.
func TestSetAsideKeyspacesStayInTheBackup(t *testing.T) {
	s := startStagedCluster(t)
	for _, bin := range []string{s.newBinary, *oldBinary} {
		s.deleteInOutage(t)
		s.changeAll(t, bin)
		s.endOutage(t)
		s.restoreEach(t, s.kept, s.replaced, s.waiting)
		s.mustCommand(t, "backup", "verify")
	}

	s.deleteInOutage(t)
	s.upgradeForGood(t)
	s.endOutage(t)
	s.mustCommand(t, "backup", "verify")
	s.restoreEach(t, s.kept, s.replaced, s.resumed, s.waiting)
	underFormerName := *s.resumed
	underFormerName.savedAs = "resumed"
	s.restoreEach(t, &underFormerName)

	s.moveBackup(t)
	s.useResumed(t)
	s.mustCommand(t, "backup", "verify")
	s.restoreEach(t, s.kept, s.replaced, s.resumed)
	s.restoreCluster(t)
}

// The lease of the resumed keyspace, which outlasts the test.
const resumedLease, resumedLeaseSeconds = 9, 3600

// stagedKeyspace is a keyspace with the test's own record of it.
type stagedKeyspace struct {
	keyspace
	// savedAs is the name under which the backup has its latest state.
	savedAs string
	keys    []string // sorted
}

// stagedCluster is a cluster with a keyspace at each stage that release 0.8 can leave behind.
type stagedCluster struct {
	*testCluster
	newBinary string
	place     string // of the backup

	kept, replaced, resumed, waiting *stagedKeyspace
	// access has the fingerprint of the CA that the resumed keyspace trusts.
	access string
	names  int // how many have been made up
}

func startStagedCluster(t *testing.T) *stagedCluster {
	t.Helper()
	c := startOlderKeyspaceCluster(t, 3, "--groups", "1")
	s := &stagedCluster{testCluster: c, newBinary: c.bin, place: c.Path("backup")}
	s.bin = *oldBinary
	s.mustCommand(t, "backup", "configure", "--to", s.place)
	s.kept = s.newStaged(t, "kept")
	s.replaced = s.newStaged(t, "replaced")
	s.resumed = s.newStaged(t, "resumed")
	s.mustCommand(t, "backup", "verify", "--latest") // It waits until all is uploaded.

	s.write(t, s.replaced, 0) // Its successor lacks this key.
	s.mustCommand(t, "keyspace", "set-aside", "kept", "resumed")
	s.mustCommand(t, "keyspace", "restore", "replaced", "--revision", "2", "--yes")
	s.etcd(t, 1, keyspace{name: "replaced"}, "kv/put", fields{"key": []byte("of the successor")})
	for _, k := range []*stagedKeyspace{s.kept, s.replaced, s.resumed} {
		k.name = fmt.Sprint(k.name, "-replaced-", k.group)
	}

	s.mustCommand(t, "keyspace", "resume", s.resumed.name)
	s.eventually(t, "the resumed keyspace grants a lease", func() error {
		grant := fields{"ID": resumedLease, "TTL": resumedLeaseSeconds}
		_, err := callEtcd(t.Context(), s.nodes[0].etcd, s.resumed.name, "", "lease/grant", grant)
		return err
	})
	s.write(t, s.resumed, resumedLease)
	ca, err := pki.CreateCA("tenant")
	must(t, err)
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Certificate.Raw})
	must(t, os.WriteFile(s.Path("tenant.crt"), certificate, 0o600))
	s.mustCommand(t, "keyspace", "trust", s.resumed.name, s.Path("tenant.crt"))
	s.access = s.trustOf(t, s.resumed.name)
	return s
}

// trustOf returns the fingerprints of the CAs that a keyspace trusts. There must be one.
func (c *testCluster) trustOf(t *testing.T, name string) string {
	t.Helper()
	out := c.mustCommand(t, "keyspace", "access", name, "-o", "json")
	fingerprints := regexp.MustCompile(`"fingerprint":"[^"]+"`).FindAllString(out, -1)
	if len(fingerprints) == 0 {
		t.Fatalf("%s trusts no CA: %s", name, out)
	}
	return strings.Join(fingerprints, ",")
}

func (s *stagedCluster) newName(stem string) string {
	s.names++
	return fmt.Sprintf("%s-%03d", stem, s.names)
}

func (s *stagedCluster) newStaged(t *testing.T, name string) *stagedKeyspace {
	t.Helper()
	k := &stagedKeyspace{keyspace: s.newKeyspace(t, name), savedAs: name}
	s.write(t, k, 0)
	return k
}

// write adds a key to k, with a lease unless that is 0.
func (s *stagedCluster) write(t *testing.T, k *stagedKeyspace, lease int) {
	t.Helper()
	key := s.newName("key")
	s.etcd(t, 1, k.keyspace, "kv/put", fields{"key": []byte(key), "lease": lease})
	k.keys = append(k.keys, key)
}

// expectKeys checks that the keyspace name has exactly the keys of k.
func (c *testCluster) expectKeys(t *testing.T, name string, k *stagedKeyspace) {
	t.Helper()
	var got []string
	all := fields{"key": []byte{0}, "range_end": []byte{0}}
	for _, r := range c.etcd(t, 1, keyspace{name: name}, "kv/range", all).Kvs {
		got = append(got, string(r.Key))
	}
	if !slices.Equal(got, k.keys) {
		t.Errorf("%s has the keys %q, and %s had %q", name, got, k.name, k.keys)
	}
}

// deleteInOutage takes the backup's directory away, and deletes a keyspace that has a later write.
func (s *stagedCluster) deleteInOutage(t *testing.T) {
	t.Helper()
	s.waiting = s.newStaged(t, s.newName("waiting"))
	s.mustCommand(t, "backup", "verify", s.waiting.name, "--latest")
	must(t, os.Rename(s.place, s.place+".away"))
	s.write(t, s.waiting, 0)
	s.mustCommand(t, "keyspace", "delete", s.waiting.name, "--yes")
	s.waiting.name = fmt.Sprint(s.waiting.name, "-deleted-", s.waiting.group)
}

func (s *stagedCluster) endOutage(t *testing.T) {
	t.Helper()
	must(t, os.Rename(s.place+".away", s.place))
	s.awaitEndOfDeletion(t)
}

func (s *stagedCluster) awaitEndOfDeletion(t *testing.T) {
	t.Helper()
	s.poll(t, "the deletion ends", 250*time.Millisecond, func() error {
		_, exists := s.stages(t)[s.waiting.name]
		if exists {
			return fmt.Errorf("%s is still there", s.waiting.name)
		}
		return nil
	})
}

func (s *stagedCluster) moveBackup(t *testing.T) {
	t.Helper()
	s.place = s.Path(s.newName("backup"))
	s.mustCommand(t, "backup", "configure", "--to", s.place, "--yes")
	s.poll(t, "the new place has the bases", 250*time.Millisecond, func() error {
		list, err := s.Command("backup", "list", "-o", "json")
		for _, k := range []*stagedKeyspace{s.kept, s.replaced, s.resumed} {
			if !strings.Contains(list, fmt.Sprintf(`"name":%q,"group":%d,`, k.savedAs, k.group)) {
				return fmt.Errorf("%s is not in %s: %v", k.name, list, err)
			}
		}
		return nil
	})
}

// stages returns the stage of each keyspace by its name. Release 0.8 leaves it empty.
func (c *testCluster) stages(t *testing.T) map[string]string {
	t.Helper()
	stages := map[string]string{}
	for line := range strings.Lines(c.mustCommand(t, "keyspace", "list", "-o", "json")) {
		var k struct{ Name, Stage string }
		must(t, json.Unmarshal([]byte(line), &k))
		stages[k.Name] = k.Stage
	}
	return stages
}

// expectStages checks that all four keyspaces exist, and at which stage if the version tells.
func (s *stagedCluster) expectStages(t *testing.T, ofResumed string) {
	t.Helper()
	stages := s.stages(t)
	for k, want := range map[*stagedKeyspace]string{
		s.kept: "kept", s.replaced: "replaced", s.resumed: ofResumed, s.waiting: "deleting",
	} {
		got, exists := stages[k.name]
		if !exists || (s.bin == s.newBinary && got != want) {
			t.Fatalf("%s is not at the stage %s: %v", k.name, want, stages)
		}
	}
}

// changeAll restarts one node after the other with another program, and checks the keyspaces.
func (s *stagedCluster) changeAll(t *testing.T, bin string) {
	t.Helper()
	for id := 1; id <= s.Size(); id++ {
		s.changeProgram(t, id, bin)
	}
	s.bin = bin
	s.expectStages(t, "resumed")
	s.useResumed(t)
}

func (s *stagedCluster) upgradeForGood(t *testing.T) {
	t.Helper()
	s.changeAll(t, s.newBinary)
	s.mustCommand(t, "cluster", "upgrade", "--finalize")
	s.expectStages(t, "live")
	s.resumed.savedAs = s.resumed.name
	s.useResumed(t)
}

// useResumed checks that the resumed keyspace has its keys, its lease and its CA, and takes writes.
func (s *stagedCluster) useResumed(t *testing.T) {
	t.Helper()
	s.write(t, s.resumed, resumedLease)
	s.expectResumed(t, s.testCluster)
}

func (s *stagedCluster) expectResumed(t *testing.T, c *testCluster) {
	t.Helper()
	c.expectKeys(t, s.resumed.name, s.resumed)
	for _, id := range c.Running() {
		renewed := c.etcd(t, id, s.resumed.keyspace, "lease/keepalive", fields{"ID": resumedLease})
		if renewed.TTL != resumedLeaseSeconds {
			t.Errorf("node %d has renewed the lease for %d s", id, renewed.TTL)
		}
	}
	got := c.trustOf(t, s.resumed.name)
	if got != s.access {
		t.Errorf("the resumed keyspace trusts %s, and had trusted %s", got, s.access)
	}
}

// restoreEach restores keyspaces from the backup under new names.
func (s *stagedCluster) restoreEach(t *testing.T, keyspaces ...*stagedKeyspace) {
	t.Helper()
	for _, k := range keyspaces {
		name := s.newName("restored")
		group := fmt.Sprint(k.group)
		s.mustCommand(t, "keyspace", "restore", k.savedAs, "--group", group, "--as", name, "--from", s.place)
		s.expectKeys(t, name, k)
	}
}

// restoreCluster loses all nodes, and makes a new cluster from the backup alone.
func (s *stagedCluster) restoreCluster(t *testing.T) {
	t.Helper()
	// The saved catalog may name a new keyspace before its first base is uploaded, which is a loss.
	s.mustCommand(t, "backup", "verify", "--latest")
	s.Kill()
	c := newTestCluster(t, s.CertDir, 1)
	n := c.nodes[0]
	n.etcd = n.Addr
	n.SetOrigin(testbed.Restored)
	out, err := run(c.bin, "cluster", "restore", "--from", s.place,
		"--node-id", "1", "--data", n.Data, "--tls-dir", n.TLSDir, "--listen", n.Peer)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c.startAll(t)
	s.expectResumed(t, c)
}
