package timeline

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/phrase"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// The last step in handling missing writes is to show them to the operator, who restores or settles
// them.

// missingWritesService forwards ops.ShowMissingWrites and ops.SettleMissingWrites to the leader of
// group 0.
var missingWritesService = peerrpc.NewService(
	"backup.lacking",
	peerrpc.Record[MissingWritesCall](&local.Codec),
	peerrpc.Record[ops.MissingWritesList](&local.Codec),
)

// MissingWritesCall is the request of missingWritesService.
type MissingWritesCall struct {
	Selection ops.MissingWritesRequest
	Settles   bool
}

func (w *MissingWrites) handleShowMissingWrites(
	ctx context.Context,
	q ops.MissingWritesRequest,
) (ops.MissingWritesList, error) {
	return w.CallMissingWrites(ctx, MissingWritesCall{Selection: q})
}

// HandleSettleMissingWrites ends the warning about the selected writes, and returns them.
func (w *MissingWrites) HandleSettleMissingWrites(
	ctx context.Context,
	q ops.MissingWritesRequest,
) (ops.MissingWritesList, error) {
	return w.CallMissingWrites(ctx, MissingWritesCall{Selection: q, Settles: true})
}

var errNoCatalogLeader = &wire.Error{
	Code:   wire.CodeNoLeader,
	Detail: "listing or settling missing writes needs a leader of group 0",
}

// CallMissingWrites sends q to the leader of group 0, which keeps the record.
func (w *MissingWrites) CallMissingWrites(ctx context.Context, q MissingWritesCall) (ops.MissingWritesList, error) {
	meta, _ := w.Host.Replica(wire.MetadataGroup)
	if !w.CatalogHasLeader() {
		return ops.MissingWritesList{}, errNoCatalogLeader
	}
	return missingWritesService.Call(ctx, w.Host, meta.Leader, q)
}

// serveMissingWrites lists the selected entries, and removes them if the call settles them. It
// reviews the record first, so that the answer does not depend on when watchMissingWrites last ran.
func (w *MissingWrites) serveMissingWrites(
	ctx context.Context,
	_ flotilla.NodeID,
	q MissingWritesCall,
) (list ops.MissingWritesList, _ error) {
	unlock, err := w.lock(ctx)
	if err != nil {
		return list, err
	}
	defer unlock()
	view := w.Host.View()
	if !w.Leads(wire.MetadataGroup) {
		return list, errNoCatalogLeader
	} else if view.Backup().IsZero() {
		return list, nil
	}

	err = w.reviewMissingWrites(ctx, view.Backup(), func(record *missingWritesRecord) (mustBeStored bool) {
		selected := slices.DeleteFunc(record.missingWrites(view), func(k ops.MissingWrites) bool {
			return !q.Selection.Selects(k)
		})
		list.Keyspaces = selected[:min(len(selected), ops.MaxGroupsPerRequest)]
		list.More = uint64(len(selected) - len(list.Keyspaces))
		// An undecided entry was never shown to the operator. So it is settled only by a request
		// that names both its timeline and its keyspace.
		isNamed := q.Selection.Timeline != "" && q.Selection.Keyspace != ""
		record.settle(func(e records.MissingWritesEntry) bool {
			if q.Selection.Group != 0 && !isRestoredBy(e, q.Selection, view.Backup().To) {
				return false
			}
			return q.Settles && (e.Confirmed || isNamed) && q.Selection.Selects(describeEntry(e, view))
		})
		return true
	})
	if err != nil {
		return list, &wire.Error{
			Code:   wire.CodeConflict,
			Detail: fmt.Sprintf("node %d cannot use %s: %.300v", w.Host.NodeID(), view.Backup().To, err),
		}
	}

	// Right after a recovery, the cluster may be about to leave the timeline, and no entries exist
	// for it yet. The caller retries after this code.
	isPresent := q.Selection.Timeline == cmp.Or(view.Backup().Timeline, w.Cluster().String())
	if q.Settles && isPresent && !w.reconciler.IsReconciled(view) {
		return list, &wire.Error{
			Code:   wire.CodeNoLeader,
			Detail: "the backup is not yet checked against the recovered catalog",
		}
	}
	return list, nil
}

// isRestoredBy reports whether the state that a restore read contains the writes of e. present is
// the backup's present location.
//
// A revert reuses revisions, so a higher revision counts only within e's own timeline: at the same
// location, and only if the cluster did not return to that timeline. A state from anywhere else
// must end exactly where e does.
func isRestoredBy(e records.MissingWritesEntry, q ops.MissingWritesRequest, present string) bool {
	isSameTimeline := cmp.Or(q.Location, present) == cmp.Or(e.Location, present) && !(e.Own && e.Location == present)
	isSameEnd := q.Revision == e.End.Revision && q.Time == e.End.Last
	return q.Group == e.End.Group && (isSameEnd || (isSameTimeline && q.Revision >= e.End.Revision))
}

