package flotilla

import "context"

// Lost names what a cluster has lost for good.
type Lost struct {
	// Nodes are removed from the cluster, and their ids are refused from then on.
	Nodes []NodeID
	// Disks are the nodes that stay members, and wait on an empty data directory or on an older
	// copy (Health.Waiting). One that has joined is left alone.
	Disks []NodeID
}

// Recovered is the result of Host.Recover. Its lists are sorted by group.
type Recovered struct {
	// Groups had no quorum, and have gone on from a survivor. Group 0 may be among them. A group
	// that an earlier call has recovered is not listed again.
	Groups []RecoveredGroup
	// Failed are the groups that do not serve.
	Failed []FailedGroup
	// Unknown are the groups whose creation is lost, although a survivor has a replica. That
	// replica is kept, and the id is never used again.
	Unknown []GroupID
}

// RecoveredGroup says which log a group has gone on from.
type RecoveredGroup struct {
	Group GroupID
	// From is the survivor with the most up-to-date replica, and KeptUpTo the end of its log. The
	// group has lost any later entries.
	From     NodeID
	KeptUpTo Index
}

// FailedGroup is a group that Host.Recover has not brought back.
type FailedGroup struct {
	Group GroupID
	// Problem says why, and what to do next.
	Problem string
}

// Recover makes the cluster go on from the nodes that are left, after it has lost so many that
// groups have no quorum. Each such group, group 0 included, keeps its id and continues from its
// most up-to-date replica. No state is copied, and a machine of the program gets no command for
// it. The groups then grow again, as far as there are nodes for their replicas. The machine of
// package kv gets a command that raises its revision, and so does one that holds such a machine and
// answers its queries.
//
// Writes that no survivor has received are lost, and the call cannot be undone. So use it only if
// the nodes or their disks are lost for good, and make sure that the old machines are off.
//
// Call it at any node that has its data, while all others run. That node need not be ready. If the
// lost nodes have been removed, or their disks given up, lost may be empty. The call may be
// interrupted and repeated, also at several nodes at once.
//
// It returns nil once every group has committed an entry again. With CodeUnsafe or CodeBadRequest,
// nothing has changed. It refuses in this way if:
//   - a node in lost.Nodes answers, or a node that is not named does not;
//   - a survivor runs a version before 0.11;
//   - no group would come back, and a named node may have the only intact replica of one;
//   - the node has keyspaces, which `flotilla cluster recover` compares with their backup.
//
// With CodeUnknownOutcome, the recovery has begun. A group is left as it is, and listed in Failed,
// if it has no replica left, if a survivor's replica is out of service, or if a replica that would
// be passed over cannot be set aside. The other groups are recovered all the same.
func (h *Host) Recover(ctx context.Context, lost Lost) (Recovered, error) {
	out, err := h.impl().Recover(ctx, lost.Nodes, lost.Disks)
	result := Recovered{Unknown: out.Unknown}
	for _, g := range out.Recovered {
		result.Groups = append(result.Groups, RecoveredGroup{Group: g.Group, From: g.Source, KeptUpTo: g.KeptUpTo})
	}
	for _, g := range out.Failed {
		result.Failed = append(result.Failed, FailedGroup{Group: g.Group, Problem: g.Problem})
	}
	return result, err
}
