package catalogsync

import (
	"context"
	"time"
)

// Mode says how current a node's catalog must be after a catch-up (CatchUp in package host).
type Mode int

const (
	// Strict requires every change that was acknowledged before the call. It fails while group 0
	// has no leader.
	Strict Mode = iota
	// AnyReplica is like Strict while the node's own replica of group 0 can answer a read.
	// Otherwise another node answers. That proves that group 0 has a quorum, but leaves this
	// node's catalog as it is.
	AnyReplica
	// BestEffort settles for the newest reachable catalog while group 0 has no leader. That catalog
	// may lack a change that was made on the other side of a network partition, so it must not be
	// used to decide a change. A node that reaches no peer fails, so that the client asks another.
	BestEffort
	// EvenAlone is like BestEffort, but also lets a node that reaches no peer rely on its own
	// catalog. It is for the recovery from a disaster.
	EvenAlone
)

// ToleratesNoLeader reports whether a catch-up can succeed while group 0 has no leader.
func (m Mode) ToleratesNoLeader() bool { return m == BestEffort || m == EvenAlone }

// ModeForCutOff returns the mode in which a node confirms that it is not cut off. limit is how long
// it may serve without a confirmation. A limit that the operator has set is enforced strictly.
// Under the default, which is zero, it is enough to catch up with the peers in reach.
func ModeForCutOff(limit time.Duration) Mode {
	if limit == 0 {
		return BestEffort
	}
	return Strict
}

type modeKey struct{}

// WithMode sets the mode of a request. It is for a request that catches up inside the library's
// API, such as Admin.Settings or Group.Export, whose methods take no mode. Code that catches up
// itself passes the mode as an argument instead.
func WithMode(ctx context.Context, mode Mode) context.Context {
	return context.WithValue(ctx, modeKey{}, mode)
}

// ModeOf returns the mode that WithMode has set, or else Strict.
func ModeOf(ctx context.Context) Mode {
	mode, _ := ctx.Value(modeKey{}).(Mode)
	return mode
}