func describeEntry(e records.MissingWritesEntry, view *catalog.View) ops.MissingWrites {
	k := ops.MissingWrites{
		Keyspace:  e.End.Name,
		Timeline:  e.Timeline.String(),
		Location:  e.Location,
		Endpoint:  e.Endpoint,
		Uncertain: e.Uncertain,
		Moved:     e.Note != "",
	}
	if k.Keyspace == "" {
		return k
	}
	k.Revision, k.Time = e.End.Revision, e.End.Last
	_, k.NameTaken = view.Keyspace(k.Keyspace)
	if e.Superseded {
		k.Superseded = e.End.Group
	}
	// Timelines at several locations may share an id, and so suggest the same name for a copy.
	for {
		if _, isTaken := view.NameOwner(k.CopyName()); !isTaken {
			return k
		}
		k.Copies++
	}
}

// missingWrites returns the entries that show a loss. All groups of a timeline that are not
// keyspaces share one element. r may be nil.
func (r *missingWritesRecord) missingWrites(view *catalog.View) (list []ops.MissingWrites) {
	if r == nil {
		return nil
	}
	nameless := map[ops.MissingWrites]int{}
	for _, e := range r.Entries {
		if !e.Confirmed {
			continue
		}
		k := describeEntry(e, view)
		if k.Keyspace == "" {
			certain := k
			certain.Uncertain = false
			if i, isListed := nameless[certain]; isListed {
				list[i].Uncertain = list[i].Uncertain && k.Uncertain
				continue
			}
			nameless[certain] = len(list)
		}
		list = append(list, k)
	}
	return list
}

// DescribeLeftBehind returns a single warning about everything that earlier timelines contain and
// the cluster does not. An unfinished recovery comes first, because it may have lost revocations.
func (w *MissingWrites) DescribeLeftBehind(view *catalog.View) (text phrase.Phrase, next phrase.Step, found bool) {
	text, next, isUnfinished := w.leftBehind.describe(view)
	list := w.shown.Load().missingWrites(view)
	if len(list) == 0 {
		return text, next, isUnfinished
	}
	missing, advice := describeMissingWrites(list), adviseOnMissingWrites(list, len(view.Backup().Recipients) > 0)
	if isUnfinished {
		both := phrase.Next(next.Name, next.String()+"; also "+advice, next.Target)
		return phrase.Of("%s; and %s", text, missing), both, true
	}
	return missing, phrase.Next("restore_or_settle", advice, list[0].Keyspace), true
}

func describeMissingWrites(list []ops.MissingWrites) phrase.Phrase {
	var certain, possible []ops.MissingWrites
	var parts []phrase.Phrase
	for _, k := range list {
		switch {
		case k.Moved:
			moved := phrase.Of("the backup continued at %s, in a timeline that the cluster does not know", k.Location)
			parts = append(parts, moved)
		case k.Uncertain:
			possible = append(possible, k)
		default:
			certain = append(certain, k)
		}
	}
	if len(certain) > 0 {
		parts = append(parts, describeWrites("lacks", certain))
	}
	if len(possible) > 0 {
		parts = append(parts, describeWrites("may lack", possible))
	}
	return phrase.Join(parts, "; and ")
}

func describeWrites(verb string, list []ops.MissingWrites) phrase.Phrase {
	var timelines, names []string
	for _, k := range list {
		timelines = append(timelines, k.Timeline)
		if k.Keyspace != "" {
			names = append(names, k.Keyspace)
		}
	}
	var parts []phrase.Phrase
	if len(names) > 0 {
		parts = append(parts, phrase.Keyspaces(slices.Compact(slices.Sorted(slices.Values(names)))))
	}
	if len(names) < len(list) {
		parts = append(parts, phrase.Words("the catalog, or groups that are not keyspaces"))
	}
	slices.Sort(timelines)
	return phrase.Of("the backup's earlier timeline %s holds acknowledged writes that the cluster %s, in %s",
		strings.Join(slices.Compact(timelines), " or "), phrase.Words(verb), phrase.Join(parts, ", and in "))
}

func adviseOnMissingWrites(list []ops.MissingWrites, isEncrypted bool) string {
	advice := fmt.Sprintf("get them with `%s`", list[0].Command())
	if list[0].Moved {
		advice = fmt.Sprintf("see what is there with `%s`; "+
			"once `flotilla backup configure` has moved the backup there again, "+
			"this warning names each keyspace and its command", list[0].Command())
	} else if isEncrypted {
		advice += " and --identity"
	}
	if list[0].Keyspace == "" && !list[0].Moved {
		advice += ", at a new node that becomes a separate cluster"
	}
	if len(list) > 1 {
		return advice + "; `flotilla backup settle --dry-run` prints the commands for all, " +
			"and without that flag ends this warning"
	}
	return advice + ", or do without them: `flotilla backup settle` ends this warning"
}
