package repair

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"flotilla/internal/admin/repairapi"
	"flotilla/internal/format/record"
	"flotilla/internal/util/throttle"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// A keyspace's file may be damaged in only a few places. The other replicas have the same data,
	// so the damaged replica asks them for just the pieces that it needs, which are called chunks.
	// A repairapi.FileRepairer knows the file's format, and has three methods for that:
	//   - Patch repairs the damaged places within the file.
	//   - Stitch rebuilds the file from the chunks that are intact here or at any peer.
	//   - Testify runs at the peer, and serves the chunks.
	//
	// This file carries their requests between the nodes, and limits the rate of reading.
	//
	// chunkElections is how many election timeouts a peer may take to serve one chunk. The peer may
	// have to flush its file first.
	chunkElections = 10
	// maxChunkRequests is the most requests for chunks that a node answers concurrently. That
	// limits their memory.
	maxChunkRequests = 4
	// repairStep is how many bytes are read between two calls of the pacer, which limits the rate
	// of reading.
	repairStep = 256 << 10
)

// chunkRequest asks for a chunk of the files of Group. Request comes from the caller's
// repairapi.FileRepairer, and this package does not look inside it.
type chunkRequest struct {
	Group   wire.GroupID
	Request []byte
}

// chunkService is the call between nodes that reads a chunk. It works whether or not the replica is
// in service.
var chunkService = peerrpc.NewService("flotilla.mend", peerrpc.Record[chunkRequest](new(record.Codec)), peerrpc.Bytes)

// serveChunk answers chunkService. The replicas of a group compare hashes of their states, and
// serveChunk refuses if that has put this replica in doubt. Differs says that its hash differs from
// another replica's. Outvoted says that it was taken out of service because a majority has
// another hash.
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
		// Hold one of the maxChunkRequests slots until the function returns.
		defer func() { <-r.chunkRequests }()
	case <-ctx.Done():
		return nil, &wire.Error{Code: wire.CodeTimeout, Group: q.Group, Cause: context.Cause(ctx)}
	}
	// ReplicaSince is the index at which this replica joined its group. It lets Testify ignore the
	// files that an earlier replica has left on this node.
	return r.cfg.Files.Testify(q.Group, r.cfg.Catalog.Entry(q.Group).ReplicaSince(r.cfg.Self), q.Request)
}

// recoverState gives the replica of group id a usable state, one that its log continues. The
// reopener calls it before it restarts a failed replica. It tries three methods, the
// cheapest first:
//  1. Patch the damaged file in place.
//  2. Fetch a peer's whole state.
//  3. Rebuild the file from the chunks that are intact anywhere.
//
// If none works, attempt says how far the fetch came, and how long to wait before the next try.
func (r *reopener) recoverState(ctx context.Context, id wire.GroupID) (attempt failedFetch, _ error) {
	patchTime, patchErr := r.repairFile(ctx, id, repairapi.FileRepairer.Patch)
	if patchErr == nil {
		return attempt, nil
	}
	attempt, fetchErr := r.fetchState(ctx, id)
	if fetchErr == nil {
		return attempt, nil
	}
	rebuildTime, rebuildErr := r.repairFile(ctx, id, repairapi.FileRepairer.Stitch)
	if rebuildErr == nil {
		return attempt, nil
	}
	// Back off in proportion to the time that the two repairs of the file have spent.
	attempt.backoff = max(attempt.backoff, min(backoffFactor*(patchTime+rebuildTime), maxFetchBackoff))
	return attempt, errors.Join(fetchErr, rebuildErr)
}

// repairFile runs one method of repairapi.FileRepairer, Patch or Stitch, on the file of group id.
// It supplies the peers to ask, and paces the reading.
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
	first, _ := r.cfg.LogBounds(id)
	reads := &repairPacer{
		pacer:    r.pacer,
		announce: sync.OnceFunc(func() { r.stateTransfers.beginRepair(id, r.cfg.ElectionTimeout) }),
	}
	defer r.stateTransfers.endRepair(id)

	job := repairapi.Job{
		Group: id,
		// Least is the lowest log index that the repaired state may have. The log must continue
		// from that state, so it is the index before the log's first entry.
		Least: max(first, 1) - 1,
		Since: entry.ReplicaSince(r.cfg.Self),
		Wait:  func(bytes int) error { return reads.wait(ctx, bytes) },
	}
	for _, peer := range entry.Members.Members() {
		if peer != r.cfg.Self {
			job.Peers = append(job.Peers, r.chunkFetcher(ctx, peer, id))
		}
	}
	err := method(r.cfg.Files, job)
	return time.Since(began), err
}

// repairPacer limits the rate at which one repair reads. It adds up small reads, and calls the
// pacer once for every repairStep bytes.
type repairPacer struct {
	pacer *throttle.Pacer
	// announce makes the repair show in the node's status and readiness. So a repair shows only
	// once it really reads data.
	announce     func()
	unpacedBytes int
}

// wait is called with the size of each read.
func (p *repairPacer) wait(ctx context.Context, bytes int) error {
	p.announce()
	p.unpacedBytes += bytes
	if p.unpacedBytes < repairStep {
		return context.Cause(ctx)
	}
	due := p.unpacedBytes
	p.unpacedBytes = 0
	return cmp.Or(context.Cause(ctx), p.pacer.Wait(ctx, due))
}

// chunkFetcher returns a function that sends chunk requests to peer. After a failure, the function
// repeats the error without calling the peer, for backoffFactor times as long as the failed call
// took. Otherwise a silent peer would cost a timeout for each chunk.
func (r *Repairer) chunkFetcher(ctx context.Context, peer wire.NodeID, id wire.GroupID) func([]byte) ([]byte, error) {
	var failure error
	var retryAt time.Time
	return func(request []byte) (response []byte, _ error) {
		began := time.Now()
		if failure != nil && began.Before(retryAt) {
			return nil, failure
		}
		ctx, cancel := context.WithTimeout(ctx, chunkElections*r.cfg.ElectionTimeout)
		defer cancel()
		response, failure = chunkService.Call(ctx, r.cfg.Peers, peer, chunkRequest{id, request})
		retryAt = time.Now().Add(backoffFactor * time.Since(began))
		return response, failure
	}
}
