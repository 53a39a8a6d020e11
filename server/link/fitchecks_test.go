//go:build integration

package link_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/testutil/admintest"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

// wantCheck requires a verdict of one check, and words in its detail.
func (w *testCluster) wantCheck(result link.SwitchResult, name string, verdict link.CheckResult, words ...string) {
	w.t.Helper()
	i := slices.IndexFunc(result.Checks, func(c link.Check) bool { return c.Name == name && c.Verdict == verdict })
	if i < 0 {
		w.t.Fatalf("want the check %s with %q: %+v", name, verdict, result.Checks)
	}
	w.wantWords([]string{result.Checks[i].Detail}, words...)
}

func (w *testCluster) wantWords(sentences []string, words ...string) {
	w.t.Helper()
	for _, word := range words {
		if !strings.Contains(strings.Join(sentences, "\n"), word) {
			w.t.Errorf("want %q in %q", word, sentences)
		}
	}
}

var dryRun = link.SwitchOptions{Quiet: -1, DryRun: true}

func TestChecksNameWhatWorksOnlyAtTheSource(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		ctx, admin := t.Context(), admintest.Of(w.running().Host)
		other := w.Beside(etcdtest.Options{
			Server: func(c *etcd.Config) { c.Limits.RequestBytes, c.Limits.TxnOps = 3<<20, 500 },
		})
		other.Create("default")
		w.source.KVClient = pb.NewKVClient(other.Dial(1, "default"))
		urls := []string{other.URL(1) + "/keyspace/default"}
		followed, err := w.links().Follow(ctx, "copy", link.Options{Endpoints: urls, Quota: 1 << 30})
		w.ok(followed, err)
		w.wantWords(
			followed.Notes,
			"requests of 3MiB",
			"`flotilla keyspace set copy max-request-bytes 3MiB`",
			"500 operations",
			"`flotilla keyspace set copy max-txn-ops 500`",
			"no write",
			"shrinks from 2GiB",
		)

		w.put("large", strings.Repeat("v", 1600_000))
		var many pb.TxnRequest
		for i := range 129 {
			many.Success = append(many.Success, &pb.RequestOp{
				Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: fmt.Append(nil, i)}},
			})
		}

		w.ok(w.source.Txn(ctx, &many))
		result := w.wantSwitch(dryRun)
		w.wantCheck(result, "limits", link.Warned, "1600005 bytes", "129 keys")
		w.wantCheck(result, "quota", link.Warned, "`flotilla keyspace quota copy 2GiB`")
		w.ok(nil, admin.SetKeyspaceQuota(ctx, "copy", 2<<30))
		w.ok(nil, admin.SetKeyspace(ctx, "copy", "max-request-bytes", "3MiB"))
		w.ok(nil, admin.SetKeyspace(ctx, "copy", "max-txn-ops", "500"))
		result = w.wantSwitch(dryRun)
		w.wantCheck(result, "quota", link.Passed)
		w.wantCheck(result, "limits", link.Passed)

		// The probes find the limits of a source's keyspace, and not those of its nodes.
		w.ok(nil, admintest.Of(other.Node(1).Host).SetKeyspace(ctx, "default", "max-request-bytes", "4095KiB"))
		w.ok(nil, admintest.Of(other.Node(1).Host).SetKeyspace(ctx, "default", "max-txn-ops", "600"))
		w.wantCheck(w.wantSwitch(dryRun), "limits", link.Warned, "max-request-bytes 4095KiB`", "max-txn-ops 600`")

		var file bytes.Buffer
		w.ok(admin.Lifecycle.Export(ctx, "copy", &file))
		imported, err := admin.Lifecycle.Restore(ctx, "imported", &file, flotilla.RestoreOptions{})
		w.ok(imported, err)
		w.wantWords(imported.Notes, "a value of 1600005 bytes",
			"set imported max-request-bytes 2MiB`", "put 129 keys", "set imported max-txn-ops 129`")
	})
}

func TestLimitsAreThoseOfTheStrictestNode(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		txnOps := 0
		strict := newTestClusterOf(
			t,
			w.Beside(etcdtest.Options{Server: func(c *etcd.Config) { c.Limits.TxnOps = txnOps }}),
			1,
		)
		strict.follow(link.Options{Endpoints: w.endpoints()})
		for _, c := range strict.wantSwitch(dryRun).Checks {
			if slices.Contains([]string{"fence", "limits", "quota", "v2"}, c.Name) && c.Verdict != link.Passed {
				t.Errorf("between equal clusters: %+v", c)
			}
		}
		txnOps = 127
		strict.Join()
		time.Sleep(5 * time.Second) // the limits of the nodes are remembered for a moment
		strict.wantCheck(strict.wantSwitch(dryRun), "limits", link.Warned, "of 128 operations", "over 127")
	})
}

func TestCredentialsThatCannotFenceAreNamedFromTheStart(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		other, dir := w.Beside(etcdtest.Options{TLS: true}), t.TempDir()
		other.Create("default")
		issue := func(readOnly bool) {
			bundle, err := other.CA.IssueClientWithRights(
				"test",
				pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "default", ReadOnly: readOnly},
				time.Hour,
			)
			w.ok(bundle, err)
			w.ok(nil, bundle.WriteDir(dir))
		}
		issue(true)
		followed, err := w.links().Follow(t.Context(), "copy", link.Options{
			Endpoints:   []string{other.URL(1) + "/keyspace/default"},
			Credentials: dir,
		})
		w.ok(followed, err)
		w.wantWords(followed.Notes, "cannot fence")
		w.wantCheck(w.wantSwitch(dryRun, "fence"), "fence", link.Failed, "read-only")
		issue(false)
		time.Sleep(5 * time.Second) // the files are read again
		w.wantSwitch(despiteWriters)
	})
}
