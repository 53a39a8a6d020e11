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
	"flotilla/internal/link/linkwire"
	"flotilla/internal/util/phrase"
	"flotilla/server/survey"
)

// CostTimeout bounds the time that a command spends on finding its costs. A cost is a sentence that
// tells the user what the command gives up, such as data or fault tolerance.
const CostTimeout = 5 * time.Second

// UnknownCost returns the cost to show if the real costs could not be measured. The failure does
// not stop the command, which may be the one that repairs the cluster.
func UnknownCost(err error) []string {
	return []string{"could not find out how much this gives up: " + err.Error()}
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

// ShrinkCosts describes those of groups that would lose voters if each could have at most left
// voters. Groups that have the same number of voters now share one sentence.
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

// Content is for a command that deletes or replaces the named keyspaces. content describes the data
// in them. costs describe the other consequences, which concern their links to a source.
func (c Connection) Content(names ...string) (content, costs []string) {
	ctx, cancel := c.OperationContext()
	defer cancel()
	costs = c.Costs(ctx, func(st *client.Status) (costs []string) {
		var keys, bytes int64
		var measured, unreported []string
		for _, k := range st.Keyspaces {
			if slices.Contains(names, k.Name) {
				costs = append(costs, linkCosts(k)...)
			}
			switch {
			case !slices.Contains(names, k.Name):
			case k.Measured:
				keys = keys + k.Keys
				bytes = bytes + k.SizeBytes
				measured = append(measured, k.Name)
			default:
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
		return costs
	})
	return content, costs
}

// linkCosts says what becomes of the source of k if k is deleted or replaced. To switch is to take
// over from the source, and the fence is the alarm that then stops the source's writes.
func linkCosts(k protocol.KeyspaceStatus) []string {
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
