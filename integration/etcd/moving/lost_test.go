package moving

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestLostSourceReturns promotes a standby whose source is only cut off, and has taken writes that
// the standby lacks.
func TestLostSourceReturns(t *testing.T) {
	forKinds(t, size([]kind{otherFlotilla}, kinds), func(t *testing.T, k kind) {
		w := newMigration(t, setup{
			source:         k,
			sourceNodes:    size(1, 3),
			nodes:          size(1, 3),
			partitions:     true,
			defaultTimings: *full,
		})
		source := w.source.client()
		lease, err := source.Grant(w.boundedContext(), longTTL)
		must(t, err)
		_, err = source.Put(w.boundedContext(), "lock", "held", clientv3.WithLease(lease.ID))
		must(t, err)
		w.follow()
		w.requireRefusedSwitch("the source answers", "--source-lost")
		copied := w.awaitRevision()
		keys, leases := w.source.list(keysAt(copied)), w.source.list(listLeases)

		var heals []func()
		for _, m := range w.target.Members {
			heals = append(heals, w.cut(m, w.source))
		}

		w.source.putMany("missed/", 10)
		reached := w.source.revision()
		w.requireFinding("source_unreachable")
		if refused, o := w.trySwitch("--source-lost"); refused.Switched || !strings.Contains(o.stdout, "answers this machine") {
			t.Fatalf("the command reaches the source: %v", o)
		}
		result := w.switchOver("--source-lost", "--ignore-writers")
		if result.Final != copied ||
			result.Revision <= reached ||
			!strings.Contains(fmt.Sprint(result.Notes), fmt.Sprint("after revision ", copied)) {
			t.Errorf("the copy had revision %d and the source %d, and the switch says %+v", copied, reached, result)
		}

		must(t, firstDifference(w.target.list(keysAt(0)), keys))
		must(t, firstDifference(w.target.list(listLeases), leases))
		r := <-w.target.client().Watch(w.boundedContext(), "lock", clientv3.WithRev(reached+1))
		if !errors.Is(r.Err(), rpctypes.ErrCompacted) {
			t.Errorf("a watcher that comes from the source gets %v, and so does not list again", r.Err())
		}

		promoted := w.target.put("after", "the promotion")
		w.requireFinding("source_unfenced")

		w.target.restart(w.target.leader()) // the next leader must know that it has to fence
		for _, heal := range heals {
			heal()
		}

		w.requireFinding("source_written")
		w.requireFenced()
		link := w.link()
		if !strings.Contains(fmt.Sprint(link.Problems), fmt.Sprintf("%d to %d", copied+1, reached)) {
			t.Errorf("the revisions %d to %d are missing, and the link is %+v", copied+1, reached, link)
		}
		if got := w.target.revision(); got != promoted {
			t.Errorf("the source's return has moved the keyspace from revision %d to %d", promoted, got)
		}

		if o := w.target.run("keyspace", "finish", name, "--yes"); o.exit == 0 {
			t.Errorf("finish gave up the source's writes without --force: %v", o)
		}
		w.target.admin("keyspace", "finish", name, "--yes", "--force")
		w.source.restart(w.source.Members...)
		w.source.fencedRevision()
		w.requireFenced()
	})
}
