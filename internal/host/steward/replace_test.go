package steward

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Node 1 asks node 3 to let it empty its disk, before group 0 has heard of another damaged replica.
func TestDiskIsKeptWhileAnotherReplicaIsDamaged(t *testing.T) {
	view := &catalog.View{Groups: []catalog.Group{catalog.Group{ID: 1, Voters: []wire.NodeID{1, 2, 3}}.Founded()}}
	for name, c := range map[string]struct {
		here Replica
		kept bool
	}{
		"all is well":           {Replica{Leads: true, Refusing: []wire.NodeID{1}}, false},
		"damaged here":          {Replica{Out: true, Damaged: true}, true},
		"without a state here":  {Replica{Out: true, Stateless: true}, true},
		"refusing its leader":   {Replica{Leads: true, Refusing: []wire.NodeID{2}}, true},
		"refusing its vote":     {Replica{Leaderless: true, Refusing: []wire.NodeID{2}}, true},
		"refused long ago":      {Replica{Refusing: []wire.NodeID{2}}, false},
		"stopped by a bad call": {Replica{Out: true, Leaderless: true, Refusing: []wire.NodeID{2}}, false},
	} {
		err := canReplace(view, 1, 3, func(wire.NodeID) bool { return true }, func(wire.GroupID) (Replica, bool) {
			return c.here, true
		}, nil)
		if (err != nil) != c.kept {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// fakeVoters is the engine of a node without replicas, whose peers answer as answer says.
type fakeVoters struct {
	Engine
	answer func(context.Context, wire.NodeID, wire.GroupID) error
}

func (fakeVoters) Replica(wire.GroupID) (Replica, bool) { return Replica{}, false }

func (f fakeVoters) ServesAt(ctx context.Context, at wire.NodeID, id wire.GroupID) error {
	return f.answer(ctx, at, id)
}

// Node 1 asks node 6, which has no replica, to let it empty its disk. The voters of the last of
// many groups answer as each row says. A silent node is silent in all groups.
func TestVotersAreAskedBeforeADiskIsReplaced(t *testing.T) {
	const out, silent = wire.CodeQuarantined, wire.CodeTimeout
	type codes = map[wire.NodeID]wire.Code
	asker := []wire.NodeID{1}
	for name, c := range map[string]struct {
		voters int
		says   codes
		lost   []wire.NodeID
		onDisk bool          // the asker's lost replica was reported as damaged, and is not deleted
		groups wire.GroupID  // 1,000 if zero
		trip   time.Duration // the time of one call, 100 ms if zero
		kept   bool
		names  wire.NodeID // the voter whose error the refusal quotes, if that is checked
	}{
		"all is well":            {voters: 3},
		"only the asker is out":  {voters: 3, says: codes{1: out}},
		"both others are out":    {voters: 3, says: codes{2: out, 3: out}, kept: true, names: 2},
		"one other is out":       {voters: 3, says: codes{2: out}, kept: true},
		"one has no replica":     {voters: 3, says: codes{2: wire.CodeUnknownGroup}, kept: true},
		"one is silent":          {voters: 3, says: codes{2: silent}, kept: true},
		"one is unreachable":     {voters: 3, says: codes{2: wire.CodeUnreachable}, kept: true},
		"nothing more to lose":   {voters: 3, says: codes{2: out}, lost: asker},
		"one of five is out":     {voters: 5, says: codes{2: out}},
		"one of five is silent":  {voters: 5, says: codes{2: silent}},
		"one is out, one silent": {voters: 5, says: codes{2: silent, 3: out}, kept: true},

		"the last two are out":  {voters: 5, says: codes{4: out, 5: out}, kept: true, names: 4},
		"many groups, far away": {voters: 3, groups: 16384, trip: 400 * time.Millisecond},

		"damaged, like another":   {voters: 3, says: codes{2: out}, lost: asker, onDisk: true, kept: true, names: 2},
		"damaged, but not needed": {voters: 3, lost: asker, onDisk: true},
		"two of five are damaged": {voters: 5, says: codes{1: out, 2: out}, lost: []wire.NodeID{1, 2}, onDisk: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				last := cmp.Or(c.groups, 1000) - 1
				m := &fakeMeta{}
				peers := map[wire.NodeID]wire.Generation{}
				for id := wire.NodeID(1); id <= 6; id++ {
					peers[id] = 5
					n := catalog.Node{ID: id, Addr: "n:" + id.String(), Generation: 5, State: catalog.NodeActive}
					m.view.Topology.Nodes = append(m.view.Topology.Nodes, n)
				}
				voters := []wire.NodeID{1, 2, 3, 4, 5}[:c.voters]
				for id := wire.GroupID(0); id <= last; id++ {
					m.view.Groups = append(m.view.Groups, catalog.Group{ID: id, Voters: voters}.Founded())
				}
				m.view.Groups[last].Lost = c.lost
				if c.onDisk {
					m.view.Groups[last].Left = []catalog.Since{{Node: 1, Index: 1}}
				}

				began := time.Now()
				answer := func(ctx context.Context, at wire.NodeID, id wire.GroupID) error {
					time.Sleep(cmp.Or(c.trip, 100*time.Millisecond))
					switch code := c.says[at]; {
					case code == silent:
						<-ctx.Done()
					case code != 0 && id == last:
						return &wire.Error{Code: code}
					}
					return ctx.Err()
				}
				s := New(Config{
					Self:          6,
					Meta:          m,
					Engine:        fakeVoters{answer: answer},
					Peers:         func() map[wire.NodeID]wire.Generation { return peers },
					Administrable: func() error { return nil },
				})

				q := replaceRequest{Node: 1, Generation: 9, Addr: "n:1", Version: catalog.MarkVersion("v1")}
				_, err := s.HandleJoin(t.Context(), 1, q.append(nil))
				n, _ := m.View().Topology.Find(1)
				kept := n.Generation == 5
				if kept != c.kept || kept != (wire.CodeOf(err) == wire.CodeOverloaded) {
					t.Errorf("the disk is kept: %v, with the error %v", kept, err)
				}
				quote := fmt.Sprintf("node %d, group %d: %v", c.names, last, &wire.Error{Code: out})
				if c.names != 0 && !strings.Contains(fmt.Sprint(err), quote) {
					t.Errorf("the refusal lacks %q: %v", quote, err)
				}
				if time.Since(began) >= taskTimeout {
					t.Error("the answer has come after the node gave up")
				}
			})
		})
	}
}
