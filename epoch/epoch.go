// Package epoch lets nodes refuse messages from a node whose knowledge of the cluster is outdated.
// That is called the epoch fence.
//
// The epoch is a number that counts the leaderships of group 0, the metadata group. A node keeps
// two values of it:
//   - The applied epoch is the last one that it has applied from group 0's log.
//   - The observed epoch is the highest one that it has applied or heard of from a peer.
//
// Each frame, which is what one node sends to another, is stamped with both. The receiver refuses a
// frame whose observed epoch is below its own applied epoch. A frame that asks for an
// administrative action is checked more strictly: its applied epoch must be current too, which is
// called having authority.
//
// The package guarantees that a node's applied epoch only rises, and that its observed epoch is
// never below it.
//
// A Holder keeps the two values of one node. A process with several nodes has one for each. It does
// no I/O. The catalog stores the applied epoch, in the same transaction as group 0's applied index.
//
//	fence := epoch.NewHolder(saved)
//	if err := fence.Admit(stamp); err != nil { refuse(fence.Stamp()) }
package epoch

import (
	"errors"
	"fmt"
	"sync/atomic"

	"flotilla/internal/util/syncutil"
)

// Epoch counts the leaderships of group 0. It rises by exactly one each time that a node becomes
// the leader. It is 0 before the first leader.
type Epoch uint64

// MaxJump is how far the epoch that a peer claims may lie above this node's applied epoch. A higher
// claim is refused as implausible. The limit is relative to the applied epoch, and not to the
// observed one, so that a lying peer cannot raise it by repeated claims.
const MaxJump = 1 << 20

// maxLead is how far the observed epoch may rise above the applied one. A node repeats its observed
// epoch in every stamp, so the limit is well below MaxJump. Suppose that it were MaxJump, and a
// node at applied epoch 10 heard the claim 10+MaxJump. It would repeat that claim, a node at epoch
// 9 would find it implausible, and two honest nodes would disconnect.
//
// The price is that a node which lags by more than maxLead cannot observe the current epoch, so its
// frames are refused as stale (integration/model/fence.pml, LIMIT_LAG).
//
// Gap: a node that has missed more than 2^19 elections of group 0 is thus ignored by its peers for
// good. It must start empty.
const maxLead = MaxJump / 2

// ErrImplausible says that an epoch lies more than MaxJump above the one this node has applied.
var ErrImplausible = errors.New("epoch implausibly far ahead")

// StaleError says that an epoch in a frame's stamp is below the receiver's applied epoch.
type StaleError struct {
	// Claimed is the epoch in the stamp, and Current is the receiver's applied epoch.
	Claimed, Current Epoch
	// Authority is true if the frame's observed epoch was current but the sender's applied epoch
	// was not.
	Authority bool
}

// Error names both epochs.
func (e *StaleError) Error() string {
	what := "frame"
	if e.Authority {
		what = "authority"
	}
	return fmt.Sprintf("stale %s: epoch %d, current is %d", what, e.Claimed, e.Current)
}

// BehindError says that this node has observed an epoch that it has not applied yet. The node
// refuses to administer the cluster until it has. The request can be retried.
type BehindError struct{ Applied, Observed Epoch }

// Error names both epochs.
func (e *BehindError) Error() string {
	return fmt.Sprintf("this node has applied epoch %d but observed %d: retry when it has caught up",
		e.Applied, e.Observed)
}

// Stamp is the part of a frame's header that holds the sender's two epochs.
type Stamp struct{ Observed, Applied Epoch }

// Holder keeps a node's two epochs. All methods are safe for concurrent use and none blocks.
type Holder struct {
	applied  atomic.Uint64
	observed atomic.Uint64
}

// NewHolder returns a holder whose epochs both start at applied, as saved in the catalog.
func NewHolder(applied Epoch) *Holder {
	h := &Holder{}
	h.applied.Store(uint64(applied))
	h.observed.Store(uint64(applied))
	return h
}

// Applied returns the last epoch applied from group 0's log.
func (h *Holder) Applied() Epoch { return Epoch(h.applied.Load()) }

// Observed returns the highest epoch that this node has applied, or has heard of from an
// authenticated peer. It is never below Applied.
func (h *Holder) Observed() Epoch { return Epoch(h.observed.Load()) }

// Stamp returns what to put on a frame. Call it when the frame is written, not when it is queued.
func (h *Holder) Stamp() Stamp {
	// Load applied first, because Apply raises observed first. A rise between the two loads then
	// only makes Observed larger, so Applied <= Observed holds in every stamp.
	applied := h.Applied()
	return Stamp{Observed: h.Observed(), Applied: applied}
}

// Apply raises the applied epoch to e. A lower or equal e changes nothing. Call it after the
// catalog has stored e durably.
func (h *Holder) Apply(e Epoch) {
	syncutil.StoreMax(&h.observed, uint64(e)) // first, so that observed is never below applied
	syncutil.StoreMax(&h.applied, uint64(e))
}

// Observe records an epoch heard from an authenticated peer and reports whether the observed epoch
// rose. It rises to at most MaxJump/2 above the applied one. An implausible epoch changes nothing
// and returns ErrImplausible.
//
// A member that claims a falsely high epoch can block administration, which waits until the
// observed epoch is applied (Administrable). It cannot block data groups. Honest nodes repeat the
// claim in their stamps. So the block lasts until that epoch is really applied, or until all nodes
// have been down at the same time, which makes them forget the claim
// (integration/model/fence.pml, LIAR).
func (h *Holder) Observe(e Epoch) (rose bool, err error) {
	applied := h.Applied()
	if e <= applied {
		return false, nil
	}
	if e-applied > MaxJump {
		return false, fmt.Errorf("observe epoch %d over %d: %w", e, applied, ErrImplausible)
	}
	return syncutil.StoreMax(&h.observed, uint64(applied+min(e-applied, maxLead))), nil
}

// Admit checks a frame's stamp, and returns nil, a *StaleError or ErrImplausible. If it admits the
// stamp, it passes the stamp's observed epoch to Observe. A stamp that claims to have applied more
// than it has observed is implausible, because no honest node writes it.
func (h *Holder) Admit(s Stamp) error {
	if s.Applied > s.Observed {
		return fmt.Errorf("admit stamp of epoch %d with applied %d: %w", s.Observed, s.Applied, ErrImplausible)
	}
	if current := h.Applied(); s.Observed < current {
		return &StaleError{Claimed: s.Observed, Current: current}
	}
	_, err := h.Observe(s.Observed)
	return err
}

// AdmitAuthority is like Admit, for administrative frames. It also refuses a sender whose applied
// epoch is below this node's.
func (h *Holder) AdmitAuthority(s Stamp) error {
	if err := h.Admit(s); err != nil {
		return err
	}
	if current := h.Applied(); s.Applied < current {
		return &StaleError{Claimed: s.Applied, Current: current, Authority: true}
	}
	return nil
}

// Administrable returns nil if this node may administer the cluster, which requires that it has
// applied every epoch that it has observed. Otherwise it returns a *BehindError.
func (h *Holder) Administrable() error {
	if s := h.Stamp(); s.Applied < s.Observed {
		return &BehindError{Applied: s.Applied, Observed: s.Observed}
	}
	return nil
}
