package bootstrap

import (
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/syncutil"
)

// registerBackoff is the pause between attempts to register, and registerTimeout bounds each
// attempt. Both are short, because an attempt waits only for the first election.
const (
	registerBackoff = 50 * time.Millisecond
	registerTimeout = 2 * time.Second
)

// Meta gives access to group 0.
type Meta interface {
	// View returns the catalog as this node has applied it.
	View() *catalog.View
	// ProposeMeta proposes a command to group 0. It returns the result once this node has applied
	// the command.
	ProposeMeta(ctx context.Context, command []byte) ([]byte, error)
}

// Register records in group 0 this node's HTTP address, its program version, and its generation,
// which identifies its data directory. It retries until ctx ends, so the caller need not retry
// after an error. The first data directory to register a node id wins. Any other gets an
// *catalog.UnsafeError and must not serve.
func Register(ctx context.Context, meta Meta, httpAddr, version string) error {
	identity := meta.View().Identity
	self, _ := meta.View().Topology.Find(identity.NodeID)
	// Propose nothing if the catalog has all of this already. A version is registered with suffixes
	// that describe the node's program. Registered returns the stored version in that form, and
	// VersionToRegister the one that this node would store.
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
		// RegisterNode also writes the node's address, which it must take from an up-to-date
		// catalog: an operator may have changed the address while the node was down. So propose
		// ListNode first, as a barrier. It changes nothing for a known node, but once it is applied
		// here, the view has the current address.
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

// proposeUntilDone calls propose until it returns a result or ctx ends. The command may be applied
// more than once, so it must be safe to repeat.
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
