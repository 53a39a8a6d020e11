package repair

import (
	"context"
	"errors"
	"testing"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

var errNoCopy = errors.New("no copy")

// twoVoters is a keyspace on nodes 1 and 2, neither of which can write a copy.
type twoVoters struct {
	Replicas
	Catalog
	Peers
	SnapshotReader
	// plain makes the group an embedder's, whose machine on this node has no StateSize.
	plain bool
}

func (w *twoVoters) GroupStatus(wire.GroupID) (s multiraft.GroupStatus, here bool) {
	s.Members.Voters = []wire.NodeID{1, 2}
	return s, true
}

func (w *twoVoters) IsReferable(wire.GroupID) bool { return !w.plain }

func (w *twoVoters) Newest(wire.GroupID) (wire.Snapshot, int64, bool) {
	return wire.Snapshot{Index: 10}, 1, true
}

func (w *twoVoters) Call(context.Context, wire.NodeID, string, []byte) ([]byte, error) {
	return nil, errNoCopy
}

// While a program that adds StateSize is rolled out, the leader's machine says nothing about that
// of the last voter.
func TestLeaderAsksTheLastVoterWhateverItsOwnMachine(t *testing.T) {
	for _, plain := range []bool{false, true} {
		w := &twoVoters{plain: plain}
		r := &Repairer{cfg: Config{Replicas: w, Catalog: w, Peers: w}}
		err := r.PrepareLastVoter(t.Context(), 3, wire.ChangeSet{
			Changes: []wire.Change{{Kind: wire.ChangeRemove, Node: 1}},
		})
		if !errors.Is(err, errNoCopy) {
			t.Errorf("without StateSize: %t: got %v", plain, err)
		}
	}
}

func TestLastVoterDecidesWhetherToCheck(t *testing.T) {
	for name, tc := range map[string]struct {
		plain    bool
		firstLog wire.Index
		checks   bool
	}{
		"with StateSize":                {plain: false, firstLog: 11, checks: true},
		"without StateSize":             {plain: true, firstLog: 11, checks: false},
		"with StateSize until recently": {plain: true, firstLog: 12, checks: true},
	} {
		w := &twoVoters{plain: tc.plain}
		r := &Repairer{cfg: Config{
			Replicas:       w,
			Catalog:        w,
			SnapshotReader: w,
			LogBounds:      func(wire.GroupID) (wire.Index, wire.Index) { return tc.firstLog, 20 },
		}}
		r.copies.close() // so that a check is refused
		if _, err := r.serveCopy(t.Context(), 1, 3); (err != nil) != tc.checks {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
