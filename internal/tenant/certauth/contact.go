package certauth

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/syncutil"
)

const (
	// DefaultLimit is how long a node serves without an update of the catalog. It outlasts
	// elections, restarts and short partitions.
	DefaultLimit = 5 * time.Minute
	// probesPerLimit is how often a node confirms its catalog within the limit. So it serves for
	// most of the limit after a cut.
	probesPerLimit = 5
	// retryBackoff follows a confirmation that has failed. probeTimeout bounds one, so that a node
	// soon notices that it is back.
	retryBackoff = 500 * time.Millisecond
	probeTimeout = 10 * time.Second
)

// Contact bounds how long a node serves on a catalog that may lack a revocation or a suspension. A
// node that is cut off from all its peers learns of none, and neither does one whose disk hangs or
// is full. A nil Contact is never lost.
type Contact struct {
	// Limit is the bound. A negative one is none. Zero is DefaultLimit, or none in a cluster that
	// may still go back to version 0.2.
	Limit time.Duration
	// View returns the node's catalog. CatchUp returns nil once that has all changes that were
	// acknowledged before the call.
	View    func() *catalog.View
	CatchUp func(context.Context) error
	// Relax, if set, returns a context under which CatchUp accepts confirmation by any peer. It is
	// used only if Limit is zero.
	Relax func(context.Context) context.Context
	// Provisional, if set, reports whether the node has started without group 0 and not heard from
	// it since. With a positive Limit it must not serve then, or each restart would grant it the
	// limit again.
	Provisional func() bool
	// OnLoss, if set, is called in a goroutine of its own when the limit has passed.
	OnLoss func()

	overdue atomic.Bool
}

func (c *Contact) limit() time.Duration {
	if c.Limit == 0 {
		return DefaultLimit
	}
	return c.Limit
}

// Err returns why the node must not serve, or nil. It is cheap enough to call for each request.
func (c *Contact) Err() error {
	if c != nil && c.Limit > 0 && c.Provisional != nil && c.Provisional() {
		return errors.New("this node has had no contact with the cluster since its start, so it cannot authorize clients: use another node")
	}
	if c == nil || !c.overdue.Load() || c.Limit == 0 && !c.View().AfterVersion02() {
		return nil
	}
	return fmt.Errorf("this node has had no contact with the cluster for %v, so it cannot authorize clients: use another node",
		c.limit())
}

// Run confirms the catalog again and again until ctx ends. The limit first counts from this call.
func (c *Contact) Run(ctx context.Context) {
	limit := c.limit()
	if limit < 0 {
		return
	}
	if c.Limit == 0 && c.Relax != nil {
		ctx = c.Relax(ctx)
	}

	timer := time.AfterFunc(limit, func() {
		c.overdue.Store(true)
		if c.OnLoss != nil && c.Err() != nil {
			c.OnLoss()
		}
	})
	defer timer.Stop()

	for delay := limit / probesPerLimit; syncutil.Sleep(ctx, delay) == nil; {
		began := time.Now() // a change that is acknowledged during the probe may be missing
		probe, cancel := context.WithTimeout(ctx, min(limit/2, probeTimeout))
		err := c.CatchUp(probe)
		cancel()
		delay = min(retryBackoff, limit/probesPerLimit)
		if err == nil {
			delay = limit / probesPerLimit
			timer.Reset(limit - time.Since(began))
			c.overdue.Store(false)
		}
	}
}
