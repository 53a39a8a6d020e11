//go:build integration

package link_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

// nodeFirewall stands between single nodes and the source. It resets their connections, and drops
// their attempts to make new ones.
type nodeFirewall struct {
	mu      sync.Mutex
	blocked []flotilla.NodeID
	conns   map[flotilla.NodeID][]net.Conn
}

func (f *nodeFirewall) block(nodes ...flotilla.NodeID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.blocked = nodes
	for _, n := range nodes {
		for _, c := range f.conns[n] {
			_ = c.Close()
		}
	}
}

func (f *nodeFirewall) admits(from flotilla.NodeID, c net.Conn) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.conns[from] = append(f.conns[from], c)
	return !slices.Contains(f.blocked, from)
}

// behindFirewall runs a test with three nodes, once their keyspace follows with three voters and
// has its preferred leader.
func behindFirewall(t *testing.T, o link.Options, test func(*testCluster, *nodeFirewall)) {
	synctest.Test(t, func(t *testing.T) {
		f := &nodeFirewall{conns: map[flotilla.NodeID][]net.Conn{}}
		var c *etcdtest.Cluster
		c = etcdtest.Simulate(
			t,
			etcdtest.Options{
				Nodes: 3,
				DialSource: func(ctx context.Context, from flotilla.NodeID, addr string) (net.Conn, error) {
					conn, err := c.DialTCP(ctx, addr)
					if err != nil || f.admits(from, conn) {
						return conn, err
					}
					<-ctx.Done()
					return nil, errors.Join(ctx.Err(), conn.Close())
				},
			},
		)
		w := newTestClusterOf(t, c, 3)
		w.put("a", "1")
		w.follow(o)
		w.within(30*time.Second, "three voters and the preferred leader", func() bool {
			g, _ := w.running().Host.View().FindGroup(w.id())
			return len(g.Members.Voters) == 3 && g.Leader == w.Leader("copy")
		})
		w.awaitEqual()
		test(w, f)
	})
}

func (w *testCluster) term() flotilla.Term { return w.running().Host.Group(w.id()).Term() }

func (w *testCluster) wantNoElectionFor(d time.Duration) {
	w.t.Helper()
	before := w.term()
	time.Sleep(d)
	if w.term() != before {
		w.t.Fatalf("the term went from %d to %d", before, w.term())
	}
}

func (w *testCluster) awaitWarning(kind link.Kind, text string) {
	w.t.Helper()
	w.within(45*time.Second, fmt.Sprint(kind, " with ", text), func() bool {
		return slices.ContainsFunc(w.report().Warnings, func(p link.Problem) bool {
			return p.Kind == kind && strings.Contains(p.Detail, text)
		})
	})
}

func TestLeaderThatIsCutOffHandsOverOnce(t *testing.T) {
	behindFirewall(t, link.Options{Forward: true}, func(w *testCluster, f *nodeFirewall) {
		preferred := w.Leader("copy")
		f.block(preferred)
		w.within(13*time.Second, "another leader", func() bool { return w.Leader("copy") != preferred })
		w.ok(w.copy.Put(w.t.Context(), &pb.PutRequest{Key: []byte("forwarded")}))
		w.wantNoElectionFor(20 * time.Second)
		named := fmt.Sprintf("node %d cannot use the source", preferred)
		w.awaitWarning(link.VoterCutOff, named)
		w.wantCheck(w.wantSwitch(link.SwitchOptions{DryRun: true, Quiet: -1}), "voters", link.Warned, named)

		f.block(1, 2, 3)
		w.wantNoElectionFor(30 * time.Second)

		// Only a node that is being drained reaches the source, and the drain wins.
		f.block(preferred%3+1, (preferred+1)%3+1)
		w.within(40*time.Second, "the way back", func() bool { return w.Leader("copy") == preferred })
		w.ok(nil, w.running().Host.Admin().DrainNode(w.t.Context(), preferred))
		w.within(15*time.Second, "the drain", func() bool { return w.Leader("copy") != preferred })
		time.Sleep(5 * time.Second) // placement may choose once more
		w.wantNoElectionFor(20 * time.Second)
	})
}

