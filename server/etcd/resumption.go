package etcd

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/watch"
)

// A healthy node ends watch streams when their connection moves (move.go), and when it stops. The
// client then resumes its watches elsewhere, from the last revision that it has heard of. This file
// makes sure that it has heard of one from which it can (watch.Stream.PrepareResumption).
//
// The stream ends right after that. If it lasted for as long as its connection does, a further
// compaction could outdate what the client was told.
const (
	// resumptionTimeout bounds the preparation. It is below idleTime and closeGrace, after which
	// the stream is cut.
	resumptionTimeout = 500 * time.Millisecond
	// resumptionPoll is the pause while a watch that needs a notification has yet to catch up.
	resumptionPoll = 10 * time.Millisecond
)

// errMoved ends a watch stream whose connection moves. Its code makes clients resume their watches.
var errMoved = status.Error(codes.Unavailable, "flotilla: the certificate expires soon: watch on a new connection")

// endForResumption sends what the client needs to resume its watches, and returns cause, with which
// the stream is to end. position gives the keyspace's position.
func (w *watchCall) endForResumption(cause error, position func(context.Context) watch.Position) error {
	ctx, cancel := context.WithTimeout(w.ctx, resumptionTimeout)
	defer cancel()
	w.feed.RuleOutRepeats(ctx, w.stream)
	now := position(ctx)
	for {
		isReady := false
		w.change(func() { isReady = w.stream.PrepareResumption(now) })
		if err := w.flush(); err != nil {
			return err
		}
		if isReady || syncutil.Sleep(ctx, resumptionPoll) != nil {
			return cause
		}
	}
}

// localPosition asks no other node, so that a node without a quorum stops without delay.
func (w *watchCall) localPosition(context.Context) watch.Position { return w.feed.LocalPosition() }

// awaitWatchEnd gives a watch stream of a closing server the time for endForResumption. done gets
// the result of its handler. A stream whose client does not read would never get that far.
func (c *call) awaitWatchEnd(done <-chan error) {
	select {
	case <-done:
	case <-c.ctx.Done():
	case <-time.After(resumptionTimeout + resumptionTimeout/2):
	}
}
