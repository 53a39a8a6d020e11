package load

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"flotilla/integration/etcd/check"
)

// This file has the watches of a round. In a round, simulated clients (actors) work on a new
// keyspace, and what they have seen is checked afterwards. The watches check that a watch gets
// exactly the events that it should. One long watch of all keys (keepLog) records every event of
// the keyspace in round.seen.Log. Meanwhile the clients run short watches (listAndWatch). At the
// end of the round, the events of the short watches are compared with that log.

const (
	// maxProgressRequests bounds the number of progress requests on a short watch, after which the
	// watch ends. While the test has paused the clients (Load.Quiet), Load.pace holds those
	// requests back. So a watch stays open while its group falls asleep.
	maxProgressRequests = 20
	// progressInterval is the mean time between progress requests. An answer states the revision
	// that the watch has reached, and so reveals a dropped event even if no later event follows it.
	progressInterval = 400 * time.Millisecond
	// logSilence is how long keepLog waits for an event before it goes on at another node.
	logSilence = time.Second
)

// listAndWatch lists a prefix and watches it from the revision after the list, as Kubernetes does.
// It records all that the watch receives.
//
// Some watches start at an earlier revision instead, so that they read from the history or meet a
// compaction. So does a watch whose list has failed, as it may at a node without a leader.
func (a *actor) listAndWatch(ctx context.Context) {
	r := a.round
	// Prepare an early start, at one of the last 100 revisions. If the list succeeds, start after
	// it instead, two times in three.
	w := check.Watch{
		Prefix: pick(a.random, roundPrefixes),
		Start:  max(1, r.loggedRevision.Load()-a.random.Int64N(100)),
	}
	if list, err := a.list(w.Prefix, currentRevision, noLimit); err == nil && a.random.IntN(3) > 0 {
		w.Start = list.Header.Revision + 1
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := r.watch(ctx, a.node, w)
	if err != nil {
		return
	}

	// One goroutine sends a random number of progress requests, and then ends the watch. This one
	// collects the answers.
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		defer cancel()
		a.requestProgress(ctx, stream)
	}()
	w.Messages = receiveUntilEnd(stream)

	cancel()
	<-asked
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen.Watches = append(r.seen.Watches, w)
}

// requestProgress sends a random number of progress requests on stream, with a pause before each
// and one after the last.
func (a *actor) requestProgress(ctx context.Context, stream pb.Watch_WatchClient) {
	progress := &pb.WatchRequest{
		RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
	}
	left := a.random.IntN(maxProgressRequests)
	for a.round.load.pace(ctx, jitter(a.random, progressInterval)) {
		if left == 0 || stream.Send(progress) != nil {
			return
		}
		left--
	}
}

// receiveUntilEnd returns the messages that stream delivers until it fails or is canceled.
func receiveUntilEnd(stream pb.Watch_WatchClient) (messages []*pb.WatchResponse) {
	for {
		m, err := stream.Recv()
		if err != nil {
			return messages
		}
		messages = append(messages, m)
		if m.Canceled {
			return messages
		}
	}
}

// watch starts the watch w at node n. It uses a bare gRPC stream, because etcd's client reconnects
// silently, and would hide where one stream ends and the next begins.
func (r *round) watch(ctx context.Context, n Node, w check.Watch) (pb.Watch_WatchClient, error) {
	conn, err := r.connTo(ctx, n)
	if err != nil {
		return nil, err
	}
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	create := &pb.WatchCreateRequest{
		Key:           []byte(w.Prefix),
		RangeEnd:      []byte(clientv3.GetPrefixRangeEnd(w.Prefix)),
		StartRevision: w.Start,
		PrevKv:        true,
	}
	return stream, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
}

// keepLog collects every event of the round. It resumes at the next node whenever a stream ends
// or stalls.
func (r *round) keepLog(ctx context.Context) {
	n := pick(r.load.random(r.name, "log"), r.nodes())
	for r.load.pace(ctx, nextNodeAfter) {
		r.logAt(ctx, n)
		n = nodeAfter(r.nodes(), n)
	}
}

// logAt watches all keys at n, and appends the events to the round's log until the stream ends
// or stalls.
func (r *round) logAt(ctx context.Context, n Node) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(logSilence, cancel)
	defer silence.Stop()
	stream, err := r.watch(ctx, n, check.Watch{Prefix: roundPrefix, Start: r.loggedRevision.Load() + 1})
	for err == nil {
		var m *pb.WatchResponse
		m, err = stream.Recv()
		if len(m.GetEvents()) > 0 {
			silence.Reset(logSilence)
			r.mu.Lock()
			r.seen.Log = append(r.seen.Log, m.Events...)
			r.mu.Unlock()
			r.loggedRevision.Store(m.Events[len(m.Events)-1].Kv.ModRevision)
		}
	}
}
