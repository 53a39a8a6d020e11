package moving

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// requireCheck requires a verdict of one check, and words in its detail.
func (w *migration) requireCheck(result switchResult, name, verdict string, words ...string) {
	w.t.Helper()
	for _, c := range result.Checks {
		if c.Name != name || c.Verdict != verdict {
			continue
		}
		for _, word := range words {
			if !strings.Contains(c.Detail, word) {
				w.t.Errorf("the check %s lacks %q: %s", name, word, c.Detail)
			}
		}
		return
	}
	w.t.Errorf("want the check %s with %q: %+v", name, verdict, result.Checks)
}

// awaitFenced waits until every member of the source refuses a delete. Under NOSPACE alone it would
// refuse only puts.
func (w *migration) awaitFenced() {
	w.t.Helper()
	for _, m := range w.source.running() {
		client := w.source.client(m)
		w.within(rig.Timeout/2, "the fence", func(ctx context.Context) error {
			if _, err := client.Delete(ctx, "absent"); !errors.Is(err, rpctypes.ErrCorrupt) {
				return fmt.Errorf("a delete at member %d: %v", m.ID, err)
			}
			return nil
		})
	}
}

// TestFenceOutlastsNOSPACE needs an etcd that obeys only the last change of an alarm.
func TestFenceOutlastsNOSPACE(t *testing.T) {
	t.Parallel()
	w := newMigration(t, setup{source: etcd34, sourceNodes: size(1, 3)})
	w.source.put("k", "")
	noSpace := func(action pb.AlarmRequest_AlarmAction) {
		_, err := pb.NewMaintenanceClient(w.source.conn(w.source.Members[0])).Alarm(w.boundedContext(),
			&pb.AlarmRequest{Action: action, MemberID: 1, Alarm: pb.AlarmType_NOSPACE})
		must(t, err)
	}
	w.follow()
	noSpace(pb.AlarmRequest_ACTIVATE)
	result, _ := w.trySwitch("--ignore-writers")
	w.requireCheck(result, "alarms", "failed", "NOSPACE")
	noSpace(pb.AlarmRequest_DEACTIVATE)
	w.switchOver("--ignore-writers")

	noSpace(pb.AlarmRequest_ACTIVATE)
	w.awaitFenced()
	w.requireCheck(w.switchOver(), "fence", "warning", "fenced again")
	noSpace(pb.AlarmRequest_DEACTIVATE)
	// it does not wait for the next round of the watch
	w.target.admin("keyspace", "finish", name, "--yes")
	w.requireFenced()
}

func TestFlagsOfEtcdAreNamed(t *testing.T) {
	forKinds(t, size([]kind{etcd34}, []kind{etcd34, etcd37}), func(t *testing.T, k kind) {
		flags := []string{
			"--max-request-bytes", "3145728", "--max-txn-ops", "500", "--quota-backend-bytes", "8589934592",
		}
		if k == etcd34 {
			flags = append(flags, "--enable-v2")
		}

		w := newMigration(t, setup{source: k, sourceFlags: flags})
		w.source.put("k", "")
		w.source.enableAuth()
		w.follow()
		if k == etcd34 {
			request, err := http.NewRequestWithContext(
				w.boundedContext(), http.MethodPut, w.source.urls()+"/v2/keys/network?value=1", nil,
			)
			must(t, err)
			response, err := new(http.Transport).RoundTrip(request)
			must(t, err)
			must(t, response.Body.Close())
		}

		result, _ := w.trySwitch("--dry-run", "--ignore-writers")
		w.requireCheck(result, "limits", "warning", "requests of 3MiB", "500 operations")
		w.requireCheck(result, "quota", "ok", "8GiB")
		if k == etcd34 {
			w.requireCheck(result, "v2", "warning", "has keys in API v2")
			w.requireCheck(result, "fence", "warning", "users and roles")
		} else {
			w.requireCheck(result, "v2", "ok")
			w.requireCheck(result, "fence", "ok")
		}
	})
}
