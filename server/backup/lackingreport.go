package backup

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
	"flotilla/server/backup/internal/records"
)

// This file shows the operator which writes of earlier lives the cluster lacks (see lacking.go),
// and takes the decision about them.

// lackingService passes ops.ShowLacking and ops.SettleLacking on to the leader of group 0.
var lackingService = peerrpc.NewService(
	"backup.lacking", peerrpc.Record[lackingCall](&codec), peerrpc.Record[ops.LackingList](&codec),
)

// lackingCall is the request of lackingService.
type lackingCall struct {
	Selection ops.LackingRequest
	Settles   bool
}

func (s *Shipper) handleShowLacking(ctx context.Context, q ops.LackingRequest) (ops.LackingList, error) {
	return s.callLacking(ctx, lackingCall{Selection: q})
}

func (s *Shipper) handleSettleLacking(ctx context.Context, q ops.LackingRequest) (ops.LackingList, error) {
	return s.callLacking(ctx, lackingCall{Selection: q, Settles: true})
}

var errNoCatalogLeader = &wire.Error{Code: wire.CodeNoLeader, Detail: "that needs a leader of group 0"}

func (s *Shipper) callLacking(ctx context.Context, q lackingCall) (ops.LackingList, error) {
	meta, _ := s.host.Replica(wire.MetadataGroup)
	if !s.catalogHasLeader() {
		return ops.LackingList{}, errNoCatalogLeader
	}
	return lackingService.Call(ctx, s.host, meta.Leader, q)
}

// serveLacking lists the selected entries, and removes them if the call settles them. It reviews
// the record first, so that the answer does not depend on when watchLacking has last run.
func (s *Shipper) serveLacking(ctx context.Context, _ flotilla.NodeID, q lackingCall) (list ops.LackingList, _ error) {
	unlock, err := s.lacking.lock(ctx)
	if err != nil {
		return list, err
	}
	defer unlock()
	view := s.host.View()
	if !s.leads(wire.MetadataGroup) {
		return list, errNoCatalogLeader
	} else if view.Backup().IsZero() {
		return list, nil
	}

	err = s.reviewLacking(ctx, view.Backup(), func(record *lackingRecord) (mustBeStored bool) {
		selected := slices.DeleteFunc(record.lacking(view), func(k ops.Lacking) bool { return !q.Selection.Selects(k) })
		list.Keyspaces = selected[:min(len(selected), ops.MaxGroupsPerRequest)]
		list.More = uint64(len(selected) - len(list.Keyspaces))
		// The operator has not seen an undecided entry, so only its life and its name settle it.
		isNamed := q.Selection.Life != "" && q.Selection.Keyspace != ""
		record.settle(func(e records.LackingEntry) bool {
			if q.Selection.Group != 0 && !isRestoredBy(e, q.Selection, view.Backup().To) {
				return false
			}
			return q.Settles && (e.Lacks || isNamed) && q.Selection.Selects(describeEntry(e, view))
		})
		return true
	})
	if err != nil {
		return list, &wire.Error{
			Code:   wire.CodeConflict,
			Detail: fmt.Sprintf("node %d cannot use %s: %.300v", s.host.NodeID(), view.Backup().To, err),
		}
	}

	// Right after a recovery, the life may be about to be left, and has no entries yet. The caller
	// tries again after this code.
	isPresent := q.Selection.Life == cmp.Or(view.Backup().Life, s.cluster().String())
	if q.Settles && isPresent && !s.isReconciled(view) {
		return list, &wire.Error{Code: wire.CodeNoLeader, Detail: "the backup has yet to be checked against the recovery"}
	}
	return list, nil
}

// isRestoredBy reports whether the state that a restore has read has the writes of e. present is
// the backup's present place.
//
// A revert reuses revisions, so a higher one counts only in e's own life. That takes the same
// place, and a life to which the cluster has not returned. Any other place must have e's very end.
func isRestoredBy(e records.LackingEntry, q ops.LackingRequest, present string) bool {
	isSameLife := cmp.Or(q.Place, present) == cmp.Or(e.Place, present) && !(e.Own && e.Place == present)
	isSameEnd := q.Revision == e.End.Revision && q.Time == e.End.Last
	return q.Group == e.End.Group && (isSameEnd || (isSameLife && q.Revision >= e.End.Revision))
}

func describeEntry(e records.LackingEntry, view *catalog.View) ops.Lacking {
	k := ops.Lacking{
		Keyspace:  e.End.Name,
		Life:      e.Life.String(),
		Place:     e.Place,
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
	// Lives at several places may have the same id, and so the same name for a copy.
	for {
		if _, isTaken := view.NameHolder(k.CopyName()); !isTaken {
			return k
		}
		k.Copies++
	}
}

// lacking returns the entries that show a loss. The groups of a life that are not keyspaces share
// one. r may be nil.
func (r *lackingRecord) lacking(view *catalog.View) (list []ops.Lacking) {
	if r == nil {
		return nil
	}
	nameless := map[ops.Lacking]int{}
	for _, e := range r.Entries {
		if !e.Lacks {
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

// describeLeftBehind returns the one warning about all that earlier lives have and the cluster
// lacks. An unfinished recovery comes first, because it may have lost revocations.
func (s *Shipper) describeLeftBehind(view *catalog.View) (text phrase.Phrase, next phrase.Step, found bool) {
	text, next, isUnfinished := s.leftBehind.describe(view)
	list := s.lacking.shown.Load().lacking(view)
	if len(list) == 0 {
		return text, next, isUnfinished
	}
	lacks, advice := describeLacking(list), adviseOnLacking(list, len(view.Backup().Recipients) > 0)
	if isUnfinished {
		both := phrase.Next(next.Name, next.String()+"; also "+advice, next.Target)
		return phrase.Of("%s; and %s", text, lacks), both, true
	}
	return lacks, phrase.Next("restore_or_settle", advice, list[0].Keyspace), true
}

func describeLacking(list []ops.Lacking) phrase.Phrase {
	var certain, possible []ops.Lacking
	var parts []phrase.Phrase
	for _, k := range list {
		switch {
		case k.Moved:
			parts = append(parts, phrase.Of("the backup has continued at %s, in a timeline that the cluster lacks", k.Place))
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

func describeWrites(verb string, list []ops.Lacking) phrase.Phrase {
	var lives, names []string
	for _, k := range list {
		lives = append(lives, k.Life)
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
	slices.Sort(lives)
	return phrase.Of("the backup's earlier timeline %s holds acknowledged writes that the cluster %s, in %s",
		strings.Join(slices.Compact(lives), " or "), phrase.Words(verb), phrase.Join(parts, ", and in "))
}

func adviseOnLacking(list []ops.Lacking, isEncrypted bool) string {
	advice := fmt.Sprintf("get them with `%s`", list[0].Command())
	if list[0].Moved {
		advice = fmt.Sprintf("see what is there with `%s`; once `flotilla backup configure` has moved the backup there again, "+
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
