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
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/sparse"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

type nodeIDs = []flotilla.NodeID

// swapDirectories kills the nodes together, and restarts them once change has had their
// directories.
func (s *site) swapDirectories(nodes nodeIDs, change func(dir string) error) {
	s.t.Helper()
	for _, id := range nodes {
		dir := s.Node(id).Dir
		s.Kill(id)
		testenv.Must(s.t, change(dir))
	}
	for _, id := range nodes {
		s.Restart(id)
	}
}

// unmount restarts the nodes on empty directories.
func (s *site) unmount(nodes ...flotilla.NodeID) {
	s.t.Helper()
	s.swapDirectories(nodes, func(dir string) error { return os.Rename(dir, dir+".volume") })
}

// mount restarts the nodes on the directories that unmount or takeImage has kept.
func (s *site) mount(nodes ...flotilla.NodeID) {
	s.t.Helper()
	s.swapDirectories(nodes, func(dir string) error {
		return errors.Join(os.RemoveAll(dir), os.Rename(dir+".volume", dir))
	})
}

func (s *site) takeImage(id flotilla.NodeID) {
	synctest.Wait()
	testenv.Must(s.t, os.CopyFS(s.Node(id).Dir+".volume", sparse.DirFS(s.Node(id).Dir)))
}

// reopenSuperseded does what `flotilla serve` does for a node that has to start over.
func (s *site) reopenSuperseded() {
	for _, id := range s.Running() {
		if errors.Is(s.Node(id).Host.Err(), flotilla.ErrSuperseded) {
			s.Kill(id)
			s.Restart(id)
		}
	}
}

func (s *site) surveyAt(ctx context.Context, id flotilla.NodeID) (client.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return client.StatusOf(ctx, s.NativeConfig(id, pki.AllRights()))
}

// awaitWhole waits until a node sees all nodes, and every group with all its voters.
func (s *site) awaitWhole(at flotilla.NodeID) {
	s.t.Helper()
	s.until("a whole cluster", func(ctx context.Context) error {
		s.reopenSuperseded()
		st, err := s.surveyAt(ctx, at)
		isUnwell := func(g protocol.GroupStatus) bool { return g.State != protocol.GroupOK }
		if err == nil && (st.Summary.NodesUp < len(s.Running()) || slices.ContainsFunc(st.Groups, isUnwell)) {
			err = fmt.Errorf("%+v", st.Findings)
		}
		return err
	})
}

// awaitWaiting returns the nodes that wait, once they are as many as wanted, and the status names
// only the command for them.
func (s *site) awaitWaiting(at flotilla.NodeID, count int) (waiting nodeIDs) {
	s.t.Helper()
	time.Sleep(12 * time.Second)
	st, err := s.surveyAt(s.ctx, at)
	testenv.Must(s.t, err)
	for _, f := range st.Findings {
		if f.Code == findings.DiskAwaited.Code {
			waiting = append(waiting, f.Facts.Subject)
		}
	}
	slices.Sort(waiting)
	command := "`flotilla cluster recover --lost-disk " + ops.NodeList(waiting) + "`"
	isWrong := func(f protocol.Finding) bool {
		mustName := f.Code == findings.DiskAwaited.Code || strings.Contains(f.Next, "cluster recover")
		return f.Code == findings.Rebuilding.Code || mustName && !strings.HasSuffix(f.Next, command)
	}
	if len(waiting) != count || slices.ContainsFunc(st.Findings, isWrong) {
		s.t.Fatalf("%d nodes should wait, and the findings are %+v", count, st.Findings)
	}
	return waiting
}

// giveUp recovers without the disks of the nodes, which are reopened if they ask for that.
func (s *site) giveUp(nodes nodeIDs) (result disaster.Result) {
	s.t.Helper()
	admin, done := s.Client(), make(chan error, 1)
	go func() {
		var err error
		result, err = disaster.Recover(s.ctx, admin, disaster.Request{LostDisks: nodes})
		done <- err
	}()
	for len(done) == 0 {
		time.Sleep(100 * time.Millisecond)
		s.reopenSuperseded()
	}
	testenv.Must(s.t, <-done)
	return result
}

// withKey returns the voters of the default keyspace, which all have the key "kept".
func (s *site) withKey() nodeIDs {
	s.t.Helper()
	s.put(1, "default", "kept")
	s.awaitWhole(1)
	time.Sleep(3 * time.Second) // the peers store each other's starts
	view := s.Node(1).Host.View()
	id, _ := view.Keyspace("default")
	g, _ := view.FindGroup(id)
	return g.Members.Voters
}

