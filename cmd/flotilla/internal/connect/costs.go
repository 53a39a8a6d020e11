package connect

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/phrase"
)

// A command that gives something up, such as data or fault tolerance, first tells the user so. A
// cost is one sentence of that warning. This file finds the costs in a survey, which is the status
// of the cluster as all reachable nodes report it.

// CostTimeout limits the time that a command spends on finding out its costs.
const CostTimeout = 5 * time.Second

// UnknownCost returns the cost to show if the real costs could not be measured. The failure does
// not stop the command, which may be the one that repairs the cluster.
func UnknownCost(err error) []string {
	return []string{"could not determine what would be lost: " + err.Error()}
}

// Costs surveys the cluster, and returns the costs that measure finds in the result.
func (c Connection) Costs(ctx context.Context, measure func(*client.Status) []string) []string {
	ctx, cancel := context.WithTimeout(ctx, CostTimeout)
	defer cancel()
	st, err := c.Survey(ctx)
	if err != nil {
		return UnknownCost(err)
	}
	return measure(&st)
}

// faultTolerance describes the failures that a group with this many voters survives.
func faultTolerance(voters int) string {
	switch voters {
	case 1:
		return "the failure of one node then stops a group, and the loss of one disk loses its data"
	case 2:
		return "the failure of one node then stops a group"
	}
	return "a group then survives the failure of " + phrase.Plural((voters-1)/2, "node")
}

// ShrinkCosts returns the costs of reducing the given groups to at most left voters each. Groups
// that are meant to have the same number of voters at present share one sentence. If left is 0,
// there are no costs.
func ShrinkCosts(st *client.Status, groups []client.GroupStatus, left int) (costs []string) {
	nameOf := st.Names()
	// Both maps are keyed by the present number of voters. count counts the groups, and names lists
	// the keyspaces among them.
	count := map[int]int{}
	names := map[int][]string{}
	for _, g := range groups {
		if voters := len(g.WantedVoters); voters > left && left > 0 {
			count[voters]++
			if name := nameOf(g.ID); name != "" {
				names[voters] = append(names[voters], name)
			}
		}
	}

	for _, voters := range slices.Sorted(maps.Keys(count)) {
		who := phrase.Plural(count[voters], "group")
		if len(names[voters]) > 0 {
			who += " (with " + survey.Names("keyspace", names[voters]) + ")"
		}
		cost := fmt.Sprintf("this leaves %s %d of %d voters: %s", who, left, voters, faultTolerance(left))
		costs = append(costs, cost)
	}
	return costs
}

// Content returns what is lost if the named keyspaces are deleted or replaced. content describes
// the data in them. costs describes what happens to their sources, if they follow other keyspaces.
// If the survey fails, content is empty and costs says why.
func (c Connection) Content(names ...string) (content, costs []string) {
	ctx, cancel := c.OperationContext()
	defer cancel()
	costs = c.Costs(selection.With(ctx, selection.Names(names...)), func(st *client.Status) (costs []string) {
		var named []protocol.KeyspaceStatus
		for _, k := range st.Keyspaces {
			if slices.Contains(names, k.Name) {
				named = append(named, k)
				costs = append(costs, sourceCosts(k)...)
			}
		}
		content = describeContent(named)
		return costs
	})
	return content, costs
}

// describeContent says how much data the keyspaces hold, and names those whose size is unknown.
func describeContent(keyspaces []protocol.KeyspaceStatus) (content []string) {
	var keys, bytes int64
	var measured, unreported []string
	for _, k := range keyspaces {
		if k.Measured {
			keys += k.Keys
			bytes += k.SizeBytes
			measured = append(measured, k.Name)
		} else {
			unreported = append(unreported, k.Name)
		}
	}

	if bytes > 0 {
		content = append(content, fmt.Sprintf("%s, %s with their history, in %s",
			phrase.Plural(keys, "key"), progress.Size(bytes), survey.Names("keyspace", measured)))
	}
	if len(unreported) > 0 {
		content = append(content, fmt.Sprintf("all of %s, whose size no replica has reported",
			survey.Names("keyspace", unreported)))
	}
	return content
}

// sourceCosts says what becomes of k's source if k is deleted or replaced. If k has taken over from
// the source (switched) or is doing so, the alarm that stops the source's writes (its fence) may
// stay raised.
func sourceCosts(k protocol.KeyspaceStatus) []string {
	switch {
	case k.Link == nil:
		return nil
	case k.Link.State == linkwire.Switched.String():
		return []string{
			fmt.Sprintf("keyspace %s has switched: its source lacks the writes after revision %d, and its fence is not lifted",
				k.Name, k.Link.FinalRevision),
		}
	case k.Link.State == linkwire.Switching.String():
		return []string{
			fmt.Sprintf("keyspace %s is switching: its source may stay fenced until you run 'etcdctl alarm disarm' there",
				k.Name),
		}
	}
	return []string{fmt.Sprintf("keyspace %s stops following its source, which keeps its data", k.Name)}
}
