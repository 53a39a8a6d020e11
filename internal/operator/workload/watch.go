package workload

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/syncutil"
)

var errCancelled = errors.New("the server cancelled a watch")

// stream is the gRPC stream that carries the watches of one connection of a tenant, which is one
// keyspace under load. Each watch covers one resource, that is, one of the prefixes among which the
// tenant's keys are divided (Mix.Resources).
//
// The watches serve two purposes. They measure how long an event takes to arrive after its write.
// They also sum up their events, so that the tenant can check at the end that each watch has seen
// exactly its writes.
//
// If the stream breaks, that counts as one failure. It is then reopened, and each watch continues
// after its last event.
type stream struct {
	tenant *tenant
	conn   Conn
	// progress queues the progress requests that sendRequests has yet to send. Such a request asks
	// the server up to which revision the watches are up to date.
	progress chan struct{}

	mu        sync.Mutex
	watches   []watch // the id of a watch is its index plus one
	broken    error   // why the stream has broken, or nil while all watches run
	lastEvent time.Time
}

// watch is one watch of a stream. It covers the keys of one resource. seen holds the number, the
// latest revision and a checksum of the events that it has received.
type watch struct {
	resource int
	next     int64 // the revision at which the watch continues if it is created again
	seen     summary
}

// newStream returns the stream of the tenant's connection number conn. The watches are distributed
// round-robin: with three connections, connection 1 gets the watches 1, 4, 7 and so on. Each watch
// starts after the tenant's present revision.
func newStream(t *tenant, conn int) *stream {
	s := &stream{tenant: t, conn: t.Conns[conn], progress: make(chan struct{}, t.load.cfg.Clients)}
	for w := conn; w < t.mix.Watches; w += len(t.Conns) {
		s.watches = append(s.watches, watch{resource: w % t.mix.Resources, next: t.revision + 1})
	}
	return s
}

// start opens the stream in the background, and returns when all its watches are created. They run
// until the load generator is closed.
func (s *stream) start(ctx context.Context) error {
	l := s.tenant.load
	startResult := make(chan error, 1)
	var once sync.Once
	// The first success or failure decides the result of start.
	report := func(err error) {
		once.Do(func() { startResult <- err })
		s.setBroken(err)
	}
	// Reopen the stream after each failure, unless the server has cancelled a watch.
	l.watching.Go(func() {
		for {
			err := s.run(l.ctx, func() { report(nil) })
			report(err)
			if errors.Is(err, errCancelled) || syncutil.Sleep(l.ctx, failureBackoff) != nil {
				return
			}
		}
	})
	select {
	case err := <-startResult:
		return err
	case <-time.After(l.cfg.Timeout):
		return status.Error(codes.DeadlineExceeded, "the watches were not created within the timeout")
	case <-ctx.Done():
		return ctx.Err()
	}
}

// setBroken records that the stream has broken, or with nil that it works. It counts a failure only
// when a working stream breaks.
func (s *stream) setBroken(err error) {
	s.mu.Lock()
	wasWorking := s.broken == nil
	s.broken = err
	s.mu.Unlock()
	if wasWorking && err != nil {
		s.tenant.load.counters.Load().fail("watch: " + causeOf(err))
	}
}

// run opens the stream, creates its watches, and receives until it breaks. It calls allCreated once
// the server has confirmed every watch.
func (s *stream) run(ctx context.Context, allCreated func()) error {
	var sender sync.WaitGroup
	defer sender.Wait()
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(
		ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader,
	))
	defer cancel()

	client, err := pb.NewWatchClient(s.conn).Watch(ctx, anySize...)
	if err != nil {
		return err
	}

	creations := s.creations()
	sender.Go(func() { s.sendRequests(ctx, client, creations) })
	for created := 0; ; {
		r, err := client.Recv()
		switch {
		case err != nil:
			return err
		case r.CompactRevision != 0:
			return fmt.Errorf("%w: %w", errCancelled, rpctypes.ErrCompacted)
		case r.Canceled:
			return fmt.Errorf("%w: %s", errCancelled, r.CancelReason)
		}
		s.receive(r)
		if r.Created {
			created++
			if created == len(creations) {
				allCreated()
			}
		}
	}
}

// creations returns the requests that create the stream's watches.
func (s *stream) creations() (requests []*pb.WatchCreateRequest) {
	for i, w := range s.watches {
		from, to := s.tenant.keyRange(w.resource)
		requests = append(requests, &pb.WatchCreateRequest{
			WatchId:        int64(i + 1),
			Key:            from,
			RangeEnd:       to,
			StartRevision:  w.next,
			PrevKv:         true,
			ProgressNotify: true,
		})
	}
	return requests
}

// sendRequests sends the requests that create the watches, and then the requests for progress. It
// is the only goroutine that sends on the stream. It ignores errors, because Recv gets them too.
func (s *stream) sendRequests(ctx context.Context, client pb.Watch_WatchClient, creations []*pb.WatchCreateRequest) {
	for _, c := range creations {
		_ = client.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: c}})
	}
	for {
		select {
		case <-s.progress:
			_ = client.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}},
			})
		case <-ctx.Done():
			return
		}
	}
}

// requestProgress queues a progress request. It fails if the queue stays full until the timeout.
func (s *stream) requestProgress() error {
	select {
	case s.progress <- struct{}{}:
		return nil
	case <-time.After(s.tenant.load.cfg.Timeout):
		return errors.New("watch: the stream takes no requests")
	}
}

// receive records the events of a response, and how long each took from its write.
func (s *stream) receive(r *pb.WatchResponse) {
	if r.WatchId < 1 || r.WatchId > int64(len(s.watches)) {
		return // the answer to a progress request, which belongs to no single watch
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	w, l := &s.watches[r.WatchId-1], s.tenant.load
	for _, e := range r.Events {
		key := e.Kv.GetKey()
		value := e.Kv.GetValue()
		revision := e.Kv.GetModRevision()
		if revision <= w.seen.latest {
			// The events are out of order. wrongAnswer stores the error in the tenant, and the
			// final Check reports it.
			_ = s.tenant.wrongAnswer("a watch got revision %d of %s after revision %d", revision, key, w.seen.latest)
		}
		w.seen.add(versionOf(key, value, revision))
		w.next = revision + 1
		s.lastEvent = time.Now()
		if len(value) >= stampBytes {
			// The value begins with a timestamp of stampBytes bytes. It is the time of the write,
			// counted from l.created.
			writtenAt := time.Duration(binary.LittleEndian.Uint64(value))
			l.counters.Load().events.add(s.lastEvent.Sub(l.created) - writtenAt)
		}
	}
}
