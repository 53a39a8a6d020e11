package certauth

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// DefaultLimit is how long a node serves without confirming that its catalog is current. It is
	// longer than elections, restarts and short partitions take.
	DefaultLimit = 5 * time.Minute
	// probesPerLimit is how many probes a node makes within the limit. A probe is one attempt to
	// confirm the catalog. With the default limit there is one each minute, so a node that is cut
	// off goes on serving for at least four of the five minutes.
	probesPerLimit = 5
	// retryBackoff is the wait after a probe has failed. probeTimeout bounds one probe, so that a
	// node soon notices that its peers are back.
	retryBackoff = 500 * time.Millisecond
	probeTimeout = 10 * time.Second
)

// Contact limits how long a node serves clients while its catalog may be outdated.
//
// The catalog says which certificates are revoked, and which keyspaces are suspended. A node does
// not learn of such changes while it is cut off from all its peers, or while its disk hangs or is
// full. It would then admit clients that should be locked out.
//
// So Run regularly confirms that the catalog is current, by calling CatchUp. Once that has not
// succeeded for Limit, Err returns an error, and the node refuses clients until a confirmation
// succeeds again. A nil Contact never returns an error.
type Contact struct {
	// Limit is how long the node serves without a confirmation. A negative value means forever.
	// Zero means DefaultLimit.
	Limit time.Duration
	// CatchUp returns nil once the node has confirmed that its catalog is current.
	CatchUp func(context.Context) error
	// Provisional, if set, reports whether the node has started without a leader of group 0, and
	// has not heard from one since. If Limit is positive, such a node must not serve. Otherwise
	// each restart would let it serve for another Limit.
	Provisional func() bool
	// OnLoss, if set, is called in a goroutine of its own when the limit has passed.
	OnLoss func()

	// overdue is set while no probe has succeeded within the limit.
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
	if c == nil {
		return nil
	}
	if c.Limit > 0 && c.Provisional != nil && c.Provisional() {
		return errors.New("this node has had no contact with the cluster since its start, so it cannot authorize clients: use another node")
	}
	if !c.overdue.Load() {
		return nil
	}
	return fmt.Errorf("this node has had no contact with the cluster for %v, so it cannot authorize clients: use another node",
		c.limit())
}

// Run probes regularly until ctx ends. Until the first probe succeeds, the limit counts from the
// call of Run.
func (c *Contact) Run(ctx context.Context) {
	limit := c.limit()
	if limit < 0 {
		return
	}

	timer := time.AfterFunc(limit, func() {
		c.overdue.Store(true)
		if c.OnLoss != nil && c.Err() != nil {
			c.OnLoss()
		}
	})
	defer timer.Stop()

	for delay := limit / probesPerLimit; syncutil.Sleep(ctx, delay) == nil; {
		// After a success, count the limit from the start of the probe, and not from its end. The
		// catalog may lack a change that was acknowledged during the probe.
		began := time.Now()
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
