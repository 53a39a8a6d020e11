package declared

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

const (
	// maxConcurrentKeyspaces is the most keyspaces that are changed at a time. Concurrent changes
	// are faster, because group 0 commits them together.
	maxConcurrentKeyspaces = 32
	// maxFailures is the number of failed steps after which a run ends. So many failures mean that
	// the cluster is at fault, and each further step would wait for its timeout.
	maxFailures = maxConcurrentKeyspaces
	// defaultTimeout is the default time limit of a step. It is longer than several elections.
	defaultTimeout = 30 * time.Second
)

// phase orders the steps of a plan. A Plan is the list of changes that take a cluster to the state
// that a file declares. A step is one such change, and a run is one attempt to carry the plan out.
//
// A run may end after any step. So the order must never leave a keyspace with less protection than
// it has before or after the whole run. For example, a keyspace that is open to clients without a
// certificate is closed before any CA is added. And a keyspace is opened only after its trusted CAs
// are right.
//
// A keyspace inherits each of the cluster's settings for which it has no value of its own.
type phase int

const (
	// protecting closes and suspends existing keyspaces. It also gives them their own values of
	// settings, so that a change of the cluster's defaults in the next phase does not affect them.
	protecting phase = iota
	// defaulting changes the settings of the cluster, one at a time.
	defaulting
	// creating creates keyspaces with their quota and settings. It also lets existing keyspaces
	// inherit the cluster's settings again.
	creating
	// choosingHomes says where the clients of CAs go if they name no keyspace, one CA at a time.
	choosingHomes
	// bindingCAs adds the trusted CAs that get their home from the order of the file, one at a
	// time.
	bindingCAs
	// admitting changes the other trusted CAs. Then it opens keyspaces, and resumes suspended ones.
	admitting
	// resizing changes existing quotas. It comes last, because it is the only phase that needs a
	// quorum of the keyspace's own group.
	resizing
	// phases is the number of phases.
	phases
)

// Target is the cluster on which a plan is carried out. *client.Client implements it, and documents
// the methods. They must be safe for concurrent use.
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

// step is a change, with the request that makes it.
type step struct {
	Change
	do func(context.Context, Target) error
}

// Options says how a plan is carried out. The zero value is fine.
type Options struct {
	// Timeout is the time limit of each change. Zero means 30 seconds.
	Timeout time.Duration
	// Before, if set, is called before each change of a keyspace. It may be called concurrently. If
	// it returns an error, the change fails with it.
	Before func(ctx context.Context, keyspace string) error
	// TargetOf, if set, returns the target for the changes of one keyspace, or for those of the
	// cluster if keyspace is empty. It may be called concurrently.
	TargetOf func(keyspace string) Target
	// Done is called for each change that was made, by one goroutine at a time.
	Done func(Change)
}

// run is one call of Plan.Apply.
type run struct {
	Options
	client Target

	mu       sync.Mutex
	failed   []string // the keyspace of each failed step; "" for a step of the cluster
	failures []error
}

// Apply makes the changes, phase by phase. After a failure it skips the remaining steps of that
// keyspace, and goes on with the other keyspaces unless they depend on the failed step. It returns
// all errors joined, with p.Refused among them. A new plan will contain the changes that are left.
func (p *Plan) Apply(ctx context.Context, c Target, o Options) error {
	r := run{Options: o, client: c}
	for current := range phases {
		if !r.runPhase(ctx, current, p.steps[current]) {
			break
		}
	}
	return errors.Join(append(r.failures, p.Refused.Err())...)
}

// runPhase runs the steps of one phase, and reports whether the run may go on with the next phase.
//
// In most phases the keyspaces are independent of each other. The phases defaulting and bindingCAs
// run one step at a time, and a failure in them ends the run.
func (r *run) runPhase(ctx context.Context, current phase, steps []step) bool {
	switch current {
	case defaulting:
		// Do not change the cluster's settings after a failure in the phase protecting. A keyspace
		// that has not got its own values there would inherit the new ones.
		if len(steps) > 0 && len(r.failed) > 0 {
			return false
		}
		return r.inOrder(ctx, steps)
	case choosingHomes, bindingCAs:
		return r.inOrder(ctx, steps)
	default:
		r.concurrently(ctx, steps)
		return true
	}
}

// concurrently runs the steps of different keyspaces concurrently, and those of one keyspace in
// order. The steps of a keyspace must be adjacent.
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
	_ = running.Wait() // The failures are recorded in r.
}

// inOrder runs the steps one after the other. It stops at the first that fails or must be skipped,
// and reports whether all have succeeded.
func (r *run) inOrder(ctx context.Context, steps []step) bool {
	timeout := cmp.Or(r.Timeout, defaultTimeout)
	for _, s := range steps {
		if r.skips(ctx, s) {
			return false
		}
		timed, cancel := context.WithTimeoutCause(ctx, timeout, protocol.NoAnswer(timeout))
		// Catch turns a panic into an error. Nodes run plans too, and a panic must not end a node.
		err := guard.Catch(func() error { return r.carryOut(timed, s) })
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
	if r.TargetOf != nil {
		return s.do(ctx, r.TargetOf(s.Keyspace))
	}
	return s.do(ctx, r.client)
}

// skips reports whether s must be left out because of earlier failures.
func (r *run) skips(ctx context.Context, s step) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.failed) == 0 {
		// Try the step even if ctx has ended, so that the run then returns an error.
		return false
	}
	tooManyFailures := len(r.failed) >= maxFailures
	keyspaceHasFailed := slices.Contains(r.failed, s.Keyspace)
	return tooManyFailures || ctx.Err() != nil || keyspaceHasFailed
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

// create creates a keyspace. It also succeeds if the keyspace was created meanwhile, by an attempt
// whose answer was lost or by another run.
func create(ctx context.Context, c Target, name string) error {
	for {
		_, err := c.CreateKeyspace(ctx, name)
		uncertain := errors.Is(err, client.ErrOutcomeUnknown)
		if !uncertain && !errors.Is(err, client.ErrPrecondition) {
			return err
		}
		// Either the answer was lost, or the name is taken. See whether the keyspace exists. If it
		// does not, try again only if the answer was lost.
		state, readErr := Read(ctx, c, name)
		switch {
		case readErr == nil && len(state.Keyspaces) > 0:
			return nil
		case readErr != nil || !uncertain:
			return err
		}
	}
}
