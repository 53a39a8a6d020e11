package disaster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// Cluster is the connection to the survivors. A *client.Client is one. It is used concurrently.
type Cluster interface {
	ops.Sender
	Status(context.Context) (client.Status, error)
	UndrainNode(context.Context, wire.NodeID) error
}

// Request says which nodes are lost, and which losses the operator accepts.
type Request struct {
	// Gone may be empty if the nodes that lost their disks have rejoined. The caller must know that
	// the old disks run nowhere.
	Gone   []wire.NodeID
	DryRun bool
	// AcceptEmpty replaces a group of kv that has no replica left, and that the backup cannot bring
	// back, by an empty one.
	AcceptEmpty bool
	// WithoutBackup takes the survivors' state even if the backup has more, or cannot be read.
	WithoutBackup bool
	// Timeout bounds each request to the cluster. Zero means a minute.
	Timeout time.Duration
	// Confirm gets the plan before any change, unless there is nothing to do. Its error ends the
	// recovery. Nil agrees.
	Confirm func(*Result) error
	// Backup brings back the groups of which the backup has the newest state. If it is nil, they do
	// not come back.
	Backup Backup
}

// Backup is the part of a recovery that reads the backup. The notes are for the operator.
type Backup interface {
	// Check is part of each plan, and changes nothing. groups are those that come ops.FromBackup,
	// and may be none. An error refuses the whole recovery. A group that cannot come back gets a
	// Problem, and one that needs nothing gets Done.
	Check(ctx context.Context, groups []*ops.GroupRecovery) (BackupPlan, error)
	// Restrict runs once group 0 is back, before any other group. Its error stops nothing, and is
	// returned at the end.
	Restrict(ctx context.Context) (notes []string, _ error)
	// Restore runs beside the recoveries in place, if there are groups without a Problem. It sets
	// Done or Problem of each.
	Restore(ctx context.Context, groups []*ops.GroupRecovery) (notes []string)
	// Finish runs last, if all groups are back.
	Finish(ctx context.Context) (notes []string, _ error)
}

// BackupPlan is what Backup.Check finds besides the state of each group.
type BackupPlan struct {
	// Notes are for the operator.
	Notes []string
	// Restricts says that Backup.Restrict would repeat a revocation or another restriction.
	Restricts bool
	// Failure says why that is not known, or is empty. It holds only until the next plan or
	// Backup.Restrict, which try again.
	Failure string
}

// Result is a plan, or what has become of it. Done says that group 0 works without the lost nodes.
type Result struct {
	ops.Recovery
	// Groups are those that had no quorum, and the keyspaces that only the backup knew.
	Groups []ops.GroupRecovery `json:"groups,omitzero"`
	// BackupError says why the backup could not be compared with the survivors.
	BackupError string   `json:"backup_error,omitzero"`
	Notes       []string `json:"notes,omitzero"`
}

// ErrBackupUnreadable refuses a recovery, unless Request.WithoutBackup is set.
var ErrBackupUnreadable = errors.New("the backup cannot be read, and may have writes that the survivors lack")

// BegunError says that a step has failed after the lost nodes may have been shut out.
type BegunError struct{ Err error }

// Error returns the text of the step's error.
func (e *BegunError) Error() string { return e.Err.Error() }

// Unwrap returns the step's error.
func (e *BegunError) Unwrap() error { return e.Err }

// IncompleteError says that a recovery has run, and that some groups are not back. Each has its
// Problem.
type IncompleteError struct{ Groups []ops.GroupRecovery }

// Error names the first group.
func (e *IncompleteError) Error() string {
	first := &e.Groups[0]
	if len(e.Groups) == 1 {
		return fmt.Sprintf("%s is not recovered: %s", first.Name(), first.Problem)
	}
	return fmt.Sprintf("%d groups are not recovered, among them %s: %s", len(e.Groups), first.Name(), first.Problem)
}
