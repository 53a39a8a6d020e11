//go:build integration

package crossings

import (
	"slices"
	"strconv"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/internal/operator/failover"
)

// These are the weights of remedies, for findings that most seeds have, some have, and few have.
const common, occasional, rare = 4, 25, 150

// usualAdvice has what a long run must have followed.
var usualAdvice = []string{
	"group_leaderless/start_or_recover",
	"keyspace_fenced/move_clients",
	"keyspace_suspended/resume",
	"node_down/start_or_remove",
	"protection_missing/" + property.Backup,
	"source_unfenced/finish_all",
	"source_unreachable/fail_over",
	"upgrade_pending/finalize",
}

func remedies() []remedy { return slices.Concat(clusterRemedies, linkRemedies, siteRemedies) }

func steps(all ...string) []string { return all }

// ifCluster and ifKeyspace return the condition of a command that needs a quorum in group 0.
func ifCluster(holds func(*crossing) bool) func(*crossing, advised) bool {
	return func(w *crossing, _ advised) bool { return w.administrable() && holds(w) }
}

func ifKeyspace(holds func(*crossing, *tenant) bool) func(*crossing, advised) bool {
	return func(w *crossing, a advised) bool { return a.tenant != nil && w.works(a.tenant) && holds(w, a.tenant) }
}

// set returns the remedy that changes a setting of the cluster.
func set(step, name, value string) remedy {
	return remedy{steps(step), common, ifCluster(always), func(w *crossing, _ advised) {
		w.ask(nil, name)
		w.must(w.operator().Set(w.ctx(), name, value))
	}}
}

var clusterRemedies = []remedy{
	set("maintenance/end_maintenance", "maintenance", "none"),
	set("replacement_off/turn_on", "replace-after", "15m"),
	{steps("upgrade_pending/finalize"), common, ifCluster((*crossing).whole), func(w *crossing, _ advised) {
		w.ask(nil, levelProperty)
		w.must(errOf(ops.FinalizeUpgrade.Call(w.ctx(), w.operator(), ops.None{})))
	}},
	{
		steps("keyspace_suspended/resume", "link_suspended/resume"), occasional, ifKeyspace(anyName),
		func(w *crossing, a advised) { w.setSuspended(a.tenant, false) },
	},
	{
		steps("node_down/start_or_remove", "node_down/start_or_ask_another", "replacement_held/start_or_remove"),
		common,
		func(w *crossing, _ advised) bool { return isConnected(w) && len(w.in(down)) > 0 },
		func(w *crossing, _ advised) {
			for _, id := range w.in(down) {
				w.restart(id)
			}
			w.awaitElections()
		},
	},
	{steps("node_down/start_or_remove"), common, ifCluster(isConnected), func(w *crossing, _ advised) {
		for _, id := range w.in(down) {
			w.removeMember(id)
		}
	}},
	{steps("node_listed/start_or_remove"), occasional, ifCluster(func(w *crossing) bool {
		return isConnected(w) && len(w.in(down)) == 0
	}), func(w *crossing, _ advised) {
		// A recovery from a lagging survivor brings back a listed node that was removed.
		for _, id := range w.in(listed, removed) {
			if w.member(id).State == catalog.NodeListed {
				w.removeMember(id)
			}
		}
	}},
	{
		steps(
			"node_down/start_or_recover",
			"replacement_held/start_or_recover",
			"catalog_without_majority/start_or_recover",
			"group_leaderless/start_or_recover",
			"group_leaderless/recover_removed",
			"group_leaderless/recover_removed_and_down",
			"majority_removed/recover_removed",
			"majority_removed/recover_removed_and_down",
		),
		occasional,
		func(w *crossing, _ advised) bool { return isConnected(w) },
		(*crossing).recoverAsAdvised,
	},
	{
		steps("group_leaderless/recover_or_give_up", "majority_removed/recover_or_give_up"),
		occasional,
		func(w *crossing, _ advised) bool { return isConnected(w) },
		(*crossing).recoverOrGiveUp,
	},
	{steps("backup_left_behind/repeat_recovery"), rare, ifCluster(func(w *crossing) bool {
		return w.whole() && w.backupRuns() && !w.hasGroupWithoutReplica()
	}), (*crossing).recoverAsAdvised},
	{
		steps("backup_left_behind/restore_or_settle"), occasional, ifCluster((*crossing).isSaved),
		func(w *crossing, _ advised) { w.settle(nil) },
	},
	{
		steps("replaced_kept/copy_and_look"),
		common,
		func(w *crossing, a advised) bool {
			return a.keyspace != "" && w.whole() && !w.lacksQuorum() && !w.bucketAway
		},
		func(w *crossing, a advised) {
			w.releaseReplaced(a.keyspace)
			w.must(w.operator().DeleteKeyspace(w.ctx(), a.keyspace))
		},
	},
	{
		steps("protection_missing/" + property.Backup), occasional,
		ifCluster(func(w *crossing) bool { return !w.bucketAway }),
		func(w *crossing, _ advised) { w.configureBackup(nil) },
	},
}

