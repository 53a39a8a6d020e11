package client

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// wantReleased compares got with a file that says what the last release sends. No flag rewrites
// the file.
func wantReleased(t *testing.T, path, got string) {
	t.Helper()
	if diff := cmp.Diff(string(must(os.ReadFile(path))), got); diff != "" {
		t.Errorf("%s (-released +now):\n%s", path, diff)
	}
}

func TestEveryOperationNumberIsSentAsReleased(t *testing.T) {
	var got strings.Builder
	for n := range 256 {
		a, k := protocol.AdminOp(n), protocol.KeyspaceOp(n)
		q := protocol.Request{
			Kind: protocol.KindAdmin, Admin: protocol.Admin{Op: a, Node: 2, Group: 3, Text: "t"},
			Keyspace: protocol.Keyspace{Op: k, Name: "a", Quota: 4}, Value: []byte("v"),
		}
		fmt.Fprintf(&got, "%d: admin %x %q repeatable=%v local=%v",
			n, protocol.AppendRequest(nil, &q), a.Action(), ops.Admin(uint8(a)).Repeatable(), a.Local())
		q.Kind = protocol.KindKeyspace
		fmt.Fprintf(&got, "; keyspace %x\n", protocol.AppendRequest(nil, &q))
	}
	wantReleased(t, "testdata/released-numbers.txt", got.String())
}

// The node answers a first try with an unknown outcome, and refuses a second. The transcript has
// each try, and the call's error.
func TestEveryOperationIsRetriedAsReleased(t *testing.T) {
	var got strings.Builder
	tries := make(chan string, 8)
	withFakeCluster(t, "", 1, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind != protocol.KindAdmin && q.Kind != protocol.KindKeyspace {
			return success(n, 1, q)
		}
		sent := *q
		sent.ID = 0
		tries <- fmt.Sprintf("try of %v: %x\n", q.Timeout, protocol.AppendRequest(nil, &sent))
		if len(tries) == 1 {
			return refusal(wire.CodeUnknownOutcome)
		}
		return refusal(wire.CodeUnsafe)
	}, func(s *fakeCluster) {
		record := func(results ...any) {
			for len(tries) > 0 {
				got.WriteString(<-tries)
			}
			e := results[len(results)-1].(*Error)
			fmt.Fprintf(&got, "%s: %v (%s)\n\n", e.Class, e, e.Hint)
		}
		c, ctx, file := s.dial(1), s.ctxWithTimeout(time.Hour), new(bytes.Buffer)
		for op := range protocol.OpRevocations + 2 {
			record(c.Administer(ctx, protocol.Admin{Op: op, Node: 1}))
		}

		record(c.Settings(ctx))
		record(c.Set(ctx, "n", "v"))
		record(c.Revocations(ctx))
		record(c.CreateKeyspace(ctx, "a"))
		record(c.Keyspaces(ctx))
		record(c.DeleteKeyspace(ctx, "a"))
		record(c.SetKeyspaceQuota(ctx, "a", 1))
		record(c.ImportKeyspace(ctx, "a", file, 1))
		record(c.ExportKeyspace(ctx, "a", file))
		record(c.ForceDeleteKeyspace(ctx, "a"))
		record(c.TrustAuthorities(ctx, "a", &x509.Certificate{Raw: []byte("der")}))
		record(c.DistrustAuthorities(ctx, "a"))
		record(c.SetKeyspaceOpen(ctx, "a", true))
		record(c.SetKeyspaceOpen(ctx, "a", false))
		record(c.KeyspaceAccess(ctx, "a"))
		record(c.KeyspaceSettings(ctx, "a"))
		record(c.SetKeyspace(ctx, "a", "n", "v"))
		record(c.SetKeyspaceSuspended(ctx, "a", true))
		record(c.SetKeyspaceSuspended(ctx, "a", false))
		record(c.DeleteKeyspaceAndRevoke(ctx, "a"))
		record(c.ForceDeleteKeyspaceAndRevoke(ctx, "a"))
		record(c.ShowKeyspace(ctx, "a"))
		record(c.RestoreKeyspace(ctx, "a", file, RestoreOptions{Replace: true}))
		record(c.CopyKeyspace(ctx, "a", "b", 1))
		record(c.ExportRemains(ctx, "a", file))
		record(c.HashKeyspace(ctx, "a"))
		record(c.BackupSettings(ctx))
		record(c.ConfigureBackup(ctx, catalog.Backup{}))
	})
	wantReleased(t, "testdata/released-retries.txt", got.String())
}
