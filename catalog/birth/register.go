package birth

import (
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/syncutil"
)

// Between attempts to register: short, because the first election is all that is waited for.
const (
	registerBackoff = 50 * time.Millisecond
	registerTimeout = 2 * time.Second
)

// Meta is group 0 as a registration uses it.
type Meta interface {
	// View is the catalog as applied here.
	View() *catalog.View
	// ProposeMeta has a command applied by group 0 and returns its result once it has taken
	// effect here.
	ProposeMeta(ctx context.Context, command []byte) ([]byte, error)
}

// Register records this node's generation, HTTP address and program version in group 0. It retries
// until ctx ends, so errors are final. The first data directory to register an id wins. Any other
// gets an *UnsafeError and must not serve.
func Register(ctx context.Context, meta Meta, httpAddr, version string) error {
	identity := meta.View().Identity
	self, _ := meta.View().Topology.Find(identity.NodeID)
	if self.Generation == identity.Generation &&
		self.HTTP == httpAddr &&
		self.Registered() == meta.View().VersionToRegister(version) {
		return nil
	}

	c := catalog.RegisterNode{
		ID:         identity.NodeID,
		Generation: identity.Generation,
		Addr:       self.Addr,
		HTTP:       httpAddr,
	}
	result, err := proposeUntilDone(ctx, func(ctx context.Context) ([]byte, error) {
		// RegisterNode writes the address too, and the node may have been moved while it was down.
		// Listing a known node changes nothing, but once that is applied here, the view has the
		// present address.
		if _, err := meta.ProposeMeta(ctx, catalog.ListNode{ID: c.ID, Addr: c.Addr}.Append(nil)); err != nil {
			return nil, err
		}
		self, _ := meta.View().Topology.Find(c.ID)
		c.Addr = self.Addr
		c.Version = meta.View().VersionToRegister(version)
		return meta.ProposeMeta(ctx, c.Append(nil))
	})
	switch {
	case result.Outcome == catalog.RefusedGeneration:
		return RefusedGeneration(c.ID)
	case result.Outcome == catalog.RefusedRemoved:
		return fmt.Errorf("node %d: %w", c.ID, ErrRemoved)
	case result.Outcome.Refused():
		return fmt.Errorf("register node %d: %s", c.ID, result.Outcome)
	}
	return err
}

// proposeUntilDone repeats a proposal until it has a result or ctx ends. Applying it twice must do
// no harm.
func proposeUntilDone(ctx context.Context, propose func(context.Context) ([]byte, error)) (catalog.Result, error) {
	for {
		try, cancel := context.WithTimeout(ctx, registerTimeout)
		reply, err := propose(try)
		cancel()
		if err == nil {
			return catalog.ParseResult(reply)
		}
		if err := syncutil.Sleep(ctx, registerBackoff); err != nil {
			return catalog.Result{}, err
		}
	}
}
