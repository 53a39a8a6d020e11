//go:build e2e && long

package integration

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
)

// TestDisasters follows docs/disasters.md through two total losses in a row, with the same
// settings, CA and bucket. The bucket then has three timelines of the cluster, and moments of all
// three must restore exactly: keys, values and their revisions.
func TestDisasters(t *testing.T) {
	ways := map[string]func(*disasters){
		"cluster": (*disasters).restoreCluster,
		"tenants": (*disasters).restoreTenants,
	}
	for name, restore := range ways {
		t.Run(name, func(t *testing.T) {
			d := startDisasters(t)
			access := d.access()
			for timeline := 1; timeline <= 2; timeline++ {
				d.writeAndBackUp(timeline)
				d.loseAllNodes()
				restore(d)
				for _, tenant := range disasterTenants {
					d.wantKeys(tenant, fmt.Sprint(tenant, "-", timeline, "-last"))
				}
				if got := d.access(); got != access {
					t.Fatalf("loss %d has changed trust, settings or revocations:\n%s\nwant:\n%s", timeline, got, access)
				}
			}

			d.writeAndBackUp(3)
			timelines := regexp.MustCompile(`"life":"([^"]*)"`).FindAllStringSubmatch(
				d.offline("backup", "lives", "--from", d.bucket, "-o", "json"), -1,
			)
			if len(timelines) != 3 {
				t.Fatalf("the bucket has the timelines %v, want 3", timelines)
			}
			for timeline := 3; timeline >= 1; timeline-- {
				d.checkTimeline(timeline, timelines[timeline-1][1])
			}
		})
	}
}

var disasterTenants = []string{"a", "b"}

// disasters is a cluster that is lost and restored, and what it held at some moments.
type disasters struct {
	*testCluster
	t      *testing.T
	bucket string
	times  map[string]string // by moment, such as "1-early"
	keys   map[string]string // by tenant and moment, such as "a-1-early"
}

func startDisasters(t *testing.T) *disasters {
	c := prepareCluster(t, 3, "--etcd-tls", "--groups", "1")
	for _, n := range c.nodes {
		n.etcd = n.Addr
	}

	d := &disasters{
		testCluster: c,
		t:           t,
		bucket:      c.Path("bucket"),
		times:       map[string]string{},
		keys:        map[string]string{},
	}
	d.offline("cert", "init", "--out", d.Path("their-ca"))
	stolen, err := d.Certificate(t.Context(), "stolen", "--keyspace", "a")
	must(t, err)
	d.startAll(t)
	d.admin("keyspace", "create", "a", "b")
	d.admin("keyspace", "trust", "a", d.Path("their-ca/ca.crt"))
	d.admin("keyspace", "set", "a", "audit-writes", "on")
	d.admin("cert", "revoke", stolen+"/client.crt")
	return d
}

// offline runs a command that must succeed, and returns what it printed.
func (d *disasters) offline(args ...string) string {
	d.t.Helper()
	out, err := run(d.bin, args...)
	must(d.t, err)
	return string(out)
}

func (d *disasters) admin(args ...string) string {
	d.t.Helper()
	return d.offline(d.ClientArgs(d.Peers(), waitTimeout, args...)...)
}

func (d *disasters) inKeyspace(name string, args ...string) string {
	d.t.Helper()
	return d.offline(append(append([]string{"etcd"}, args...),
		"--keyspace", name, "--etcd-endpoints", d.nodes[0].Addr, "--tls-dir", d.AdminCertificate(),
		"--timeout", waitTimeout.String())...)
}

func (d *disasters) readKeys(name string) string {
	return d.inKeyspace(name, "get", "key/", "--prefix", "-o", "json")
}

func (d *disasters) wantKeys(name, recorded string) {
	d.t.Helper()
	if got := d.readKeys(name); got != d.keys[recorded] {
		d.t.Fatalf("keyspace %s has\n%s\nbut %s had\n%s", name, got, recorded, d.keys[recorded])
	}
}

// access returns the trust and the settings of keyspace a, and the serial numbers of the revoked
// certificates.
func (d *disasters) access() string {
	serials := regexp.MustCompile(`[0-9a-f]{16,}`).FindAllString(d.admin("cert", "revoked", "-o", "json"), -1)
	if len(serials) == 0 {
		d.t.Fatal("no certificate is revoked")
	}
	return fmt.Sprint(d.admin("keyspace", "access", "a"), d.admin("keyspace", "get", "a"), serials)
}

func momentsOf(timeline int) []string {
	return []string{fmt.Sprint(timeline, "-early"), fmt.Sprint(timeline, "-last")}
}

// writeAndBackUp starts the backup, and records two moments. Each timeline writes less than the one
// before, so old logs are longer.
func (d *disasters) writeAndBackUp(timeline int) {
	d.admin("backup", "configure", "--to", d.bucket)
	d.admin("backup", "verify", "--latest") // it waits for the first bases
	for _, moment := range momentsOf(timeline) {
		for _, tenant := range disasterTenants {
			for i := range 4 - timeline {
				d.inKeyspace(tenant, "put", fmt.Sprint("key/", moment, "/", i+1), fmt.Sprint(tenant, rand.Int()))
			}
			d.inKeyspace(tenant, "put", "key/shared", tenant+" "+moment)
			keys := d.readKeys(tenant)
			d.keys[tenant+"-"+moment] = keys
			if !strings.Contains(keys, "key/"+moment+"/1") {
				d.t.Fatalf("keyspace %s lacks what was just written: %s", tenant, keys)
			}
		}
		d.times[moment] = time.Now().UTC().Format("2006-01-02T15:04:05.000Z")
	}
	d.awaitBackup()
}

func (d *disasters) awaitBackup() {
	d.t.Helper()
	out := d.admin("backup", "verify", "-o", "json")
	if strings.Count(out, `"live":true`) != len(disasterTenants) {
		d.t.Fatalf("the backup does not reach the running keyspaces: %s", out)
	}
}

func (d *disasters) loseAllNodes() {
	d.Kill()
	for _, n := range d.nodes {
		must(d.t, n.Wipe())
		n.SetOrigin(testbed.Found)
	}
}

// restoreCluster restores the whole cluster at node 1, and lets the others join.
func (d *disasters) restoreCluster() {
	first := d.nodes[0]
	d.offline("cluster", "restore", "--from", d.bucket, "--life", "latest",
		"--node-id", "1", "--data", first.Data, "--tls-dir", first.TLSDir, "--listen", first.Peer)
	for _, n := range d.nodes {
		n.SetOrigin(testbed.Join)
	}
	first.SetOrigin(testbed.Restored)
	d.extra = []string{"--etcd-tls"}
	d.startAll(d.t)
}

// restoreTenants restores the keyspaces one by one into an empty cluster.
func (d *disasters) restoreTenants() {
	d.startAll(d.t)
	for _, tenant := range disasterTenants {
		d.admin("keyspace", "restore", tenant, "--from", d.bucket, "--life", "latest", "--yes")
	}
}

// checkTimeline restores the tenants at each moment of a timeline.
func (d *disasters) checkTimeline(timeline int, id string) {
	d.offline("backup", "verify", "--from", d.bucket, "--life", id)
	for _, moment := range momentsOf(timeline) {
		at := d.times[moment]
		d.offline("cluster", "restore", "--dry-run", "--from", d.bucket, "--life", id, "--at", at)
		for _, tenant := range disasterTenants {
			d.admin("keyspace", "restore", tenant, "--from", d.bucket, "--life", id, "--at", at, "--as", tenant+"-"+moment)
			d.wantKeys(tenant+"-"+moment, tenant+"-"+moment)
		}
	}
}
