//go:build integration

package stages

import (
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/stage"
	"flotilla/internal/testutil/admintest"
)

// The subject's only voter is down, and group 0 has its quorum.
func TestResumptionWithoutAQuorumChangesNothing(t *testing.T) {
	for _, at := range []stage.Stage{stage.Replaced, stage.Kept, stage.Deleting} {
		t.Run(at.String(), func(t *testing.T) {
			play(t, setting{stage: at, nodes: 3, isFenced: true, hasOneVoter: true}, func(s *scene) {
				voter := s.Leader(s.name)
				s.crash(voter)
				time.Sleep(shipping)
				groups := len(s.view().Groups)
				err := s.admin.SetKeyspaceSuspended(s.bounded(), s.name, false)
				if err == nil || len(s.view().Groups) != groups {
					s.t.Fatalf("the resumption ends with %v, and has made %d groups", err, len(s.view().Groups)-groups)
				}
				s.expectResumableAfter(voter)
			})
		})
	}
}

// The leader dies while the copy is imported, or while it waits for its other replicas.
func TestResumptionWhoseLeaderDiesChangesNothing(t *testing.T) {
	for _, c := range []struct{ subject, copy stage.Stage }{
		{stage.Replaced, stage.Building},
		{stage.Kept, stage.Importing},
		{stage.Kept, stage.Building},
		{stage.Deleting, stage.Building},
	} {
		t.Run(c.subject.String()+"/"+c.copy.String(), func(t *testing.T) {
			play(t, setting{stage: c.subject, nodes: 3, isFenced: true}, func(s *scene) {
				leader := s.Leader(s.name)
				host := s.Node(leader).Host
				next := host.View().Groups[len(host.View().Groups)-1].ID + 1
				// A client would repeat the command at another node.
				result := make(chan error, 1)
				ctx := s.bounded()
				go func() { result <- admintest.Of(host).Lifecycle.SetSuspended(ctx, s.name, false) }()
				s.awaitInstant("the copy is under way", func() bool { return host.View().StageOf(next) == c.copy })
				s.crash(leader)
				if <-result == nil {
					s.t.Fatal("the resumption succeeds")
				}
				s.expectResumableAfter(leader)
			})
		})
	}
}

// expectResumableAfter restarts a node. The subject must be as it was, and can then be resumed.
func (s *scene) expectResumableAfter(restarted flotilla.NodeID) {
	s.t.Helper()
	s.Restart(restarted)
	time.Sleep(2 * time.Minute) // Whatever the resumption has left behind has had its turn.
	s.reconnect()
	s.expectUnchanged()
	s.must(s.admin.SetKeyspaceSuspended(s.bounded(), s.name, false))
	s.expectRevived()
}