// releaseReplaced is the operator's decision that a replaced keyspace is no longer needed. The
// advice to delete one leaves that decision to the operator.
func (w *crossing) releaseReplaced(name string) {
	group, _ := w.view().Keyspace(name)
	w.release(group)
}

// isConnected reports whether the nodes that do not answer are off, and not just cut off.
func isConnected(w *crossing) bool { return !w.partitioned() }

func (w *crossing) hasGroupWithoutReplica() bool {
	for g := range w.view().Live() {
		if at, _ := w.furthest(g.ID); at == nil {
			return true
		}
	}
	return false
}

// recoverAsAdvised gives up exactly the nodes that the advice names.
func (w *crossing) recoverAsAdvised(a advised) { w.recoverWithout(w.goneIn(a)) }

// recoverOrGiveUp also deletes the groups of which the recovery has found nothing.
func (w *crossing) recoverOrGiveUp(a advised) {
	for _, g := range w.recoverWithout(w.goneIn(a)) {
		switch {
		case g.From != ops.FromNothing:
		case g.Keyspace == "":
			w.must(w.operator().ForceDeleteGroup(w.ctx(), g.Group))
		default:
			w.must(w.operator().ForceDeleteKeyspace(w.ctx(), g.Keyspace))
			if slices.Contains(tenantNames, g.Keyspace) {
				w.deleted(w.tenant(g.Keyspace))
			}
		}
	}
}

// goneIn returns the nodes that the advice of a recovery names.
func (w *crossing) goneIn(a advised) (gone []flotilla.NodeID) {
	for id := range strings.SplitSeq(a.Facts.Target, ",") {
		n, err := strconv.ParseUint(id, 10, 64)
		w.must(err)
		gone = append(gone, flotilla.NodeID(n))
	}
	return gone
}

// linkRemedies are the commands for one keyspace with a source, or for one that was a source.
var linkRemedies = []remedy{
	{steps("source_members/source_members"), rare, ifKeyspace(func(w *crossing, k *tenant) bool {
		return k.follows && k.bond == sameTenant && w.canFollow(k) && w.other.whole()
	}), func(w *crossing, a advised) {
		w.ask(a.tenant, property.Link)
		a.changed = a.revision
		request := w.followRequest(a.tenant)
		request.Source.Endpoints = w.other.urls()
		w.must(errOf(w.giveFollow(a.tenant, request)))
	}},
	{
		steps("source_replaced/source_replaced"), rare, ifKeyspace((*crossing).canFollowAnew),
		func(w *crossing, a advised) { w.followAnew(a.tenant) },
	},
	{
		steps("source_replaced/declare_or_copy_anew"), rare, ifKeyspace((*crossing).canFollowAnew),
		func(w *crossing, a advised) { w.copyNextTenant(a.tenant) },
	},
	{
		steps(
			"source_unfenced/source_unfenced",
			"source_written/source_written",
			"source_unreachable/finish",
			"source_suspended/finish",
			"source_replaced/finish",
		),
		occasional,
		ifKeyspace(anyName),
		func(w *crossing, a advised) {
			if a.tenant.suspended { // finish would refuse, and name this step
				w.setSuspended(a.tenant, false)
			}
			w.must(w.callFinish(ops.FinishRequest{Keyspace: a.name, Force: true}))
			w.finished(a.tenant)
		},
	},
	{
		steps("protection_missing/" + property.Link), occasional,
		ifKeyspace(func(_ *crossing, k *tenant) bool { return !k.hasLink() }),
		func(w *crossing, a advised) {
			w.must(w.callFinish(ops.FinishRequest{Keyspace: a.name}))
		},
	},
	{steps("keyspace_fenced/move_clients"), occasional, ifKeyspace(func(w *crossing, k *tenant) bool {
		return k.fence == fenced && w.canFollow(k)
	}), func(w *crossing, a advised) {
		mayDeclare := w.declared.IsZero() && canDeclareAll(w) && w.twin(a.tenant).bond == sameTenant
		if mayDeclare {
			w.declareExcept(nil)
		} else {
			w.goBack(a.tenant)
		}
	}},
}

