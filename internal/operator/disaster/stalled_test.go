package disaster_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// withShortLogs runs test on three nodes whose logs do not reach far back.
func withShortLogs(t *testing.T, test func(*testing.T, *site)) {
	short := func(c *flotilla.Config) { c.SnapshotThreshold = 64 << 10 }
	onSiteWith(t, etcdtest.Options{Nodes: 3, Host: short}, 0, test)
}

// outgrowLog writes so much to the keyspace default that its log loses its beginning.
func (s *site) outgrowLog() {
	kv := pb.NewKVClient(s.Dial(1, "default"))
	s.put(1, "default", "kept")
	for i := range 30 {
		_, err := kv.Put(s.ctx, &pb.PutRequest{Key: fmt.Append(nil, "large-", i), Value: make([]byte, 20_000)})
		testenv.Must(s.t, err)
	}
	time.Sleep(10 * time.Second)
}

// loseFiles restarts nodes 1 and 2 without the file of the keyspace default.
func (s *site) loseFiles() {
	name := fmt.Sprint(s.groupOf("default"), ".tree")
	for _, id := range []flotilla.NodeID{1, 2} {
		file := filepath.Join(s.Node(id).Dir, "keyspaces", name)
		s.Kill(id)
		testenv.Must(s.t, os.Remove(file))
	}
	s.Restart(1)
	s.Restart(2)
	time.Sleep(20 * time.Second)
}

func TestARecoveryThatBringsNothingBackSparesTheLastReplica(t *testing.T) {
	for _, isGone := range []bool{false, true} {
		withShortLogs(t, func(t *testing.T, s *site) {
			s.outgrowLog()
			q := s.lose(3)
			s.loseFiles()
			for _, q.DryRun = range []bool{true, false} {
				_, err := disaster.Recover(s.ctx, s.Client(), q)
				stalled, isStalled := errors.AsType[*disaster.StalledError](err)
				if !isStalled || !slices.Equal(stalled.Nodes, q.Gone) || stalled.Groups[0] != "keyspace default" {
					t.Fatalf("with a dry run %v: %v", q.DryRun, err)
				}
			}
			if !isGone {
				s.Restart(3)
				s.put(1, "default", "after")
				s.expectKey(1, "default", "kept")
				return
			}

			q.AcceptLoss = true
			r, err := disaster.Recover(s.ctx, s.Client(), q)
			_, isIncomplete := errors.AsType[*disaster.IncompleteError](err)
			warns := strings.Contains(strings.Join(r.Notes, "\n"), "node 3 may have the only replica")
			if !isIncomplete || !r.Done || !warns {
				t.Errorf("with --accept-loss: %+v, %v", r, err)
			}
		})
	}
}

func TestStatusSaysThatTheIntactReplicaIsTooFarBehind(t *testing.T) {
	withShortLogs(t, func(t *testing.T, s *site) {
		s.put(1, "default", "early")
		time.Sleep(5 * time.Second)
		s.Kill(3)
		s.outgrowLog()
		s.loseFiles()
		s.Restart(3)
		admin := s.Client()
		s.until("the advice", func(ctx context.Context) error {
			st, err := admin.Survey(ctx)
			advisesExport := func(f protocol.Finding) bool { return f.Facts.Step == "restore_outdated" }
			if err == nil && !slices.ContainsFunc(st.Findings, advisesExport) {
				err = fmt.Errorf("%+v", st.Findings)
			}
			return err
		})
	})
}
