package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
)

// withTimeToAnswer returns a context that ends after three quarters of ctx's remaining time. The
// last quarter is left for answering the request.
func withTimeToAnswer(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Until(deadline)*3/4)
	}
	return context.WithCancel(ctx)
}

func (n *Node) tooSlow(b catalog.Backup) error {
	return fmt.Errorf("node %d cannot read %s in time", n.Host.NodeID(), b.To)
}

// ReadTimelines is ReadLocation for a location that must contain a backup of this cluster.
func (n *Node) ReadTimelines(
	ctx context.Context,
	b catalog.Backup,
	listTimeout time.Duration,
	read func(context.Context, *Target, map[wire.ClusterID]contents.FoundTimeline) error,
) error {
	checkAndRead := func(ctx context.Context, t *Target, timelines map[wire.ClusterID]contents.FoundTimeline) error {
		_, registered := timelines[t.TimelineID]
		if !registered && len(contents.EarlierTimelines(timelines, t.TimelineID)) == 0 {
			// Neither this timeline nor an earlier one is announced in the bucket. If nothing was
			// uploaded either, that is an error, since the location may be a mount point without
			// its volume.
			if has, err := contents.HasHistory(ctx, t.Bucket, t.TimelineID); !has {
				return cmp.Or(err, errors.New("it holds no backup of this cluster"))
			}
		}
		return read(ctx, t, timelines)
	}
	return n.ReadLocation(ctx, b, listTimeout, checkAndRead)
}

// ReadLocation opens the backup b, lists its timelines, and then calls read. The listing must
// answer within listTimeout.
//
// ReadLocation returns before ctx ends even if a directory hangs, which leaves its caller time to
// report that the backup cannot be read. So after an error, read may still be running.
func (n *Node) ReadLocation(
	ctx context.Context,
	b catalog.Backup,
	listTimeout time.Duration,
	read func(context.Context, *Target, map[wire.ClusterID]contents.FoundTimeline) error,
) error {
	ctx, cancel := withTimeToAnswer(ctx)
	defer cancel()
	done := make(chan error, 1)
	silence := time.NewTimer(listTimeout)
	defer silence.Stop()

	go func() {
		done <- n.Guard.Do(guard.NoGroup, PanicLabel, func() error {
			t, err := n.Open(b)
			if err != nil {
				return err
			}
			defer t.Close()

			timelines, err := contents.FindTimelines(ctx, t.Bucket)
			silence.Stop()
			if err != nil {
				return err
			}
			return read(ctx, t, timelines)
		})
	}()
	select {
	case err := <-done:
		if err != nil {
			return fmt.Errorf("node %d cannot read %s: %w", n.Host.NodeID(), b.To, err)
		}
		return nil
	case <-silence.C:
	case <-ctx.Done():
	}
	return n.tooSlow(b)
}
