package main

import (
	"context"
	"flag"
	"fmt"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var compactInterval = flag.Duration("compact", 5*time.Second, "beside, lag: time between compactions during a measurement; 0 for none")

// compacting lets -duration pass, and compacts as Kubernetes does: at each turn, up to the revision of the turn before.
// Its turns are five minutes apart. Ours are closer, so that a measurement pays for removing the history that it writes.
func (c *cluster) compacting(ctx context.Context) error {
	began := time.Now()
	var compacted, previous int64
	for at := time.Duration(0); *compactInterval > 0 && at < *duration; at += *compactInterval {
		if !testbed.Sleep(ctx, at-time.Since(began)) {
			break
		}
		if err := c.compactTurn(ctx, &compacted, &previous); err != nil {
			return fmt.Errorf("compact: %w", err)
		}
	}
	return sleepFor(*duration - time.Since(began))(ctx)
}

func (c *cluster) compactTurn(ctx context.Context, compacted, previous *int64) error {
	ctx, cancel := context.WithTimeout(ctx, rig.Timeout)
	defer cancel()
	now, err := c.root.Get(ctx, "compacted")
	if err != nil {
		return err
	}
	if *previous > *compacted && *previous < now.Header.Revision { // a load that only reads leaves nothing to remove
		_, err = c.root.Compact(ctx, *previous)
		*compacted = *previous
	}
	*previous = now.Header.Revision
	return err
}

// compactAll removes all history.
func (c *cluster) compactAll(ctx context.Context) error {
	last, err := c.root.Put(ctx, "compacted", "")
	if err == nil {
		_, err = c.root.Compact(ctx, last.Header.Revision, clientv3.WithCompactPhysical())
	}
	return err
}
