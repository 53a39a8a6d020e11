package repair

import (
	"context"
	"errors"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

var errNoCopy = errors.New("no copy")

// twoVoters is a keyspace on nodes 1 and 2, neither of which can write a copy.
type twoVoters struct {
	Replicas
	Catalog
	Peers
	view catalog.View
}

func (w *twoVoters) GroupStatus(wire.GroupID) (s multiraft.GroupStatus, here bool) {
	s.Members.Voters = []wire.NodeID{1, 2}
	return s, true
}

func (w *twoVoters) View() *catalog.View           { return &w.view }
func (w *twoVoters) IsReferable(wire.GroupID) bool { return true }

func (w *twoVoters) Call(context.Context, wire.NodeID, string, []byte) ([]byte, error) {
	return nil, errNoCopy
}

// A bootstrap node votes before it has registered its version. That must not be mistaken for
// version 0.2, which needs no check.
func TestLastVoterIsCheckedUnlessItIsKnownToBeOld(t *testing.T) {
	for last, want := range map[catalog.Node]error{
		{ID: 2}:                                errNoCopy,
		{ID: 2, Generation: 5}:                 nil,
		{ID: 2, Generation: 5, Upgraded: true}: errNoCopy,
	} {
		w := &twoVoters{view: catalog.View{Topology: catalog.Topology{Nodes: []catalog.Node{last}}}}
		r := &Repairer{cfg: Config{Replicas: w, Catalog: w, Peers: w}}
		err := r.PrepareLastVoter(t.Context(), 3, wire.ChangeSet{
			Changes: []wire.Change{{Kind: wire.ChangeRemove, Node: 1}},
		})
		if !errors.Is(err, want) {
			t.Errorf("%+v: got %v, want %v", last, err, want)
		}
	}
}
