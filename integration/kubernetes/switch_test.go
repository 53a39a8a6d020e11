//go:build manual

package kubernetes

import (
	"slices"
	"strings"
	"testing"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// TestSwitch follows docs/migrate-from-etcd.md. Two API servers with 100 informers each take writes
// throughout the switch. No request may fail, and no informer or watch cache may list again. The
// second server has no watch cache, so its informers watch the keyspace itself.
func TestSwitch(t *testing.T) {
	ctx, source, fleet := t.Context(), startEtcd(t), startFlotilla(t)
	admin := func(args ...string) {
		t.Helper()
		out, err := fleet.Admin(ctx, args...)
		t.Log(args[1], out)
		must(t, err)
	}
	etcd := "http://" + source.Members[0].Addr
	old := startPlane(t, "--etcd-servers="+etcd)
	counters := old.createCounters(t, 10)
	admin("keyspace", "follow", "prod", "--from", etcd, "--forward", "--yes")

	// Halfway through the rolling restart, each side must read what the other has written, and the
	// switch must be refused.
	moved := append(keyspaceFlags(t, fleet, "prod"), "--etcd-compaction-interval=15s", "--event-ttl=40s")
	cached := startPlane(t, moved...)
	informers := cached.inform(t, 100, counters)
	stop := keepCounting(t, counters, old, cached)
	awaitInformed(t, informers, 4)
	switchOver := []string{"keyspace", "switch", "prod", "--quiet-period", "10s", "--yes"}
	if out, err := fleet.Admin(ctx, switchOver...); err == nil || !strings.Contains(out, "not forwarded") {
		t.Fatalf("a switch while an API server still uses etcd: %v\n%s", err, out)
	}

	stop()
	must(t, old.process.Kill())
	uncached := startPlane(t, append(moved, "--watch-cache=false")...)
	informers = append(informers, uncached.inform(t, 100, counters)...)

	stop = keepCounting(t, counters, cached, uncached)
	awaitInformed(t, informers, 2)
	requests := requestsOf(informers)
	failures := storageFailures(t, cached, uncached)
	_, version := uncached.list(t, 0)
	// by a forwarded request; this also outlasts the quiet period
	uncached.awaitCompacted(t, version)
	cached.createEvent(t)
	admin(switchOver...)
	_, err := uncached.Events("default").Get(ctx, "brief", meta.GetOptions{})
	must(t, err)
	_, version = uncached.list(t, 0)
	awaitInformed(t, informers, 4)
	admin("keyspace", "finish", "prod", "--yes")
	must(t, source.Close())

	// The keyspace now compacts by itself, and ends a lease that etcd has granted.
	uncached.awaitCompacted(t, version)
	cached.awaitEventExpired(t)
	awaitInformed(t, informers, 2)
	stop()
	awaitInformed(t, informers, 0)
	if again := requestsOf(informers) - requests; again != 0 {
		t.Errorf("the informers have listed or watched again %d times", again)
	}

	for _, line := range storageFailures(t, cached, uncached) {
		if !slices.Contains(failures, line) {
			t.Error("a metric has risen across the switch:", line)
		}
	}
}

// storageFailures returns the lines of the API servers' metrics that count failed requests to etcd,
// and lists by the watch caches of all resources. Lists of events are left out, because
// awaitCompacted makes them fail.
func storageFailures(t *testing.T, planes ...*plane) (lines []string) {
	for _, p := range planes {
		request := p.RESTClient().Get().AbsPath("/metrics")
		metrics, err := request.DoRaw(t.Context())
		must(t, err)
		for line := range strings.Lines(string(metrics)) {
			name, labels, _ := strings.Cut(line, "{")
			provoked := strings.Contains(labels, `operation="list`) && strings.Contains(labels, `resource="events"`)
			if name == "apiserver_watch_cache_initializations_total" ||
				name == "etcd_request_errors_total" && !provoked {
				lines = append(lines, request.URL().Host+" "+line)
			}
		}
	}
	if len(lines) == 0 {
		t.Fatal("the API servers report no watch cache")
	}
	return lines
}
