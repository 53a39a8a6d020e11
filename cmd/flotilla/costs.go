package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/internal/tenant/retention"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/survey"
)

// costTimeout bounds the time that a command spends on finding out what it gives up.
const costTimeout = 5 * time.Second

// unknownCost is the cost of a command that could not be measured. That does not stop the command, which may be what mends the cluster.
func unknownCost(err error) []string {
	return []string{"could not find out how much this gives up: " + err.Error()}
}

// costs returns what measure finds in a survey of the cluster.
func (c connection) costs(ctx context.Context, measure func(*client.Status) []string) []string {
	ctx, cancel := context.WithTimeout(ctx, costTimeout)
	defer cancel()
	st, err := c.Survey(ctx)
	if err != nil {
		return unknownCost(err)
	}
	return measure(&st)
}

// counted returns a number with its noun.
func counted[N int | int64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}

// survives says what a group with so many voters withstands.
func survives(voters int) string {
	switch voters {
	case 1:
		return "the failure of one node then stops a group, and the loss of one disk loses its data"
	case 2:
		return "the failure of one node then stops a group"
	}
	return "a group then survives the failure of " + counted((voters-1)/2, "node")
}

// shrinkCosts describes those of groups that have more voters than they are left with.
func shrinkCosts(st *client.Status, groups []client.GroupStatus, left int) (costs []string) {
	nameOf, count, names := st.Names(), map[int]int{}, map[int][]string{}
	for _, g := range groups {
		if has := len(g.WantedVoters); has > left && left > 0 {
			count[has]++
			if name := nameOf(g.ID); name != "" {
				names[has] = append(names[has], name)
			}
		}
	}
	for _, has := range slices.Sorted(maps.Keys(count)) {
		who := counted(count[has], "group")
		if len(names[has]) > 0 {
			who += " (with " + survey.Names("keyspace", names[has]) + ")"
		}
		costs = append(costs, fmt.Sprintf("this leaves %s %d of %d voters: %s", who, left, has, survives(left)))
	}
	return costs
}

// departureCosts describes what is lost if node id gives up its replicas, and the others cannot make up for it.
func departureCosts(st *client.Status, id wire.NodeID) []string {
	var leaving *client.NodeStatus
	others, zones := 0, map[string]bool{}
	for i, n := range st.Nodes {
		switch {
		case n.State != "up" && n.State != "down":
		case n.ID == id:
			leaving = &st.Nodes[i]
		default:
			others, zones[n.Zone] = others+1, true
		}
	}
	if leaving == nil || others == 0 { // it takes no replicas as it is, or the cluster refuses
		return nil
	}
	costs := shrinkCosts(st, slices.DeleteFunc(slices.Clone(st.Groups), func(g client.GroupStatus) bool {
		return g.ID == wire.MetadataGroup && (others-1)/2 >= (len(g.WantedVoters)-1)/2 // every node keeps a replica of it
	}), others)
	if leaving.Zone != "" && !zones[leaving.Zone] && !zones[""] && len(zones) < 3 {
		costs = append(costs, fmt.Sprintf("node %d is the last of zone %s: with %s left, the loss of a zone stops groups",
			id, leaving.Zone, counted(len(zones), "zone")))
	}
	return costs
}

// settingCosts describes what a new value gives up. keyspace is empty for a setting of the cluster. A wrong name or value costs
// nothing, because the cluster refuses it.
func (c connection) settingCosts(ctx context.Context, keyspace, name, value string) []string {
	value = strings.TrimSpace(value)
	if name != "replication" && name != "read-replicas" && name != "compaction" && value != "off" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, costTimeout)
	defer cancel()
	cluster, err := c.Settings(ctx)
	own := cluster
	if err == nil && keyspace != "" {
		own, err = c.KeyspaceSettings(ctx, keyspace)
	}
	if err != nil {
		return unknownCost(err)
	}
	number := func(text string) (int, error) {
		if text == "default" {
			text = cluster[name]
		}
		return strconv.Atoi(text)
	}
	was, _ := number(own[name])
	next, err := number(value)
	switch {
	case own[name] == "" || own[name] == value:
		return nil
	case name == "compaction":
		if lost := retention.Loss(keyspace, own[name], value, cluster[name]); lost != "" {
			return []string{lost}
		}
		return nil
	case name == "replace-after":
		return []string{"the replicas of a dead node are no longer replaced after " + own[name] + ": its groups stay a voter short until you remove it"}
	case name == "audit-writes":
		return []string{"the audit log no longer records the writes to keyspace " + keyspace}
	case err != nil || next < 0 || next >= was:
		return nil
	case name == "read-replicas":
		return []string{fmt.Sprintf("this leaves keyspace %s %d of %s", keyspace, next, counted(was, "read replica"))}
	}
	return c.costs(ctx, func(st *client.Status) []string { return shrinkCosts(st, c.governed(ctx, st, keyspace), next) })
}

