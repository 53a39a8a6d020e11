// Package system says what the benchmark needs from a replicated store. Its subpackages
// provide that.
package system

import (
	"context"
	"fmt"
	"time"

	"flotilla/internal/testutil/poll"
)

// The size of a cluster, and of a command: a key followed by its value.
const (
	Nodes        = 3
	KeyBytes     = 8
	CommandBytes = 128
)

// System is one of the systems that are compared.
type System struct {
	Name string
	// ManyGroups says that it can run more than one group, Forwards that a follower takes writes.
	ManyGroups, Forwards bool
	// Start runs Nodes nodes in this process, on loopback. dirs has an empty directory for each.
	// They end with the process.
	Start func(ctx context.Context, dirs []string, groups int) (Cluster, error)
}

// Cluster is a running System. Nodes and groups count from 0. Its methods are safe for
// concurrent use.
type Cluster interface {
	// Leaders returns the leading node of each group, or nil while a group has none.
	Leaders() []int
	// Write returns when command is synced on a majority and applied. It may keep command.
	Write(ctx context.Context, node, group int, command []byte) error
	// Read returns the value of key, linearizably.
	Read(ctx context.Context, node, group int, key []byte) ([]byte, error)
	// Counters returns sums over all nodes since the start.
	Counters() map[string]uint64
}

// Await polls until ready returns true.
func Await(ctx context.Context, what string, ready func() bool) error {
	if !poll.Every(100*time.Millisecond).Wait(ctx, ready) {
		return fmt.Errorf("wait for %s: %w", what, context.Cause(ctx))
	}
	return nil
}
