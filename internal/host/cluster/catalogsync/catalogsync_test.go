package catalogsync

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/peerrpctest"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// engine has applied group 0 up to index 10.
type engine struct {
	Engine
	leader wire.NodeID
	disk   error
}

func (e engine) GroupStatus(wire.GroupID) (multiraft.GroupStatus, bool) {
	return multiraft.GroupStatus{Applied: 10, Leader: e.leader}, true
}
func (e engine) Totals() multiraft.Totals { return multiraft.Totals{} }
func (e engine) DiskErr() error           { return e.disk }

func newSyncer(e engine) *Syncer {
	peers := func() map[wire.NodeID]wire.Generation { return map[wire.NodeID]wire.Generation{2: 1} }
	return New(Config{Self: 1, ElectionTimeout: time.Second, Engine: e, Peers: peers}, peerrpc.New(1, nil))
}

func TestServicesKeepTheirBytes(t *testing.T) {
	peerrpctest.Golden(t, appliedService, "keyspace.swapped", 70000, "ce00011170", peerrpc.None{}, "")
	peerrpctest.Golden(
		t,
		reportService,
		"flotilla.catalog",
		report{Applied: 9, CanSend: true},
		"9409c3c2c2",
		report{Applied: 7, Wants: true},
		"9407c2c2c3",
	)
}

func TestOnlyANodeInSyncWithAPeerServesWithoutALeader(t *testing.T) {
	for name, c := range map[string]struct {
		peer                     report
		disk                     error
		age                      time.Duration
		strict, wants, tolerated bool
	}{
		"level":                {peer: report{Applied: 10, CanSend: true}, tolerated: true},
		"strict":               {peer: report{Applied: 10, CanSend: true}, strict: true},
		"alone again":          {peer: report{Applied: 10, CanSend: true}, age: time.Minute},
		"behind":               {peer: report{Applied: 11, CanSend: true}, wants: true},
		"behind and full":      {peer: report{Applied: 11, CanSend: true}, disk: wire.ErrNoSpace},
		"the peer cannot send": {peer: report{Applied: 11}, tolerated: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, ctx, mode := newSyncer(engine{disk: c.disk}), context.Background(), BestEffort
			if c.strict {
				mode = Strict
			}
			first, _ := r.handleReport(ctx, 2, c.peer)
			second, _ := r.handleReport(ctx, 3, c.peer)
			time.Sleep(c.age)
			err := r.TolerateNoLeader(ctx, mode, &wire.Error{Code: wire.CodeNoLeader})
			if (err == nil) != c.tolerated || first.Wants != c.wants || second.Wants {
				t.Errorf("%s: the replies are %+v and %+v, and a read gets %v", name, first, second, err)
			}
		})
	}
}

func TestAHealthyClusterMakesNoCalls(t *testing.T) {
	r := newSyncer(engine{leader: 2})
	for applied, want := range map[wire.Index]int{9: 1, 10: 0} {
		r.recordReply(2, report{Applied: applied})
		if len(r.peersToCall()) != want {
			t.Errorf("with a peer at %d, %v are called", applied, r.peersToCall())
		}
	}
}
