//go:build integration

package disaster_test

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

// clientAt returns a client whose endpoints are the given nodes.
func (s *site) clientAt(nodes ...flotilla.NodeID) *client.Client {
	s.t.Helper()
	cfg := s.NativeConfig(nodes[0], pki.AllRights())
	for _, id := range nodes[1:] {
		cfg.Endpoints = append(cfg.Endpoints, s.Node(id).Host.Addr())
	}
	c, err := client.Dial(s.ctx, cfg)
	testenv.Must(s.t, err)
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}

// expectRefusal fails the test unless err refuses because exactly these nodes have answered.
func (s *site) expectRefusal(err error, answered ...flotilla.NodeID) {
	s.t.Helper()
	refusal, refused := errors.AsType[*preflight.Refusal](err)
	if !refused || !slices.Equal(refusal.Answered.Nodes(), answered) {
		s.t.Fatalf("nodes %v answer, and the result is: %v", answered, err)
	}
}

func TestARecoveryRefusesToGiveUpNodesThatAnswer(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		heal := s.Isolate(3)
		time.Sleep(10 * time.Second)
		s.put(1, "default", "acknowledged")
		for _, endpoints := range [][]flotilla.NodeID{{3}, {1}, {1, 2, 3}} {
			for _, dryRun := range []bool{true, false} {
				q := disaster.Request{Gone: []flotilla.NodeID{1, 2}, DryRun: dryRun}
				_, err := disaster.Recover(s.ctx, s.clientAt(endpoints...), q)
				s.expectRefusal(err, 1, 2)
			}
		}
		heal()
		s.expectKey(3, "default", "acknowledged")
	})
}

func TestARecoverySaysOnceThatANamedNodeRuns(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		_, err := disaster.Recover(s.ctx, s.Client(), disaster.Request{Gone: []flotilla.NodeID{3}, DryRun: true})
		s.expectRefusal(err, 3)
		if strings.Count(err.Error(), "--gone names") != 1 {
			t.Errorf("got %v", err)
		}
	})
}

func TestARecoveryAsksAgainAfterTheConfirmation(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		heal := s.Isolate(3)
		q := s.lose(1, 2)
		time.Sleep(10 * time.Second)
		q.Confirm = func(*disaster.Result) error {
			s.Restart(2)
			return nil
		}
		_, err := disaster.Recover(s.ctx, s.Client(), q)
		s.expectRefusal(err, 2)
		heal()
		s.put(3, "default", "both-are-members")
	})
}

// comingBack calls wake when the order to recover is about to be sent, which is after the last
// preflight check.
type comingBack struct {
	disaster.Cluster
	wake func()
}

func (c comingBack) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	if name == ops.Recover.Name {
		c.wake()
	}
	return c.Cluster.Command(ctx, name, request)
}

func TestARecoveryKeepsAwayFromTheNodesThatItGivesUp(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		admin := s.Client()
		s.Isolate(3)
		q := s.lose(1, 2)
		time.Sleep(10 * time.Second)
		wake := func() {
			s.Restart(1)
			s.Restart(2)
			s.put(1, "default", "lost")
			// The client now prefers the old majority, which has a leader.
			s.until("a status with a leader", func(ctx context.Context) error {
				if st, err := admin.Status(ctx); err != nil || !st.Led() {
					return errors.Join(err, errors.New("there is none"))
				}
				return nil
			})
		}
		interrupted := q
		interrupted.Intercept = func(c *client.Client) disaster.Cluster { return comingBack{c, wake} }
		_, err := disaster.Recover(s.ctx, admin, interrupted)
		testenv.Must(t, err)
		s.put(3, "default", "recovered")

		// The old nodes are shut out, so they do not stop a repetition, but it names them.
		again, err := disaster.Recover(s.ctx, s.clientAt(1, 2, 3), q)
		named := strings.Contains(strings.Join(again.Notes, "\n"), "stop nodes 1,2")
		if err != nil || !named || !slices.Equal(again.ShutOut, q.Gone) {
			t.Errorf("the repetition: %v, %+v", err, again)
		}
	})
}

func TestAWipedNodeDoesNotStopARecovery(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		s.Isolate(3)
		dir := s.Node(1).Dir
		q := s.lose(1, 2)
		testenv.Must(t, os.RemoveAll(dir))
		s.Restart(1)
		time.Sleep(10 * time.Second)

		admin := s.clientAt(3)
		if answered := admin.Preflight(s.ctx).Nodes(); !slices.Equal(answered, []flotilla.NodeID{1, 3}) {
			t.Fatalf("nodes %v answer", answered)
		}
		_, err := disaster.Recover(s.ctx, admin, q)
		testenv.Must(t, err)
	})
}

func TestRecoveryRefusesWhileRemovedVotersAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, ctx: testenv.Context(t, 30*time.Minute)}
		s.Cluster = etcdtest.Simulate(t, etcdtest.Options{Nodes: 5})
		admin := s.clientAt(1)
		_, err := admin.CreateGroup(s.ctx, "", []flotilla.NodeID{3, 4, 5})
		testenv.Must(t, err)
		time.Sleep(2 * time.Second)
		s.Partition(4, 5)
		s.lose(4, 5)
		time.Sleep(10 * time.Second)
		testenv.Must(t, admin.ForceRemoveNode(s.ctx, 4))
		testenv.Must(t, admin.ForceRemoveNode(s.ctx, 5))
		time.Sleep(time.Second)

		// Node 4 comes back while the operator is asked.
		_, err = disaster.Recover(s.ctx, admin, disaster.Request{Confirm: func(*disaster.Result) error {
			s.Restart(4)
			return nil
		}})
		s.expectRefusal(err, 4)
		_, err = disaster.Recover(s.ctx, admin, disaster.Request{Gone: []flotilla.NodeID{5}})
		s.expectRefusal(err, 4)

		s.Kill(4)
		_, err = disaster.Recover(s.ctx, admin, disaster.Request{})
		testenv.Must(t, err)
	})
}
