package server

import (
	"context"
	"fmt"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/server/keyspaces"
)

// handlers maps each administrative operation, which is a row of the table in package ops, to the
// code that carries it out. These functions make the entries:
//   - onNode: an operation on nodes, groups or settings.
//   - direct: the function makes the whole reply itself.
//   - onKeyspace: an operation on a keyspace that replies with a group and a text.
//   - keyspaceChange: an operation on a keyspace that only succeeds or fails.
//   - importing and streaming: a long operation that may read a file from the client, or write one
//     to it.
//   - command: an operation with its own types of request and reply. Use this for a new operation,
//     unless it belongs to an optional part of the node, which brings its own handlers (parts.go).
//
// The argument of withAuditTarget, and the last argument of command, describe a request for the
// audit log. They may be left out or nil.
//
// The functions receive a task, which is the client's request at this node.
var handlers = byRow(
	onNode(ops.AddNode, addNode).withAuditTarget(adminText),
	onNode(ops.RemoveNode, removeNode(steward.Gently)),
	onNode(ops.ForceRemoveNode, removeNode(steward.Force)),
	onNode(ops.DrainNode, drainNode),
	onNode(ops.UndrainNode, undrainNode),
	onNode(ops.MoveNode, moveNode).withAuditTarget(adminText),
	onNode(ops.JoinToken, joinToken),
	onNode(ops.CreateGroup, createGroup).withAuditTarget(adminText),
	onNode(ops.DeleteGroup, deleteGroup((*steward.Admin).DeleteGroup)),
	onNode(ops.ForceDeleteGroup, deleteGroup((*steward.Admin).ForceDeleteGroup)),
	onNode(ops.Transfer, transferLeader),
	onNode(ops.Snapshot, writeSnapshot),
	onNode(ops.Settings, readSettings),
	onNode(ops.Set, changeSetting).withAuditTarget(adminText),
	onNode(ops.Revoke, changeRevocation((*steward.Admin).Revoke)).withAuditTarget(revocationText),
	onNode(ops.Unrevoke, changeRevocation((*steward.Admin).Unrevoke)).withAuditTarget(revocationText),
	direct(ops.Revocations, listRevocations),

	direct(ops.ListKeyspaces, listKeyspaces),
	direct(ops.ShowKeyspace, showKeyspace),
	direct(ops.ReadAccess, readAccess),
	onKeyspace(ops.CreateKeyspace, createKeyspace),
	onKeyspace(ops.KeyspaceSettings, readKeyspaceSettings),
	onKeyspace(ops.DeleteKeyspace, deleteKeyspace((*keyspaces.Lifecycle).Delete, steward.Gently)),
	onKeyspace(ops.ForceDeleteKeyspace, deleteKeyspace((*keyspaces.Lifecycle).Delete, steward.Force)),
	onKeyspace(ops.DeleteAndRevoke, deleteKeyspace((*keyspaces.Lifecycle).DeleteAndRevoke, steward.Gently)),
	onKeyspace(ops.ForceDeleteAndRevoke, deleteKeyspace((*keyspaces.Lifecycle).DeleteAndRevoke, steward.Force)),
	keyspaceChange(ops.SetQuota, setQuota).withAuditTarget(quotaText),
	keyspaceChange(ops.SetKeyspace, changeKeyspaceSetting).withAuditTarget(payloadText),
	keyspaceChange(ops.Trust, trust).withAuditTarget(trustedText),
	keyspaceChange(ops.Distrust, distrust).withAuditTarget(distrustedText),
	keyspaceChange(ops.OpenKeyspace, openKeyspace),
	keyspaceChange(ops.CloseKeyspace, closeKeyspace),
	keyspaceChange(ops.Suspend, suspendKeyspace),
	keyspaceChange(ops.Resume, resumeKeyspace),

	importing(ops.Import, importKeyspace),
	importing(ops.Restore, restoreKeyspace).withAuditTarget(restoredText),
	importing(ops.Copy, copyKeyspace).withAuditTarget(restoredText),
	streaming(ops.Export, exportKeyspace),
	streaming(ops.ExportStale, exportRemains),
	streaming(ops.Hash, hashKeyspace),
	streaming(ops.BackupSettings, readBackupSettings),
	streaming(ops.ConfigureBackup, configureBackup).withAuditTarget(backupText),

	command(ops.ShowAccess, showAccess, nil),
	command(ops.HowToConnect, howToConnect, nil),
	command(ops.Describe, describeDeclared, nil),
	command(ops.ShowPast, showPast, nil),
	command(ops.Diagnose, diagnoseKeyspace, nil),
	command(ops.Compact, compactKeyspace, compactText),
	command(ops.ForceQuota, forceQuota, forcedQuotaText),
	command(ops.DebugBundle, debugBundle, bundleText),
	command(ops.ListAside, listAside, nil),
	command(ops.SaveAside, saveAside, asideText),
	command(ops.ReadAside, readAside, nil),
	command(ops.DiscardAside, discardAside, asideText),
	command(ops.ListRevokedNames, listRevokedNames, nil),
	command(ops.Confirm, confirmCatalog, nil),
	command(ops.ShowUpgrade, showUpgrade, nil),
	command(ops.FinalizeUpgrade, finalizeUpgrade, nil),
	command(ops.PlanTrust, planTrust, trustRequestText),
	command(ops.MoveClients, moveClients, trustRequestText),
	command(ops.NoteMissing, noteMissing, func(q ops.MissingRequest) (keyspace, target string) {
		return q.Keyspace, ""
	}),
	command(ops.SetTenant, setTenant, func(q ops.TenantRequest) (keyspace, target string) {
		return q.Keyspace, ""
	}),
	command(ops.RepeatRevocation, repeatRevocation, func(q ops.RevocationRequest) (keyspace, target string) {
		return q.Keyspace, ""
	}),
	command(ops.ForgetName, forgetName, func(q ops.KeyspaceRequest) (keyspace, target string) {
		return q.Keyspace, ""
	}),
	command(ops.ReuseName, reuseName, func(q ops.ReuseRequest) (keyspace, target string) {
		if q.KeepCertificates {
			target = "--keep-certificates"
		}
		return q.Keyspace, target
	}),
	command(ops.CheckName, checkName, func(q ops.NameRequest) (keyspace, target string) {
		return q.Keyspace, ""
	}),
	command(ops.ListOrigins, listOrigins, nil),
	command(ops.ListGroupNames, listGroupNames, nil),
	command(ops.SetAside, setKeyspaceAside, func(q ops.KeyspaceRequest) (keyspace, target string) {
		return q.Keyspace, ""
	}),
	command(ops.PlanRecovery, planRecovery, goneText),
	command(ops.Recover, recoverCatalog, goneText),
	command(ops.PlanGroups, planGroups, nil),
	command(ops.RecoverGroups, recoverGroups, lostGroupsText),
	command(ops.DiscardLost, discardLost, lostStateText),
	command(ops.RaiseRevision, raiseRevision, lostSuccessorText),
	command(ops.RecoverGroup, recoverGroup, lostGroupText),
	command(ops.SetIssuers, setIssuers, issuersText),

	// The backup replaces these two when it is added.
	command(ops.ReviewBackup, reviewWithoutBackup, nil),
	command(ops.ShowHeartbeat, heartbeatWithoutBackup, nil),
)

