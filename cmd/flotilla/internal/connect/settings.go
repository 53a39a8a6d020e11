package connect

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/tenant/retention"
	"flotilla/raft/wire"
)

// ShowSettings prints all settings, or only the one that chosen names.
func ShowSettings(sh *shell.Shell, mode string, settings map[string]string, chosen []string) error {
	names := slices.Sorted(maps.Keys(settings))
	if len(chosen) > 0 {
		value, found := settings[chosen[0]]
		if !found {
			return cmdline.Usagef("there are %s", strings.Join(names, ", "))("%.40q is no setting here", chosen[0])
		}
		return sh.Show(mode, value, map[string]string{chosen[0]: value})
	}
	t := shell.NewTable("setting", "value")
	for _, name := range names {
		t.Row(name, settings[name])
	}
	return sh.Show(mode, t.String(), settings)
}

// SettingHint names the command that shows the effect of a setting.
func SettingHint(name string) string {
	if name == "compaction" {
		return "'keyspace show' says what history is kept"
	}
	return "'status' shows what moves"
}

// SettingCosts describes what a new value gives up. keyspace is empty for a setting of the cluster. A wrong name or value costs
// nothing, because the cluster refuses it.
func (c Connection) SettingCosts(ctx context.Context, keyspace, name, value string) []string {
	value = strings.TrimSpace(value)
	if name != "replication" && name != "read-replicas" && name != "compaction" && value != "off" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, CostTimeout)
	defer cancel()
	cluster, err := c.Settings(ctx)
	own := cluster
	if err == nil && keyspace != "" {
		own, err = c.KeyspaceSettings(ctx, keyspace)
	}
	if err != nil {
		return UnknownCost(err)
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
		return []string{fmt.Sprintf("this leaves keyspace %s %d of %s", keyspace, next, shell.Plural(was, "read replica"))}
	}
	return c.Costs(ctx, func(st *client.Status) []string { return ShrinkCosts(st, c.affectedGroups(ctx, st, keyspace), next) })
}

// affectedGroups returns the groups to which the replication of a keyspace applies, or that of the cluster if keyspace is empty.
// A keyspace whose settings cannot be read is taken to follow the cluster.
func (c Connection) affectedGroups(ctx context.Context, st *client.Status, keyspace string) (groups []client.GroupStatus) {
	nameOf, exempt := st.Names(), make([]bool, len(st.Groups))
	var asking sync.WaitGroup
	slots := make(chan struct{}, MaxParallel)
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
