package aside

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	nodeaside "flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// row is the JSON form of an ops.Aside.
type row struct {
	Node    wire.NodeID      `json:"node"`
	Path    string           `json:"path"`
	Kind    string           `json:"kind"`
	Reason  string           `json:"reason,omitzero"`
	Bytes   int64            `json:"bytes"`
	Time    time.Time        `json:"time"`
	Groups  []ops.AsideGroup `json:"groups"`
	Omitted int              `json:"omitted_groups,omitzero"`
	Problem string           `json:"problem,omitzero"`
}

func rowOf(a ops.Aside) row {
	return row{
		Node:    a.Node,
		Path:    a.Path,
		Kind:    a.Kind,
		Reason:  a.Reason,
		Bytes:   a.Bytes,
		Time:    a.Time().Truncate(time.Second),
		Groups:  append([]ops.AsideGroup{}, a.Groups...),
		Omitted: a.Omitted,
		Problem: a.Problem,
	}
}

// list runs "flotilla aside list". If a node does not answer, it prints what the others keep and
// then fails, so that no script takes a short list for a whole one.
func list(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	const needsNode = false
	return withTarget(ctx, sh, s, needsNode, func(ctx context.Context, t target) (err error) {
		var found kept.Survey
		if t.stopped != nil || t.node != wire.NoNode {
			found.Items, err = t.items(ctx)
		} else {
			found, err = kept.AskAll(ctx, t.nodes, ops.AsideQuery{})
		}
		if err != nil {
			return err
		}
		if err := printItems(sh, t.mode, found.Items); err != nil {
			return err
		}

		if slices.ContainsFunc(found.Items, hasNodesLog) {
			sh.PrintNotes([]string{"a folder with a node's log may also have writes of any keyspace that was deleted " +
				"or had left the node before, which this list cannot show"})
		}

		var gaps []error
		for _, u := range found.Unasked {
			gaps = append(gaps, fmt.Errorf("node %d could not be asked: %s", u.Node, reasonOf(u.Err)))
		}
		if len(gaps) > 0 {
			return exit.Named(exit.Unavailable, "incomplete", errors.Join(gaps...), "the list has only the other nodes")
		}
		return nil
	})
}

// hasNodesLog reports whether item has the log that all groups of its node have shared.
func hasNodesLog(item ops.Aside) bool {
	return item.Kind == "folder" && nodeaside.Reason(item.Reason).TakesNodesLog()
}

// reasonOf returns the words of a node's refusal, without those that the client puts around it.
func reasonOf(err error) string {
	if refusal, ok := errors.AsType[*wire.Error](err); ok && refusal.Detail != "" {
		return refusal.Detail
	}
	return err.Error()
}

// printItems prints a line for each status of each item.
func printItems(sh *shell.Shell, mode string, items []ops.Aside) error {
	var rows []row
	table := shell.NewTable("node", "path", "size", "since", "reason", "status", "data of")
	table.Minor("since", "size", "reason")
	for _, item := range items {
		r := rowOf(item)
		rows = append(rows, r)
		addLine := func(status ops.AsideStatus, data string) {
			table.Row(r.Node, r.Path, phrase.Size(r.Bytes), r.Time.Format(time.RFC3339),
				cmp.Or(r.Reason, r.Kind), status, data)
		}
		for _, groups := range kept.ByStatus(item.Groups) {
			addLine(groups[0].Status, kept.NameGroups(groups).Long)
		}
		if item.Omitted > 0 {
			addLine("-", phrase.Plural(item.Omitted, "further group"))
		}
		if item.Problem != "" {
			addLine(ops.AsideUnchecked, "not known: "+item.Problem)
		} else if len(item.Groups) == 0 {
			addLine("-", "-")
		}
	}
	return shell.PrintRows(sh, mode, rows, table)
}
