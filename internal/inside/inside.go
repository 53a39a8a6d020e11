// Package inside gives flotilla's own packages the methods of a node that package flotilla does not
// offer to users.
package inside

import (
	"context"

	"flotilla"
	"flotilla/internal/host"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/steward"
)

// Host returns the implementation of h.
func Host(h *flotilla.Host) *host.Host { return (*host.Host)(h) }

// Group returns the implementation of g.
func Group(g *flotilla.Group) *host.Group { return (*host.Group)(g) }

// Admin returns the implementation of h.Admin().
func Admin(h *flotilla.Host) *steward.Admin { return Host(h).Admin() }

// CatchUp waits until the catalog of h is as current as mode requires.
func CatchUp(ctx context.Context, h *flotilla.Host, mode catalogsync.Mode) error {
	return Host(h).CatchUp(ctx, mode)
}

// Unheld returns a handle on g whose requests do not wait while the group is held. It is for the
// backup and for exports. What it commits may be lost.
func Unheld(g *flotilla.Group) *flotilla.Group { return (*flotilla.Group)(Group(g).Unheld()) }