// governed returns the groups to which the replication of a keyspace applies, or that of the cluster if keyspace is empty.
// A keyspace whose settings cannot be read is taken to follow the cluster.
func (c connection) governed(ctx context.Context, st *client.Status, keyspace string) (groups []client.GroupStatus) {
	nameOf, exempt := st.Names(), make([]bool, len(st.Groups))
	var asking sync.WaitGroup
	slots := make(chan struct{}, keyspacesAtOnce)
	for i, g := range st.Groups {
		name := nameOf(g.ID)
		exempt[i] = g.ID == wire.MetadataGroup || keyspace != "" && name != keyspace
		if keyspace == "" && name != "" {
			slots <- struct{}{}
			asking.Go(func() {
				own, err := c.KeyspaceSettings(ctx, name)
				exempt[i] = err == nil && own["replication"] != "default"
				<-slots
			})
		}
	}
	asking.Wait()
	for i, g := range st.Groups {
		if !exempt[i] {
			groups = append(groups, g)
		}
	}
	return groups
}

// contentCosts says what the keyspaces with these names hold. verb is what the command does to that.
func (c connection) contentCosts(verb string, names ...string) []string {
	ctx, cancel := c.operation()
	defer cancel()
	return c.costs(ctx, func(st *client.Status) (costs []string) {
		var keys, bytes int64
		var measured, silent []string
		for _, k := range st.Keyspaces {
			if slices.Contains(names, k.Name) {
				costs = append(costs, linkCosts(k)...)
			}
			switch {
			case !slices.Contains(names, k.Name):
			case k.Measured:
				keys, bytes, measured = keys+k.Keys, bytes+k.SizeBytes, append(measured, k.Name)
			default:
				silent = append(silent, k.Name)
			}
		}
		if bytes > 0 {
			costs = append(costs, fmt.Sprintf("this %s %s, %s with their history, in %s",
				verb, counted(keys, "key"), progress.Size(bytes), survey.Names("keyspace", measured)))
		}
		if len(silent) > 0 {
			costs = append(costs, fmt.Sprintf("this %s all of %s, whose size no replica has reported", verb, survey.Names("keyspace", silent)))
		}
		return costs
	})
}

// groupCosts describes the deletion of a group. The cluster refuses that for group 0 and for keyspaces.
func groupCosts(st *client.Status, id wire.GroupID) []string {
	for _, g := range st.Groups {
		if g.ID == id && id != wire.MetadataGroup && g.Kind != catalog.KeyspaceKind {
			return []string{fmt.Sprintf("this deletes the state of group %d, at log index %d, from its %s",
				id, g.Commit, counted(len(g.Voters)+len(g.Learners), "replica"))}
		}
	}
	return nil
}

// backupCosts describes what the change of the backup's settings from was to next gives up.
func backupCosts(was, next catalog.Backup) (costs []string) {
	span := func(seconds int64) string { return textutil.FormatDuration(time.Duration(seconds) * time.Second) }
	switch {
	case was.IsZero():
		return nil
	case next.IsZero():
		return []string{"no keyspace is backed up to " + was.To + " any more: what is written from now on cannot be restored"}
	case next.To != was.To:
		costs = append(costs, fmt.Sprintf("the history of up to %s stays behind at %s: a restore finds it only with --from", span(was.KeepSeconds), was.To))
	case next.KeepSeconds < was.KeepSeconds:
		costs = append(costs, fmt.Sprintf("--keep falls from %s to %s: up to %s of every keyspace's history are deleted from the backup for good",
			span(was.KeepSeconds), span(next.KeepSeconds), span(was.KeepSeconds-next.KeepSeconds)))
	}
	if next.EverySeconds > was.EverySeconds {
		costs = append(costs, fmt.Sprintf("--every rises from %s to %s: a disaster loses that much of the groups that are no keyspaces",
			span(was.EverySeconds), span(next.EverySeconds)))
	}
	dropped := slices.DeleteFunc(slices.Clone(was.Recipients), func(key string) bool { return slices.Contains(next.Recipients, key) })
	if len(dropped) > 0 && len(next.Recipients) > 0 {
		costs = append(costs, fmt.Sprintf("%d of %s will not open what is shipped from now on: keep the private keys for what is older",
			len(dropped), counted(len(was.Recipients), "key")))
	}
	return costs
}

// keyCosts describes the deletion of so many keys. err is that of counting them.
func (k *keyspaceClient) keyCosts(keys int64, err error) []string {
	switch {
	case err != nil:
		return unknownCost(err)
	case keys == 0:
		return nil
	}
	return []string{fmt.Sprintf("this deletes %s of keyspace %s", counted(keys, "key"), k.name)}
}
