package server

import (
	"context"
	"fmt"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// handlers binds each row of package ops to the code that carries it out. A new operation is bound
// with command, unless a part of the node registers its handler.
var handlers = byRow(append(partHandlers(),
	onNode(ops.AddNode, addNode).withAuditTarget(adminText),
	onNode(ops.RemoveNode, removeNode(flotilla.Gently)),
	onNode(ops.ForceRemoveNode, removeNode(flotilla.Force)),
	onNode(ops.DrainNode, drainNode),
	onNode(ops.UndrainNode, undrainNode),
	onNode(ops.MoveNode, moveNode).withAuditTarget(adminText),
	onNode(ops.JoinToken, joinToken),
	onNode(ops.CreateGroup, createGroup).withAuditTarget(adminText),
	onNode(ops.DeleteGroup, deleteGroup((*flotilla.Admin).DeleteGroup)),
	onNode(ops.ForceDeleteGroup, deleteGroup((*flotilla.Admin).ForceDeleteGroup)),
	onNode(ops.Transfer, transferLeader),
	onNode(ops.Snapshot, writeSnapshot),
	onNode(ops.Settings, readSettings),
	onNode(ops.Set, changeSetting).withAuditTarget(adminText),
	onNode(ops.Revoke, changeRevocation((*flotilla.Admin).Revoke)).withAuditTarget(revocationText),
	onNode(ops.Unrevoke, changeRevocation((*flotilla.Admin).Unrevoke)).withAuditTarget(revocationText),
	direct(ops.Revocations, listRevocations),

	direct(ops.ListKeyspaces, listKeyspaces),
	direct(ops.ShowKeyspace, showKeyspace),
	direct(ops.ReadAccess, readAccess),
	onKeyspace(ops.CreateKeyspace, createKeyspace),
	onKeyspace(ops.KeyspaceSettings, readKeyspaceSettings),
	keyspaceChange(ops.DeleteKeyspace, afterLinkCheck(ops.Links.BeforeDelete, deleteKeyspace)),
	keyspaceChange(ops.ForceDeleteKeyspace, forceDeleteKeyspace),
	keyspaceChange(ops.DeleteAndRevoke, afterLinkCheck(ops.Links.BeforeDelete, deleteAndRevoke(flotilla.Gently))),
	keyspaceChange(ops.ForceDeleteAndRevoke, deleteAndRevoke(flotilla.Force)),
	keyspaceChange(ops.SetQuota, setQuota).withAuditTarget(quotaText),
	keyspaceChange(ops.SetKeyspace, changeKeyspaceSetting).withAuditTarget(payloadText),
	keyspaceChange(ops.Trust, trust).withAuditTarget(trustedText),
	keyspaceChange(ops.Distrust, distrust).withAuditTarget(distrustedText),
	keyspaceChange(ops.OpenKeyspace, openKeyspace),
	keyspaceChange(ops.CloseKeyspace, closeKeyspace),
	keyspaceChange(ops.Suspend, afterLinkCheck(ops.Links.BeforeSuspend, suspendKeyspace)),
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
	command(ops.DebugBundle, debugBundle, bundleText),
	command(ops.ListRevokedNames, listRevokedNames, nil),
	command(ops.Confirm, confirmCatalog, nil),
	command(ops.ShowUpgrade, showUpgrade, nil),
	command(ops.FinalizeUpgrade, finalizeUpgrade, nil),
	command(ops.PlanTrust, planTrust, trustingText),
	command(ops.MoveClients, moveClients, trustingText),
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
	command(ops.PlanRecovery, planRecovery, goneText),
	command(ops.Recover, recoverCatalog, goneText),
	command(ops.PlanGroups, planGroups, nil),
	command(ops.RecoverGroups, recoverGroups, lostGroupsText),
	command(ops.PlanGroupRecovery, planGroupRecovery, lostGroupText),
	command(ops.RecoverGroup, recoverGroup, lostGroupText),
	command(ops.SetIssuers, setIssuers, issuersText),
)...)

// showUpgrade reports the upgrade level and the nodes' versions. It catches up with group 0 if it
// can, but answers without a quorum too, since an upgrade may be the reason that there is none.
func showUpgrade(ctx context.Context, t *task, _ ops.None) (ops.Upgrade, error) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout/2)
	defer cancel()
	// An empty query of group 0 brings this node's catalog up to date.
	_, catchUpErr := t.host().Group(wire.MetadataGroup).Query(ctx, nil)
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
	for l := u.Level + 1; l <= level.Top; l++ {
		reply.PendingFeatures = append(reply.PendingFeatures, fmt.Sprintf("level %d (flotilla %s): %s",
			l, l.Release(), l.Summary()))
	}
	return reply, nil
}

func finalizeUpgrade(ctx context.Context, t *task, q ops.None) (ops.Upgrade, error) {
	if err := t.host().Admin().FinalizeUpgrade(ctx); err != nil {
		return ops.Upgrade{}, err
	}
	return showUpgrade(ctx, t, q)
}
