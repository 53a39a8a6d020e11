package machines

import (
	"context"
	"slices"

	"flotilla/internal/format/record"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// initialState has the path and size of the copy of what a machine held before its first command.
type initialState struct {
	path string
	size int64
}

// initialSizeService is the call by which a node asks a peer for the size of the state with which
// the peer's machine of a group began. serveInitialSize handles it.
var initialSizeService = peerrpc.NewService(
	"flotilla.initial", peerrpc.GroupID, peerrpc.Record[initialReply](new(record.Codec)),
)

type initialReply struct {
	Known bool
	Bytes uint64
}

func (r *Registry) serveInitialSize(_ context.Context, _ wire.NodeID, id wire.GroupID) (initialReply, error) {
	size, err := machinestate.OwnershipIn(r.dir.Config.Dir).Initial(id)
	return initialReply{Known: size != machinestate.UnknownSize, Bytes: uint64(max(size, 0))}, err
}

// Run runs until ctx ends, and looks for machines that began with state which
// the other replicas lack. It compares the size of each state in r.initialStates with those at the
// other voters, and forgets it once that comparison is done.
func (r *Registry) Run(ctx context.Context) {
	for ticks.Sleep(ctx, 2*r.dir.Config.ElectionTimeout) == nil {
		for id, state := range r.initialStates.Range {
			if r.compareInitial(ctx, id.(wire.GroupID), state.(initialState)) {
				r.initialStates.CompareAndDelete(id, state)
			}
		}
	}
}

// compareInitial logs an error if another voter began with less state. The replica stays in
// service, because the cause may be harmless: two versions of a program may write an empty state
// differently. done is false if a voter has not answered, so that the comparison must be repeated.
func (r *Registry) compareInitial(ctx context.Context, id wire.GroupID, own initialState) (done bool) {
	ctx, cancel := context.WithTimeout(ctx, r.dir.Config.ElectionTimeout)
	defer cancel()
	voters := slices.Clone(r.dir.Group(id).Members.Voters)
	peers := slices.DeleteFunc(voters, func(peer wire.NodeID) bool { return peer == r.dir.Identity.NodeID })
	done = true
	// Ask all at once, because their round trips together may exceed the timeout.
	for answer := range initialSizeService.Each(ctx, r.env.Calls, peers, id) {
		peer, reply := answer.Node, answer.Reply
		if answer.Err != nil {
			done = false
		} else if reply.Known && reply.Bytes < uint64(own.size) {
			r.env.AlertLog.Error("a state machine began with more state than another replica: that state is not replicated, and their answers may differ",
				"group", id, "bytes", own.size, "peer", peer, "peer_bytes", reply.Bytes, "copy", own.path,
				"next", "begin with empty machines, and pass existing state to Admin.FoundGroup")
			return true
		}
	}
	return done
}
