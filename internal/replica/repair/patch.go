package repair

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/record"
	"flotilla/internal/replica/repairapi"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// chunkElections is for how many election timeouts a peer may take over one chunk. It may have
	// to flush first.
	chunkElections = 10
	// maxChunkRequests bounds the requests for chunks that a node answers at once, and so
	// their memory.
	maxChunkRequests = 4
	// repairStep is how many bytes are read between two calls of the pacer.
	repairStep = 256 << 10
)

// chunkRequest has a request of repairapi.FileRepairer about the files of Group.
type chunkRequest struct {
	Group   wire.GroupID
	Request []byte
}

// chunkService reads a chunk of a keyspace's files, whether or not the replica is in service.
var chunkService = peerrpc.NewService("flotilla.mend", peerrpc.Record[chunkRequest](new(record.Codec)), peerrpc.Bytes)

func (r *Repairer) serveChunk(ctx context.Context, _ wire.NodeID, q chunkRequest) ([]byte, error) {
	switch s, here := r.cfg.Replicas.GroupStatus(q.Group); {
	case !here || r.cfg.Files == nil:
		return nil, &wire.Error{Code: wire.CodeUnknownGroup, Group: q.Group}
	case r.cfg.Node.Differs(q.Group) || multiraft.Outvoted(s.Err):
		return nil, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  q.Group,
			Detail: "its replica was found to differ from another",
		}
	}

	select {
	case r.chunkRequests <- struct{}{}:
		defer func() { <-r.chunkRequests }()
	case <-ctx.Done():
		return nil, &wire.Error{Code: wire.CodeTimeout, Group: q.Group, Cause: context.Cause(ctx)}
	}
	return r.cfg.Files.Testify(q.Group, r.cfg.Catalog.Entry(q.Group).ReplicaSince(r.cfg.Self), q.Request)
}

// recoverState gets a state for the replica of group id that its log continues, by the cheapest
// method that works. If none does, attempt says how far it came.
func (r *reopener) recoverState(ctx context.Context, id wire.GroupID) (attempt failedFetch, _ error) {
	patching, patchErr := r.repairFile(ctx, id, repairapi.FileRepairer.Patch)
	if patchErr == nil {
		return attempt, nil
	}
	attempt, fetchErr := r.fetchState(ctx, id)
	if fetchErr == nil {
		return attempt, nil
	}
	stitching, stitchErr := r.repairFile(ctx, id, repairapi.FileRepairer.Stitch)
	if stitchErr == nil {
		return attempt, nil
	}
	attempt.backoff = max(attempt.backoff, min(backoffFactor*(patching+stitching), maxFetchBackoff))
	return attempt, errors.Join(fetchErr, stitchErr)
}

// repairFile tries one method of repairapi.FileRepairer.
func (r *reopener) repairFile(
	ctx context.Context,
	id wire.GroupID,
	method func(repairapi.FileRepairer, repairapi.Job) error,
) (took time.Duration, _ error) {
	if r.cfg.Files == nil || !r.cfg.Catalog.IsKeyspace(id) {
		return 0, repairapi.ErrNoUsableFile
	}
	entry := r.cfg.Catalog.Entry(id)
	began := time.Now()
	unpaced := 0
	first, _ := r.cfg.LogBounds(id)
	announce := sync.OnceFunc(func() { r.stateTransfers.beginRepair(id, r.cfg.ElectionTimeout) })
	defer r.stateTransfers.endRepair(id)

	job := repairapi.Job{
		Group: id,
		Least: max(first, 1) - 1,
		Since: entry.ReplicaSince(r.cfg.Self),
		Wait: func(bytes int) error {
			announce()
			unpaced += bytes
			if unpaced < repairStep {
				return context.Cause(ctx)
			}
			bytes, unpaced = unpaced, 0
			return cmp.Or(context.Cause(ctx), r.pacer.Wait(ctx, bytes))
		},
	}
	for _, peer := range entry.Members.Members() {
		if peer != r.cfg.Self {
			job.Peers = append(job.Peers, r.chunkFetcher(ctx, peer, id))
		}
	}
	err := method(r.cfg.Files, job)
	return time.Since(began), err
}

// chunkFetcher returns a function that sends requests to peer. After a failure it leaves the peer
// alone for a multiple of the time that it took, so that a silent one does not cost a timeout for
// each chunk.
func (r *Repairer) chunkFetcher(ctx context.Context, peer wire.NodeID, id wire.GroupID) func([]byte) ([]byte, error) {
	var failure error
	var again time.Time
	return func(request []byte) (response []byte, _ error) {
		began := time.Now()
		if failure != nil && began.Before(again) {
			return nil, failure
		}
		ctx, cancel := context.WithTimeout(ctx, chunkElections*r.cfg.ElectionTimeout)
		defer cancel()
		response, failure = chunkService.Call(ctx, r.cfg.Peers, peer, chunkRequest{id, request})
		again = time.Now().Add(backoffFactor * time.Since(began))
		return response, failure
	}
}
