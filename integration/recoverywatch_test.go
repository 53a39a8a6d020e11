//go:build e2e

package integration

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// renewedLease is renewed at each turn of a watchingWitness, and must never end.
const renewedLease, renewedSeconds = 3, 60

// watchingWitness is a witness that also renews a lease and watches its keys. Its connection has an
// administrator's certificate, so these two need no login.
type watchingWitness struct {
	*witness
	// watch is nil until it is opened, and after it has failed.
	watch    pb.Watch_WatchClient
	endWatch context.CancelFunc
	// events has the key of each revision that the watch has brought, and watched is the last of
	// these revisions.
	events  map[int64]string
	watched int64
}

// takeTurn renews the lease, writes a key, and finds all its writes by a read and by the watch. It
// repeats no request that fails. The watch stays open until ctx ends.
func (w *watchingWitness) takeTurn(ctx context.Context) error {
	for _, step := range []func(context.Context) error{w.renew, w.writeOnce, w.readBack, w.followWatch} {
		if err := step(ctx); err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
	}
	return nil
}

func (w *watchingWitness) renew(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	stream, err := pb.NewLeaseClient(w.conn).LeaseKeepAlive(ctx)
	if err != nil {
		return fmt.Errorf("renew: %w", err)
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: renewedLease}) // Recv has the reason of a failure
	response, err := stream.Recv()
	if err != nil {
		return fmt.Errorf("renew: %w", err)
	}
	if response.TTL <= 0 {
		return fmt.Errorf("%w: the renewed lease has ended", errBrokenPromise)
	}
	return nil
}

func (w *watchingWitness) readBack(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, onlyOnce{}, true), requestTimeout)
	defer cancel()
	return w.verifyKeys(ctx)
}

// followWatch reads the watch up to the last write, and demands an event for each write.
func (w *watchingWitness) followWatch(ctx context.Context) error {
	for w.watched < w.last {
		if err := w.receive(ctx); err != nil {
			return fmt.Errorf("watch: %w", err)
		}
	}
	for key, revision := range w.revisions {
		if w.events[revision] != key {
			return fmt.Errorf("%w: the watch has not brought %s at revision %d", errBrokenPromise, key, revision)
		}
	}
	return nil
}

// receive takes one response from the watch. Each revision has one event, so a lost or repeated
// event shows at the next. Only the recovery of the keyspace may skip revisions, and it must
// announce that as a compaction.
func (w *watchingWitness) receive(ctx context.Context) error {
	if w.watch == nil {
		if err := w.openWatch(ctx); err != nil {
			return err
		}
	}
	timeout := time.AfterFunc(requestTimeout, w.endWatch)
	response, err := w.watch.Recv()
	timeout.Stop()
	if err != nil || response.Canceled {
		w.endWatch()
		w.watch = nil
	}
	if err != nil {
		return err
	}

	if response.Canceled {
		recovered := w.watched == w.lostAt && response.CompactRevision > w.watched
		if !recovered {
			return fmt.Errorf("%w: it has ended: %v", errBrokenPromise, response)
		}
		w.watched = response.CompactRevision
	}
	for _, event := range response.Events {
		w.watched++
		if event.Kv.ModRevision != w.watched {
			return fmt.Errorf("%w: revision %d in place of %d", errBrokenPromise, event.Kv.ModRevision, w.watched)
		}
		w.events[w.watched] = string(event.Kv.Key)
	}
	return nil
}

// openWatch continues after the last event, as etcd's clients do.
func (w *watchingWitness) openWatch(ctx context.Context) error {
	ctx, w.endWatch = context.WithCancel(ctx)
	stream, err := pb.NewWatchClient(w.conn).Watch(ctx)
	if err != nil {
		w.endWatch()
		return err
	}
	w.watch = stream
	w.watched = max(w.watched, 1) // the first write has revision 2
	create := &pb.WatchCreateRequest{Key: []byte("app/"), RangeEnd: []byte("app0"), StartRevision: w.watched + 1}
	// Recv has the reason of a failure.
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	return nil
}
