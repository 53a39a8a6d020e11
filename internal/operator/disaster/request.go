package disaster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/raft/wire"
)

// This file has the input and the result of a recovery, which makes a cluster go on after so many
// nodes are lost that groups have no quorum. The remaining nodes are the survivors.
//
// A recovery first makes a plan, and has the operator confirm it. It then shuts the lost nodes out
// and recovers group 0. Finally it brings back each other group, either "in place" from a surviving
// replica, or from the backup.

// Cluster is the connection to the survivors. *client.Client implements it. It must be safe for
// concurrent use.
type Cluster interface {
	ops.Sender
	preflight.Asker
	Status(context.Context) (client.Status, error)
	Survey(context.Context) (client.Status, error)
	UndrainNode(context.Context, wire.NodeID) error
}

// Request says which nodes are lost, and which losses the operator accepts.
type Request struct {
	// Gone lists the lost nodes. It may be empty if the nodes that lost their disks have rejoined.
	// The recovery refuses if one of them answers. The caller must be sure that none runs out of
	// its reach.
	Gone []wire.NodeID
	// LostDisks lists the nodes that wait on an empty data directory, or on an older copy, and
	// whose registered one is lost. They stay members, and join. One that runs is left alone, and
	// naming it says that the machine which it has replaced is off.
	LostDisks []wire.NodeID
	// DryRun only makes the plan, and changes nothing.
	DryRun bool
	// AcceptEmpty allows a group of package kv to be replaced by an empty one, if it has no replica
	// left and the backup cannot bring it back.
	AcceptEmpty bool
	// WithoutBackup recovers from the survivors' state even if the backup has later writes, or
	// cannot be read. It also accepts the loss of the restrictions that cannot be taken from there.
	WithoutBackup bool
	// AcceptLoss goes on in spite of the losses that no repetition avoids: the restrictions that a
	// damaged catalog had or that the cluster rejects, the replicas that a StalledError names, and
	// the files of a program's machine whose group AcceptEmpty replaces.
	AcceptLoss bool
	// Timeout bounds each request to the cluster. Zero means a minute.
	Timeout time.Duration
	// Confirm is called with the plan before any change, unless there is nothing to do. If it
	// returns an error, the recovery ends. If Confirm is nil, the plan is accepted.
	Confirm func(*Result) error
	// Backup restores the groups whose newest state is in the backup. If it is nil, those groups
	// are not recovered.
	Backup Backup
	// Intercept, if set, wraps the recovery's client, so that a test sees its requests.
	Intercept func(*client.Client) Cluster
}

// lostNodes returns the nodes to which the recovery sends no request.
func (q Request) lostNodes() []wire.NodeID { return slices.Concat(q.Gone, q.LostDisks) }

// Backup is the part of a recovery that reads the backup. The notes that its methods return are
// shown to the operator.
type Backup interface {
	// Begin is called first, with the request of the recovery.
	Begin(Request)
	// Locate describes the place that the operator has named, and returns the zero value if the
	// nodes are to use the one in their settings.
	Locate(ctx context.Context) (ops.BackupLocation, error)
	// Check is called for each plan, and changes nothing in the cluster. groups are those that the
	// plan restores from the backup, and may be empty. Check sets Problem in each that cannot be
	// restored, and Done in each that needs nothing. An error refuses the whole recovery.
	Check(ctx context.Context, groups []*ops.GroupRecovery) (BackupPlan, error)
	// Restrict repeats the changes that keep clients out, such as revocations, if the backup has
	// them and the recovered catalog has lost them. It runs once group 0 is back, before any other
	// group. An error does not stop the recovery, but is returned at its end.
	Restrict(ctx context.Context) (notes []string, _ error)
	// HoldBack sets Problem in each of the groups that may lack a restriction, because the last
	// call of Restrict has failed.
	HoldBack(groups []*ops.GroupRecovery)
	// LostKeyspaces returns the keyspaces that lost changes of the catalog have created or
	// restored, as the last call of Check or Restrict has found them.
	LostKeyspaces() []ops.BackupCopy
	// Restore restores groups from the backup, and sets Done or Problem in each. It runs
	// concurrently with the recoveries in place, and only if some of the groups have no Problem.
	Restore(ctx context.Context, groups []*ops.GroupRecovery) (notes []string)
	// Finish runs last, if all groups are back.
	Finish(ctx context.Context) (notes []string, _ error)
}

// BackupPlan is what Backup.Check finds besides the state of each group.
type BackupPlan struct {
	// Notes are for the operator.
	Notes []string
	// Restricts says that Backup.Restrict would repeat a revocation, another restriction, or the
	// end of a keyspace's expiry.
	Restricts bool
	// Unreadable says why the command cannot read what the recovery needs of the backup, or is nil.
	// It wraps ErrBackupUnreadable, and refuses a recovery that has not begun.
	Unreadable error
	// Failure says why the survivors have not shown their own catalog, so that Restricts could not
	// be determined. That refuses nothing, because it may last until group 0 is back. The next plan
	// and Backup.Restrict try again.
	Failure string
}

// Result is the plan of a recovery, or its outcome. The embedded ops.Recovery describes group 0,
// and its Done says that group 0 works without the lost nodes.
type Result struct {
	ops.Recovery
	// Groups describes the other groups that had no quorum, and the keyspaces that the catalog has
	// lost but the backup still has.
	Groups []ops.GroupRecovery `json:"groups,omitzero"`
	// BackupError says why the backup could not be compared with the survivors.
	BackupError string   `json:"backup_error,omitzero"`
	Notes       []string `json:"notes,omitzero"`
}

// ErrBackupUnreadable refuses a recovery, unless Request.WithoutBackup is set. Remedy says what the
// operator can do about it.
var ErrBackupUnreadable = errors.New("the backup cannot be read, and may have writes that the survivors lack")

// RefusedPlanError says that the plan is complete, but would lose something that the operator has
// not accepted.
type RefusedPlanError struct{ Err error }

// Error returns the text of the refusal.
func (e *RefusedPlanError) Error() string { return e.Err.Error() }

// Unwrap returns the refusal.
func (e *RefusedPlanError) Unwrap() error { return e.Err }

// BegunError says that a step has failed when the recovery may already have changed the cluster, by
// shutting the lost nodes out.
type BegunError struct{ Err error }

// Error returns the text of the step's error.
func (e *BegunError) Error() string { return e.Err.Error() }

// Unwrap returns the step's error.
func (e *BegunError) Unwrap() error { return e.Err }

// IncompleteError says that a recovery has run, but that Groups are not recovered. The field
// Problem of each says why.
type IncompleteError struct{ Groups []ops.GroupRecovery }

// Error names the first group.
func (e *IncompleteError) Error() string {
	first := &e.Groups[0]
	if len(e.Groups) == 1 {
		return fmt.Sprintf("%s is not recovered: %s", first.Name(), first.Problem)
	}
	return fmt.Sprintf("%d groups are not recovered, among them %s: %s", len(e.Groups), first.Name(), first.Problem)
}
