package client

import (
	"slices"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// reporting answers as success does, and gives a report that lists the nodes in knows[node].
func reporting(knows map[wire.NodeID][]wire.NodeID) script {
	return func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind != protocol.KindReport {
			return success(n, 1, q)
		}
		report := &protocol.Status{Node: n}
		for _, id := range knows[n] {
			report.Nodes = append(report.Nodes, protocol.NodeStatus{ID: id, Address: addressOf(id)})
		}
		return &protocol.Reply{Kind: protocol.ReplyStatus, Status: report}
	}
}

func TestAPreflightFindsAllNodesOfItsClusterInASecond(t *testing.T) {
	// The routes list nodes 1 to 5, of which 4 and 5 are dead. Only node 2 knows of node 6.
	answer := reporting(map[wire.NodeID][]wire.NodeID{2: {1, 6}})
	withFakeCluster(t, "", 0, answer, func(s *fakeCluster) {
		for id, cluster := range map[wire.NodeID]string{1: "ours", 2: "ours", 3: "theirs", 6: "ours"} {
			s.startAs(protocol.Welcome{Version: protocol.VersionMax, Node: id, ClusterID: cluster}, answer)
		}
		c, began := s.dial(1), time.Now()
		got := c.Preflight(s.Context()).Nodes()
		if took := time.Since(began); !slices.Equal(got, []wire.NodeID{1, 2, 6}) || took > preflightPatience {
			s.Errorf("nodes %v have answered in %v", got, took)
		}
	})
}

func TestAPreflightCountsANodeThatIsSlowOrGivesNoReport(t *testing.T) {
	withFakeCluster(t, "", 3, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind == protocol.KindReport && n == 2 {
			time.Sleep(2 * preflightPatience)
		} else if q.Kind == protocol.KindReport && n == 3 {
			return nil
		}
		return reporting(nil)(n, q)
	}, func(s *fakeCluster) {
		got := s.dial(1).Preflight(s.Context()).Members()
		if len(got) != 3 || got[1].Report == nil || got[2].Report != nil {
			s.Errorf("the answers are %+v", got)
		}
	})
}

func TestAPreflightCountsANodeThatRunsAndDoesNotGreet(t *testing.T) {
	withFakeCluster(t, "", 1, reporting(nil), func(s *fakeCluster) {
		s.start(2, protocol.VersionMax+1, nil)
		if got := s.dial(1).Preflight(s.Context()).Members().Nodes(); !slices.Equal(got, []wire.NodeID{1, 2}) {
			s.Errorf("nodes %v have answered", got)
		}
	})
}

func TestANodeThatHangsLeavesTimeToRemoveIt(t *testing.T) {
	withFakeCluster(t, "", 2, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		switch {
		case q.Kind == protocol.KindReport:
			return nil
		case q.Kind == protocol.KindAdmin:
			return &protocol.Reply{Kind: protocol.ReplyAdmin}
		}
		return success(n, 1, q)
	}, func(s *fakeCluster) {
		if err := s.dial(1).ForceRemoveNode(s.ctxWithTimeout(attemptTimeout), 2); err != nil {
			s.Error(err)
		}
	})
}

func TestNoRequestGoesToAShunnedNode(t *testing.T) {
	withFakeCluster(t, "", 3, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		switch {
		case q.Kind != protocol.KindAdmin && q.Kind != protocol.KindKeyspace:
			return success(n, 1, q)
		case n != 3:
			return refusal(wire.CodeUnsafe)
		case q.Kind == protocol.KindAdmin:
			return &protocol.Reply{Kind: protocol.ReplyAdmin}
		}
		return &protocol.Reply{Kind: protocol.ReplyKeyspace, Outcome: kvwire.OK}
	}, func(s *fakeCluster) {
		c := s.dial(1, 2, 3).Shunning([]wire.NodeID{1, 2})
		ctx := s.ctxWithTimeout(time.Minute)
		for range 3 {
			time.Sleep(avoidDuration)
			if err := c.DrainNode(ctx, 4); err != nil {
				s.Fatal(err)
			}
			time.Sleep(avoidDuration)
			if err := c.runLongOp(ctx, &longOp{keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceHash}}); err != nil {
				s.Fatal(err)
			}
		}
	})
}

func TestAChangeIsNotedUnlessItIsRefused(t *testing.T) {
	var replies chan *protocol.Reply
	done := func(kind protocol.Kind, value []byte) *protocol.Reply {
		return &protocol.Reply{Kind: kind, Outcome: kvwire.OK, Value: value}
	}
	switched := must(ops.Promote.EncodeReply(ops.Switchover{Switched: true}))
	notReady := must(ops.Promote.EncodeReply(ops.Switchover{Checks: []ops.Check{{Verdict: "failed"}}}))

	withFakeCluster(t, "", 1, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind == protocol.KindRoutes {
			return success(n, 1, q)
		}
		return <-replies
	}, func(s *fakeCluster) {
		replies = make(chan *protocol.Reply, 1) // a channel belongs to the bubble that makes it
		c := s.dial(1)
		for _, tc := range []struct {
			request string
			reply   *protocol.Reply
			changed bool
		}{
			{"drain", done(protocol.ReplyAdmin, nil), true},
			{"drain", refusal(wire.CodeUnsafe), false},
			{"delete", done(protocol.ReplyKeyspace, nil), true},
			{"delete", refusal(wire.CodeUnknownOutcome), true},
			{"delete", &protocol.Reply{Kind: protocol.ReplyKeyspace, Outcome: kvwire.NotFound}, false},
			{"copy", done(protocol.ReplyKeyspace, nil), true},
			{"promote", done(protocol.ReplyCommand, switched), true},
			{"promote", done(protocol.ReplyCommand, notReady), false},
			{"plan a switch", done(protocol.ReplyCommand, switched), false},
			{"read", done(protocol.ReplyAdmin, nil), false},
		} {
			replies <- tc.reply
			ctx, changes := ops.TrackChanges(s.ctxWithTimeout(time.Minute))
			var err error
			switch tc.request {
			case "drain":
				err = c.DrainNode(ctx, 2)
			case "delete":
				err = c.DeleteKeyspace(ctx, "a")
			case "copy":
				_, err = c.CopyKeyspace(ctx, "a", "b", 0)
			case "promote":
				_, err = ops.Promote.Call(ctx, c, ops.SwitchRequest{})
			case "plan a switch":
				_, err = ops.PlanSwitch.Call(ctx, c, ops.SwitchRequest{})
			case "read":
				_, err = c.Settings(ctx)
			}
			if changes.Made() != tc.changed {
				s.Errorf("%s has ended with %v, and counts as a change: %t", tc.request, err, changes.Made())
			}
		}
	})
}
