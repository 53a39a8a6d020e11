package birth

import (
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/pause"
	"flotilla/raft/wire"
)

// Between attempts to register: short, because the first election is all that is waited for.
const (
	registerPause   = 50 * time.Millisecond
	registerTimeout = 2 * time.Second
)

// Meta is group 0 as a registration uses it.
type Meta interface {
	// View is the catalog as applied here.
	View() *catalog.View
	// ProposeMeta has a command applied by group 0 and returns its result once it has taken effect here.
	ProposeMeta(ctx context.Context, command []byte) ([]byte, error)
}

// Register records this node's generation, HTTP address and program version in group 0. It retries until ctx ends, so errors are
// final. The first data directory to register an id wins. Any other gets an *UnsafeError and must not serve.
func Register(ctx context.Context, meta Meta, httpAddr, version string) error {
	identity := meta.View().Identity
	self, _ := meta.View().Topology.Find(identity.NodeID)
	if self.Generation == identity.Generation && self.HTTP == httpAddr && self.Version == version {
		return nil
	}
	c := catalog.RegisterNode{ID: identity.NodeID, Generation: identity.Generation, Addr: self.Addr, HTTP: httpAddr, Version: version}
	for {
		if done, err := tryRegister(ctx, meta, c); done || err != nil {
			return err
		}
		if err := pause.For(ctx, registerPause); err != nil {
			return err
		}
	}
}

// tryRegister proposes once; false asks for another attempt. Doing it twice does no harm.
func tryRegister(ctx context.Context, meta Meta, c catalog.RegisterNode) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	// RegisterNode writes the address too, and the node may have been moved while it was down. Listing a known node changes nothing,
	// but once that is applied here, the view has the present address.
	if _, err := meta.ProposeMeta(ctx, catalog.ListNode{ID: c.ID, Addr: c.Addr}.Append(nil)); err != nil {
		return false, nil
	}
	self, _ := meta.View().Topology.Find(c.ID)
	c.Addr = self.Addr
	reply, err := meta.ProposeMeta(ctx, c.Append(nil))
	if err != nil {
		return false, nil
	}
	result, err := catalog.ParseResult(reply)
	switch {
	case err != nil:
		return false, err
	case result.Outcome == catalog.RefusedGeneration:
		return false, RefusedGeneration(c.ID)
	case result.Outcome == catalog.RefusedRemoved:
		return false, fmt.Errorf("node %d: %w", wire.NodeID(c.ID), ErrRemoved)
	case result.Outcome.Refused():
		return false, fmt.Errorf("register node %d: %s", c.ID, result.Outcome)
	}
	return true, nil
}
