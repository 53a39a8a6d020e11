package declared

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/replica/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

const (
	// maxConcurrentKeyspaces bounds the keyspaces that are changed at a time. Concurrent changes
	// share the commits of group 0.
	maxConcurrentKeyspaces = 32
	// maxFailures ends a run, because then the cluster is at fault, and each further step would
	// wait for its timeout.
	maxFailures = maxConcurrentKeyspaces
	// defaultTimeout outlasts several elections.
	defaultTimeout = 30 * time.Second
	// quotaPoll is the interval between two requests for a quota that no replica has reported.
	quotaPoll = 250 * time.Millisecond
)

// phase orders the steps of a plan. A run may end after any step, and must not leave a keyspace
// with less protection than it has before or after the whole run.
type phase int

const (
	// protecting closes and suspends existing keyspaces, and sets their own values, which exempt
	// them from the cluster's.
	protecting phase = iota
	// defaulting changes the settings of the cluster, one at a time.
	defaulting
	// creating makes keyspaces with their quota and settings, and lets existing ones inherit again.
	creating
	// bindingCAs adds the trusted CAs that decide which keyspace a CA's clients reach, one at
	// a time.
	bindingCAs
	// admitting changes the other trusted CAs, and then opens and resumes.
	admitting
	// resizing changes existing quotas. It comes last, because only it needs the quorum of a
	// keyspace.
	resizing
	phases
)

// Target is the cluster on which a plan is carried out. A *client.Client is one, and the methods
// are as that has them. They are called concurrently.
type Target interface {
	ops.Sender
	CreateKeyspace(ctx context.Context, name string) (wire.GroupID, error)
	Set(ctx context.Context, name, value string) error
	SetKeyspace(ctx context.Context, keyspace, name, value string) error
	SetKeyspaceQuota(ctx context.Context, name string, bytes int64) error
	SetKeyspaceOpen(ctx context.Context, name string, open bool) error
	SetKeyspaceSuspended(ctx context.Context, name string, suspended bool) error
	TrustAuthorities(ctx context.Context, name string, authorities ...*x509.Certificate) error
	DistrustAuthorities(ctx context.Context, name string, fingerprints ...[32]byte) error
}

type step struct {
	Change
	do func(context.Context, Target) error
}

// Options says how a plan is carried out. The zero value is fine.
type Options struct {
	// Timeout bounds each change. Zero is 30 seconds.
	Timeout time.Duration
	// Before, if set, is called before each change of a keyspace, concurrently. Its error counts as
	// the failure of that change.
	Before func(ctx context.Context, keyspace string) error
	// Done is called for each change that was made, by one goroutine at a time.
	Done func(Change)
}

// run is one call of Plan.Apply.
type run struct {
	Options
	client Target

	mu       sync.Mutex
	failed   []string // keyspaces
	failures []error
}

// Apply makes the changes. After a failure it leaves that keyspace alone, and goes on with the
// others unless they depend on it. The error joins those of the client. A new plan has what
// is left.
func (p *Plan) Apply(ctx context.Context, c Target, o Options) error {
	r := run{Options: o, client: c}
	for when := range phases {
		steps := p.steps[when]
		if when != defaulting && when != bindingCAs {
			r.concurrently(ctx, steps)
		} else if when == defaulting && len(steps) > 0 && len(r.failed) > 0 || !r.inOrder(ctx, steps) {
			break
		}
	}
	return errors.Join(r.failures...)
}

// concurrently keeps the order within each keyspace, whose steps are next to each other.
func (r *run) concurrently(ctx context.Context, steps []step) {
	var running errgroup.Group
	running.SetLimit(maxConcurrentKeyspaces)
	for len(steps) > 0 {
		n := 1
		for n < len(steps) && steps[n].Keyspace == steps[0].Keyspace {
			n++
		}
		own := steps[:n]
		running.Go(func() error {
			r.inOrder(ctx, own)
			return nil
		})
		steps = steps[n:]
	}
	_ = running.Wait() // the failures are in r
}

// inOrder stops at the first step that fails or must be left out, and reports whether all
// were made.
func (r *run) inOrder(ctx context.Context, steps []step) bool {
	timeout := cmp.Or(r.Timeout, defaultTimeout)
	for _, s := range steps {
		if r.skips(ctx, s) {
			return false
		}
		timed, cancel := context.WithTimeoutCause(ctx, timeout, protocol.NoAnswer(timeout))
		err := guard.Catch(func() error { return r.carryOut(timed, s) }) // a node runs plans too
		cancel()
		r.recordResult(s, err)
		if err != nil {
			return false
		}
	}
	return true
}

func (r *run) carryOut(ctx context.Context, s step) error {
	if r.Before != nil && s.Keyspace != "" {
		if err := r.Before(ctx, s.Keyspace); err != nil {
			return err
		}
	}
	return s.do(ctx, r.client)
}

func (r *run) skips(ctx context.Context, s step) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.failed) >= maxFailures ||
		len(r.failed) > 0 && ctx.Err() != nil ||
		slices.Contains(r.failed, s.Keyspace)
}

func (r *run) recordResult(s step, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.failed = append(r.failed, s.Keyspace)
		r.failures = append(r.failures, err)
	} else if r.Done != nil {
		r.Done(s.Change)
	}
}

// create also succeeds if the keyspace was created meanwhile: by a try whose answer was lost, or by
// another run.
func create(ctx context.Context, c Target, name string) error {
	for {
		_, err := c.CreateKeyspace(ctx, name)
		uncertain := errors.Is(err, client.ErrOutcomeUnknown)
		if !uncertain && !errors.Is(err, client.ErrPrecondition) {
			return err
		}
		state, readErr := Read(ctx, c, name)
		switch {
		case readErr == nil && len(state.Keyspaces) > 0:
			return nil
		case readErr != nil || !uncertain:
			return err
		}
	}
}

// setUnknownQuota waits until a replica reports the quota, so that a run right after a restart does
// not set every quota again.
func setUnknownQuota(c Target, ctx context.Context, name string, quota int64) error {
	for {
		state, err := Read(ctx, c, name)
		if err == nil {
			if current, exists := state.Keyspaces[name]; current.Quota == quota {
				return nil
			} else if current.Quota > 0 || !exists {
				return c.SetKeyspaceQuota(ctx, name, quota)
			}
			err = syncutil.Sleep(ctx, quotaPoll)
		}
		if err != nil {
			return fmt.Errorf("no replica of keyspace %s has reported its quota: %w", name, err)
		}
	}
}