func TestNodeThatIsCutOffPassesFollowOn(t *testing.T) {
	behindFirewall(t, link.Options{}, func(w *testCluster, f *nodeFirewall) {
		f.block(1) // it takes the commands
		w.ok(w.tryFollow("second", link.Options{Endpoints: w.endpoints()}))
		f.block(1, 2, 3)
		_, err := w.tryFollow("third", link.Options{Endpoints: w.endpoints()})
		w.wantErrorWith("unreachable", err)
	})
}

func TestSuccessorLiftsAndRaisesTheFence(t *testing.T) {
	behindFirewall(t, link.Options{}, func(w *testCluster, f *nodeFirewall) {
		leader := w.Leader("copy")
		began := time.Now()
		w.wantErrorWith("has left no fence", w.interrupt(w.t.Context(), crashpoint.SwitchFenced, func() {
			began = time.Now()
			f.block(leader)
		}))
		w.wantWriter("source")
		if time.Since(began) > 7*time.Second {
			w.t.Errorf("the source was fenced for %v", time.Since(began))
		}

		f.block(1, 2, 3)
		w.wantCheck(w.wantSwitch(link.SwitchOptions{SourceLost: true}), "voters", link.Passed, "every voter")
		f.block(w.Leader("copy"))
		w.within(30*time.Second, "the fence", func() bool { return w.report().Link.Fenced })
		w.wantWriter("copy")
	})
}

func TestSourceIsNotLostWhileItServesOneVoter(t *testing.T) {
	behindFirewall(t, link.Options{}, func(w *testCluster, f *nodeFirewall) {
		leader := w.Leader("copy")
		sees, down := leader%3+1, (leader+1)%3+1
		f.block(leader, down)
		w.wantCheck(
			w.wantSwitch(link.SwitchOptions{SourceLost: true, Quiet: -1}, "source"),
			"source",
			link.Failed,
			fmt.Sprint("answers node ", sees),
		)
		f.block(1, 2, 3)
		w.Kill(down)
		w.wantCheck(
			w.wantSwitch(link.SwitchOptions{SourceLost: true}),
			"voters",
			link.Warned,
			fmt.Sprint("no answer has come from node ", down),
		)
	})
}

func TestUnnamedMembersMayBeRunning(t *testing.T) {
	simulate(t, 3, func(t *testing.T, w *testCluster) {
		all, lost := w.endpoints(), link.SwitchOptions{SourceLost: true, DryRun: true}
		follow := func(urls ...string) (string, error) {
			admin := link.Admin{Keyspaces: w.running().Keyspaces, Manager: w.links()}
			made, err := admin.Follow(t.Context(), ops.FollowRequest{
				Keyspace: "copy",
				Source:   ops.Source{Endpoints: urls},
			})
			return strings.Join(made.Notes, "\n"), err
		}
		w.proxies[2].set(refuse)
		notes, err := follow(all[0], all[2])
		if err != nil ||
			!strings.Contains(notes, "only 1 of the source's 3 voting members") ||
			!strings.Contains(notes, "no member serves any voter at "+all[2]) {
			t.Fatalf("got %q, %v", notes, err)
		}

		w.awaitWarning(link.MembersMissed, all[2])
		_, err = follow(all[2])
		w.wantErrorWith("unreachable", err) // the link works, so this is a mistake

		// The count outlasts the memory of the voters.
		w.proxies[0].set(refuse)
		for id := range flotilla.NodeID(3) {
			w.Kill(id + 1)
			w.Restart(id + 1)
		}

		w.wantCheck(w.wantSwitch(lost, "source"), "source", link.Failed, "only 1 of the source's 3")
		w.wantCheck(
			w.wantSwitch(link.SwitchOptions{SourceLost: true, DryRun: true, Quiet: -1}),
			"source",
			link.Warned,
			"only 1 of the source's 3",
		)

		w.proxies[1].set(refuse)
		w.ok(follow(all[0], all[1]))
		lost.DryRun = false
		w.wantCheck(w.wantSwitch(lost), "source", link.Passed, "no member")

		// The source comes back at another address.
		w.proxies[2].routeTo(w, 3)
		w.proxies[2].set(pass)
		w.ok(follow(all[2]))
		w.within(10*time.Second, "the fence", func() bool { return w.report().Link.Fenced })
		_, err = follow(all[2])
		w.wantErrorWith("data of its own", err)
	})
}