// followRequest is `keyspace follow NAME` without flags, which keeps the link's options.
func (w *crossing) followRequest(k *tenant) ops.FollowRequest {
	link, err := ops.ShowLink.Call(w.ctx(), w.operator(), ops.KeyspaceRequest{Keyspace: k.name})
	w.must(err)
	return ops.FollowRequest{Keyspace: k.name, Source: link.Source}
}

// canDeclareAll reports whether a declaration can name all nodes of the other site, and they run.
func canDeclareAll(w *crossing) bool { return w.canDeclare() && w.other.whole() && w.takesGroups() }

// siteRemedies are the commands for a declared standby.
var siteRemedies = []remedy{
	{
		steps("source_members/declare_members", "standby_incomplete/held_back", "protection_missing/"+property.Standby),
		rare,
		ifCluster(canDeclareAll),
		func(w *crossing, _ advised) { w.declare(nil) },
	},
	{steps("keyspace_suspended/resume_at_source"), rare, ifKeyspace(func(w *crossing, k *tenant) bool {
		return w.mustMirror() && w.acceptsSource() && w.other.works(w.twin(k))
	}), func(w *crossing, a advised) { w.other.setSuspended(w.twin(a.tenant), false) }},
	// The command asks for --ignore-writers if the URLs name too few members.
	{steps("source_unreachable/fail_over"), rare, ifCluster(func(w *crossing) bool {
		return w.sourceIsLost() && w.whole() && !w.lacksQuorum()
	}), func(w *crossing, _ advised) { w.failOver(ops.SwitchRequest{SourceLost: true, IgnoreWriters: true}) }},
	{
		steps("source_unreachable/finish_all", "source_unfenced/finish_all", "source_written/reverse_or_finish_all"),
		rare,
		ifCluster(func(w *crossing) bool { return !w.lacksQuorum() }),
		func(w *crossing, _ advised) { w.finishAll() },
	},
	{steps("source_unreachable/check_site"), occasional, ifCluster(func(w *crossing) bool {
		return w.sourceIsLost() && len(w.standbys()) == 0
	}), func(w *crossing, _ advised) {
		w.ask(nil, property.Standby)
		w.must(errOf(ops.SetStandby.Call(w.ctx(), w.operator(), catalog.Standby{})))
	}},
	{
		steps("standby_orphan/deleted_there", "standby_conflict/own_data"),
		occasional,
		// The finding is as old as the last comparison with the source.
		ifKeyspace(func(w *crossing, _ *tenant) bool { return w.mustMirror() }),
		func(w *crossing, a advised) { w.setAside(a.tenant) },
	},
	{
		steps(nameReserved),
		rare,
		func(w *crossing, a advised) bool { return a.tenant != nil && w.awaitsCopy(a.tenant) && w.mustMirror() },
		func(w *crossing, a advised) { w.reuse(a.tenant, oneOf(w, false, false, true)) },
	},
}

// finishAll is `keyspace finish --all --force`.
func (w *crossing) finishAll() {
	site, err := failover.Find(w.ctx(), w.loggingOperator(), failover.Choice{SourceLost: true})
	w.must(err)
	site.Finish(w.ctx(), ops.FinishRequest{Force: true})
	for _, t := range site.Filter(func(t *failover.Tenant) bool { return t.Switched }) {
		w.must(t.Err)
		w.finished(w.tenant(t.Name))
	}
}

// finished takes into the model that the link of a keyspace has ended.
func (w *crossing) finished(k *tenant) {
	w.ask(k, property.Link)
	k.switched, k.changed = false, k.revision
	w.awaitCatalog()
}