func TestLostDisksAreGivenUpAndTheirNodesStay(t *testing.T) {
	// Of five nodes one is admitted at once. Of three neither is, because group 0 has no quorum.
	for nodes, waits := range map[int]int{5: 1, 3: 2} {
		onSite(t, nodes, 0, func(t *testing.T, s *site) {
			voters := s.withKey()
			lost, left := voters[:2], voters[2]
			s.unmount(lost...)
			waiting := s.awaitWaiting(left, waits)

			plan := s.recover(disaster.Request{LostDisks: lost, DryRun: true})
			if !slices.Equal(plan.LostDisks, waiting) || plan.KeptQuorum != (nodes == 5) || len(plan.Groups) == 0 {
				t.Errorf("the plan for %v is %+v", waiting, plan)
			}
			if s.Node(waiting[0]).Host.Serving() {
				t.Error("the dry run has admitted a node")
			}

			s.giveUp(waiting)
			s.awaitWhole(left)
			for _, id := range lost {
				s.expectKey(id, "default", "kept")
			}
			if again := s.giveUp(waiting); len(again.LostDisks)+len(again.Groups) > 0 {
				t.Errorf("a repetition gives up nodes that run: %+v", again)
			}
		})
	}
}

func TestClusterGoesOnWhenTheVolumesReturn(t *testing.T) {
	for nodes, waits := range map[int]int{5: 1, 3: 2} {
		onSite(t, nodes, 0, func(t *testing.T, s *site) {
			voters := s.withKey()
			away, behind := voters[:2], voters[2]
			heal := s.Isolate(behind)
			s.put(away[0], "default", "last")
			s.unmount(away...)
			heal()
			s.awaitWaiting(behind, waits)

			s.mount(away...)
			s.awaitWhole(behind)
			for _, id := range voters {
				s.expectKey(id, "default", "last")
			}
		})
	}
}

// The two directories are a majority of what they remember, and have the longer log of group 0.
func TestDisksThatWereGivenUpFormNoSecondCluster(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		s.withKey()
		heal := s.Isolate(1)
		for i := range 30 {
			s.until("a change of group 0", func(ctx context.Context) error {
				return s.Node(2).Host.Admin().Set(ctx, "replace-after", fmt.Sprint(i+1, "h"))
			})
		}
		s.unmount(2, 3)
		heal()
		s.giveUp(s.awaitWaiting(1, 2))
		s.awaitWhole(1)
		s.put(1, "default", "new")
		s.Kill(1)
		s.Restart(1)

		s.mount(2, 3)
		ctx, cancel := context.WithTimeout(s.ctx, 10*time.Second)
		defer cancel()
		if _, err := pb.NewKVClient(s.Dial(2, "default")).Put(ctx, &pb.PutRequest{Key: []byte("split")}); err == nil {
			t.Error("a directory that was given up has acknowledged a write")
		}
		s.giveUp(s.awaitWaiting(1, 2))
		s.awaitWhole(1)
		s.expectKey(2, "default", "new")
	})
}

func TestReplacedDirectoriesThatAcceptEachOtherWithdraw(t *testing.T) {
	onSite(t, 5, 0, func(t *testing.T, s *site) {
		voters := s.withKey()
		outside := slices.DeleteFunc(s.Running(), func(id flotilla.NodeID) bool { return slices.Contains(voters, id) })
		for _, id := range outside {
			s.takeImage(id)
		}
		for _, id := range outside {
			s.swapDirectories(nodeIDs{id}, os.RemoveAll)
			s.awaitWhole(voters[0])
		}
		s.mount(outside...)
		s.until("the nodes' withdrawal", func(context.Context) error {
			if s.Node(outside[0]).Host.Reverted() == nil {
				return errors.New("the node takes itself for a member")
			}
			return nil
		})
	})
}

func TestRevertedMajorityIsToldTheWayOut(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		s.withKey()
		s.takeImage(2)
		s.takeImage(3)
		s.put(1, "default", "later")
		s.expectKey(1, "default", "later")
		time.Sleep(3 * time.Second)
		s.mount(2, 3)
		waiting := s.awaitWaiting(1, 2)

		reports, err := client.Reports(s.ctx, s.NativeConfig(2, pki.AllRights()))
		testenv.Must(t, err)
		testenv.Must(t, reports[0].Err)
		st := survey.Merge(new(catalog.View), reports[0].Status, nil, nil)
		if slices.ContainsFunc(st.Findings, func(f protocol.Finding) bool { return strings.Contains(f.Next, "--gone") }) {
			t.Errorf("a reverted node advises giving up the good one: %+v", st.Findings)
		}

		s.giveUp(waiting)
		s.awaitWhole(1)
		s.expectKey(3, "default", "later")
	})
}

func TestOnlyANodeThatWaitsLosesItsDisk(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		s.withKey()
		s.Kill(3)
		time.Sleep(5 * time.Second)
		_, err := disaster.Recover(s.ctx, s.Client(), disaster.Request{LostDisks: nodeIDs{3}})
		if err == nil || !strings.Contains(err.Error(), "is not asking to join") {
			t.Errorf("a node that is merely down: %v", err)
		}
		s.Restart(3)
		s.awaitWhole(1)
		testenv.Must(t, s.Node(3).Host.Reverted())
	})
}