// showUpgrade reports the cluster's upgrade level and the nodes' versions. The level says which
// features the cluster may use, and only an operator raises it. showUpgrade first brings its
// catalog up to date if it can. It also answers if group 0 has no quorum, since an upgrade may be
// the reason for that.
func showUpgrade(ctx context.Context, t *task, _ ops.None) (ops.Upgrade, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout/2)
	defer cancel()
	catchUpErr := inside.CatchUp(ctx, t.host().Host, catalogsync.AnyReplica)
	u := t.host().Admin().UpgradeStatus()
	reply := ops.Upgrade{
		Level:         u.Level,
		Top:           u.Top,
		OldestVersion: u.Level.Release(),
		Blocker:       u.Obstacle(),
	}
	if catchUpErr != nil {
		reply.Blocker = "group 0 does not answer, so this may be out of date: start the nodes that are down"
	}

	for _, n := range u.Nodes {
		reply.Nodes = append(reply.Nodes, ops.UpgradeNode(n))
	}
	// List what each higher level adds, up to the highest one that this program supports.
	for l := u.Level + 1; l <= level.Top; l++ {
		reply.PendingFeatures = append(reply.PendingFeatures, fmt.Sprintf("level %d (flotilla %s): %s",
			l, l.Release(), l.Summary()))
	}
	if waiting := waitingMachineVersion(t.host().View()); waiting != "" {
		reply.PendingFeatures = append(reply.PendingFeatures, waiting)
	}
	return reply, nil
}

// finalizeUpgrade raises the cluster's upgrade level, and reports the result as showUpgrade does.
func finalizeUpgrade(ctx context.Context, t *task, q ops.None) (ops.Upgrade, error) {
	if err := t.host().Admin().FinalizeUpgrade(ctx); err != nil {
		return ops.Upgrade{}, err
	}
	return showUpgrade(ctx, t, q)
}