func TestSuspendedFollowerIsReported(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		setAndCheck := func(keyspace string, suspended, want bool) {
			t.Helper()
			w.ok(nil, admintest.Of(w.running().Host).Lifecycle.SetSuspended(t.Context(), keyspace, suspended))
			status, err := w.Client().Survey(t.Context())
			w.ok(status, err)
			got := slices.ContainsFunc(status.Findings, func(f protocol.Finding) bool {
				return f.Code == findings.LinkSuspended.Code && f.Facts.Target == keyspace
			})
			if got != want {
				t.Errorf("%s is suspended: %v, and the findings are %+v", keyspace, suspended, status.Findings)
			}
		}
		setAndCheck("copy", true, true)
		setAndCheck("copy", false, false)
		setAndCheck("default", true, false) // It follows nothing.
	})
}

func TestSuspendedSourceIsRecognized(t *testing.T) {
	switchable(t, func(t *testing.T, w *testCluster) {
		suspend := func(on bool) {
			w.ok(nil, admintest.Of(w.running().Host).Lifecycle.SetSuspended(t.Context(), "default", on))
		}
		suspend(true)
		w.awaitProblem(link.Suspended)
		w.wantCheck(w.wantSwitch(despiteWriters, "source"), "source", link.Failed, "keyspace resume")
		w.wantCheck(w.wantSwitch(link.SwitchOptions{SourceLost: true}), "source", link.Warned, "is suspended")
		suspend(false)
		w.within(5*time.Second, "the fence", func() bool { return w.report().Link.Fenced })
		w.wantWriter("copy")
	})
}

// A follower begins as an empty group, and the command waits until all nodes have that or know of
// it. If one has just fallen silent, the first copy can replace the group before that wait is over.
func TestFirstCopyOvertakesTheCommand(t *testing.T) {
	for _, anew := range []bool{false, true} {
		t.Run(fmt.Sprint("anew=", anew), func(t *testing.T) {
			simulate(t, 3, func(t *testing.T, w *testCluster) {
				revision := w.put("before", "1")
				if anew {
					w.follow(link.Options{})
				}
				w.Isolate(3)
				options := link.Options{Endpoints: w.endpoints()[:2], Anew: anew}
				copied, err := w.links().Follow(t.Context(), "copy", options)
				w.ok(copied, err)
				if copied.Group != w.id() || copied.Revision != revision {
					t.Errorf("Follow = %+v, want group %d at revision %d", copied, w.id(), revision)
				}
				w.put("after", "1")
				w.awaitEqual()
			})
		})
	}
}

// A group that a copy has replaced is suspended, which must not be taken for the keyspace's
// suspension. A slow node can hold the command up until then.
func TestLateWaitForACopyReportsTheCopy(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		revision := w.put("before", "1")
		w.follow(link.Options{})
		replaced := w.id()
		w.follow(link.Options{Anew: true})

		copied, err := link.AwaitReplacement(w.links(), t.Context(), "copy", ops.Seen{}, 0, replaced, "")
		w.ok(copied, err)
		if copied.Group != w.id() || copied.Revision != revision || len(copied.Notes) > 0 {
			t.Errorf("awaitReplacement = %+v, want group %d at revision %d", copied, w.id(), revision)
		}
	})
}

// While a command waits for its first copy, an operator deletes the keyspace and follows again.
func TestFollowDoesNotReportAnotherTenantsCopy(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		host, deleted := w.running().Host, w.id()
		seen := ops.Seen{Name: "copy", Tenant: host.View().TenantOf(deleted)}
		w.ok(nil, host.Admin().DeleteKeyspace(t.Context(), "copy"))
		w.follow(link.Options{})

		_, err := link.AwaitReplacement(w.links(), t.Context(), "copy", seen, 0, deleted, "")
		w.wantErrorWith("was deleted", err)
	})
}
