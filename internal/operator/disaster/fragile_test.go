//go:build integration

package disaster_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/inside"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
)

// withFragileKeyspace creates the keyspace small with the key "kept", sets replace-after to 20
// seconds, and returns one of its voters and another node.
func (s *site) withFragileKeyspace(replication int) (voter, other flotilla.NodeID) {
	s.t.Helper()
	s.Create("small")
	admin := inside.Admin(s.Node(1).Host)
	testenv.Must(s.t, admin.Set(s.ctx, "replace-after", "20s"))
	testenv.Must(s.t, admin.SetKeyspace(s.ctx, "small", "replication", fmt.Sprint(replication)))
	s.until("fewer voters", func(context.Context) error {
		g, _ := s.Node(1).Host.View().FindGroup(s.groupOf("small"))
		if !g.Settled() || len(g.Voters) != replication {
			return fmt.Errorf("%+v", g)
		}
		voter = g.Voters[0]
		return nil
	})
	s.put(1, "small", "kept")
	s.withKey()
	return voter, voter%3 + 1
}

// awaitOnlySmallWaits waits until the node is ready, and only the keyspace small is unwell. The
// status must name the command that recovers it.
func (s *site) awaitOnlySmallWaits(node flotilla.NodeID) {
	s.t.Helper()
	s.until("only one keyspace waits", func(ctx context.Context) error {
		s.reopenSuperseded()
		host := s.Node(node).Host
		if health := host.Health(); !host.Serving() || len(health.Rebuilding) > 0 {
			return fmt.Errorf("the node is not ready: %+v", health)
		}
		st, err := s.surveyAt(ctx, node)
		if err != nil {
			return err
		}
		for _, g := range st.Groups {
			if (g.State == protocol.GroupOK) == (g.ID == s.groupOf("small")) {
				return fmt.Errorf("%+v", g)
			}
		}
		command := "`flotilla cluster recover`"
		if g, _ := host.View().FindGroup(s.groupOf("small")); len(g.Members.Voters) == 1 {
			command = fmt.Sprintf("is off, and only then run `flotilla cluster recover --lost-disk %d`", g.Lost[0])
		}
		if !slices.ContainsFunc(st.Findings, func(f protocol.Finding) bool {
			return f.Code == findings.GroupLeaderless.Code && strings.HasSuffix(f.Next, command)
		}) {
			return fmt.Errorf("%+v", st.Findings)
		}
		return nil
	})
	s.expectNoWriteToSmall(node)
}

// expectNoWriteToSmall tries for 15 seconds to write at the node.
func (s *site) expectNoWriteToSmall(node flotilla.NodeID) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 15*time.Second)
	defer cancel()
	kv := pb.NewKVClient(s.Dial(node, "small"))
	for ctx.Err() == nil {
		if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("split")}); err == nil {
			s.t.Fatalf("node %d has acknowledged a write that the cluster will never have", node)
		}
		time.Sleep(100 * time.Millisecond) // between tries
	}
}

// With one replica the keys come from the backup, and with two from the other replica.
func TestFragileKeyspaceHoldsANodeUpOnlyForReplaceAfter(t *testing.T) {
	for replication := 1; replication <= 2; replication++ {
		onSite(t, 3, 0, func(t *testing.T, s *site) {
			var q disaster.Request
			if replication == 1 {
				testenv.Must(t, s.Client().ConfigureBackup(s.ctx, catalog.Backup{To: t.TempDir()}))
			}
			lost, other := s.withFragileKeyspace(replication)
			time.Sleep(15 * time.Second) // the backup gets the key
			s.unmount(lost)
			s.awaitWaiting(other, 1)
			st, err := s.surveyAt(s.ctx, other)
			testenv.Must(t, err)
			if !strings.Contains(fmt.Sprint(st.Findings), "give the directory up after replace-after") {
				t.Errorf("status does not say that the wait ends: %+v", st.Findings)
			}
			s.awaitOnlySmallWaits(lost)

			s.Kill(other)
			s.put(lost, "default", "while another node reboots")
			s.Restart(other)
			s.awaitOnlySmallWaits(other)

			if replication == 1 {
				saved := disaster.NewBackup(s.Client(), disaster.BackupOptions{})
				defer saved.Close()
				q.Backup = saved

				_, err := disaster.Recover(s.ctx, s.Client(), q)
				if err == nil || !strings.Contains(err.Error(), fmt.Sprint("add --lost-disk ", lost)) {
					t.Fatalf("while the old machine may run, the recovery ends with: %v", err)
				}
				s.expectNoWriteToSmall(other)
				q.LostDisks = nodeIDs{lost}
			}
			s.recover(q)
			s.expectKey(lost, "small", "kept")
			s.put(lost, "small", "later")
			s.awaitWhole(other)
		})
	}
}

func TestDirectoryOfAFragileKeyspaceIsSetAsideIfItReturnsLate(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		lost, other := s.withFragileKeyspace(1)
		s.unmount(lost)
		s.awaitOnlySmallWaits(lost)

		// The directory is the keyspace's only voter, so it needs no peer to commit. One refusal
		// is too few to stop the node.
		s.Kill(other)
		s.mount(lost)
		s.expectNoWriteToSmall(lost)

		s.Restart(other)
		dir := s.Node(lost).Dir
		s.until("a folder that is set aside", func(context.Context) error {
			s.reopenSuperseded()
			folders, err := aside.List(dir)
			if err == nil && len(folders) == 0 {
				err = errors.New("there is none")
			}
			return err
		})
		s.awaitOnlySmallWaits(lost)
	})
}

// The directory was replaced in the ordinary way, so the peers only know the node by another one.
func TestImageOfAnOnlyVoterServesNothing(t *testing.T) {
	for down := range 3 {
		t.Run(fmt.Sprint(down, " peers are down"), func(t *testing.T) { testImageOfAnOnlyVoter(t, down) })
	}
}

func testImageOfAnOnlyVoter(t *testing.T, down int) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		voter, other := s.withFragileKeyspace(1)
		s.takeImage(voter)
		testenv.Must(t, inside.Admin(s.Node(other).Host).SetKeyspace(s.ctx, "small", "replication", "3"))
		s.until("three voters", func(context.Context) error {
			if g, _ := s.Node(other).Host.View().FindGroup(s.groupOf("small")); len(g.Members.Voters) < 3 {
				return fmt.Errorf("%+v", g)
			}
			return nil
		})
		s.swapDirectories([]flotilla.NodeID{voter}, os.RemoveAll)
		s.awaitWhole(other)

		for _, id := range (nodeIDs{other, other%3 + 1})[:down] {
			s.Kill(id)
		}
		s.mount(voter)
		s.expectNoWriteToSmall(voter)
	})
}

func TestOlderCopyIsHeldUpOnlyForReplaceAfter(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		lost, other := s.withFragileKeyspace(2)
		s.takeImage(lost)
		s.put(other, "small", "later")
		time.Sleep(3 * time.Second) // the peers store how far the node has got
		s.mount(lost)
		s.awaitWaiting(other, 1)
		s.awaitOnlySmallWaits(lost)

		s.recover(disaster.Request{})
		s.expectKey(lost, "small", "later")
	})
}
