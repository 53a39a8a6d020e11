// Package upgrade is how code above the host uses the gate that keeps version 0.2 and older out of a cluster. Whatever those versions
// would misread or ignore must wait behind it. See docs/adr/0018-the-upgrade-gate.md.
package upgrade

import (
	"context"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Service is steward.RequireUpgraded as a service, which a node calls at itself. That keeps it out of the methods of the host.
const Service = "flotilla.upgrade"

// Host is a *flotilla.Host.
type Host interface {
	NodeID() wire.NodeID
	View() *catalog.View
	Call(ctx context.Context, node wire.NodeID, service string, request []byte) ([]byte, error)
}

// Passed reports whether h has applied the passing of the gate. It does not block, and never turns false again.
func Passed(h Host) bool { return h.View().Upgraded }

// RequireUpgraded returns nil once Passed holds, and passes the gate if need be. That cannot be undone. If nodes may still run an
// older version, the error names them and has CodeConflict. Any other error is that of a proposal to group 0.
func RequireUpgraded(ctx context.Context, h Host) error {
	if Passed(h) {
		return nil
	}
	_, err := h.Call(ctx, h.NodeID(), Service, nil)
	return err
}
