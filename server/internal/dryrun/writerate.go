package dryrun

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/internal/activity"
)

const (
	// longestWait is how long a write waits for its rate, with the default election timeout.
	longestWait = 7 * time.Second
	// writesTimeout is short, because a dry run may also spend twice sizeTimeout on a silent node.
	writesTimeout = time.Second
)

// Writes is one node's report on what its clients have written in the last protocol.LoadSeconds.
type Writes struct {
	// RequestBytes is the node's limit on a request, or 0 if it has no etcd port.
	RequestBytes int64
	// Keyspaces leaves out those without writes.
	Keyspaces []KeyspaceWrites
}

// KeyspaceWrites is the part of Writes about one keyspace.
type KeyspaceWrites struct {
	Group wire.GroupID
	activity.RateLoad
}

// WritesService asks a node for its Writes to the given keyspaces, or to all if none is given.
// Package server/keyspaces serves it.
var WritesService = peerrpc.NewService(
	"keyspace.writes", peerrpc.Record[[]wire.GroupID](&codec), peerrpc.Record[Writes](&codec),
)

// ClusterWrites is the sum of the Writes of all nodes that have answered.
type ClusterWrites struct {
	// RequestBytes is the highest of the nodes' limits.
	RequestBytes int64
	ByGroup      map[wire.GroupID]activity.RateLoad
}

// GatherWrites asks all reachable nodes for their Writes to the keyspaces ids, or to all.
func GatherWrites(ctx context.Context, host *flotilla.Host, ids ...wire.GroupID) ClusterWrites {
	ctx, cancel := context.WithTimeout(ctx, writesTimeout)
	defer cancel()
	all := ClusterWrites{ByGroup: map[wire.GroupID]activity.RateLoad{}}
	for _, w := range WritesService.Gather(ctx, host, host.Reached(), ids) {
		all.RequestBytes = max(all.RequestBytes, w.RequestBytes)
		for _, k := range w.Keyspaces {
			sum := all.ByGroup[k.Group]
			sum.Add(k.RateLoad)
			all.ByGroup[k.Group] = sum
		}
	}
	return all
}

// addRateCosts says in each trial of d that lowers a write rate which writes would suffer.
func (r *dryRun) addRateCosts(ctx context.Context, host *flotilla.Host, d *ops.Description) {
	// The nodes are asked only if a rate falls.
	writes := sync.OnceValue(func() ClusterWrites { return GatherWrites(ctx, host) })
	// hasOwnTrial has the keyspaces whose rate changes too, and whose own trials say what it costs.
	hasOwnTrial := map[wire.GroupID]bool{}
	for i := range d.Keyspaces {
		k := &d.Keyspaces[i]
		t := acceptedTrial(k.Trials, settings.WriteRate)
		if t == nil {
			continue
		}
		hasOwnTrial[k.Group] = true
		rate := cmp.Or(amountOf(t.Setting), rateOf(r.after, wire.MetadataGroup))
		if rate < rateOf(r.now, k.Group) {
			t.Costs = r.keyspaceRateCosts(k, rate, writes())
		}
	}

	t, rate := acceptedTrial(d.Trials, settings.WriteRate), rateOf(r.after, wire.MetadataGroup)
	if t != nil && rate < rateOf(r.now, wire.MetadataGroup) {
		t.Costs = r.clusterRateCosts(rate, writes(), hasOwnTrial)
	}
}

// keyspaceRateCosts returns what it costs to lower the rate of k.
func (r *dryRun) keyspaceRateCosts(k *ops.DescribedKeyspace, rate int64, writes ClusterWrites) (costs []string) {
	if present := writes.ByGroup[k.Group].Bytes / protocol.LoadSeconds; present > rate {
		costs = append(costs, fmt.Sprintf("it writes %d KiB/s now, so at a write-rate of %s its writes will wait",
			present>>10, formatRate(rate)))
	}
	ownBytes, _ := r.now.RequestLimitsOf(k.Group)
	largest := int64(ownBytes)
	if t := acceptedTrial(k.Trials, settings.RequestBytes); t != nil {
		largest = amountOf(t.Setting)
	}
	if cmp.Or(largest, writes.RequestBytes) > bytesInLongestWait(rate) {
		costs = append(costs, tooSlowCost(rate, "it"))
	}
	return costs
}

// clusterRateCosts returns what it costs to lower the rate of the keyspaces that have none of their
// own. It leaves out those in skipped.
func (r *dryRun) clusterRateCosts(rate int64, writes ClusterWrites, skipped map[wire.GroupID]bool) (costs []string) {
	var faster []string
	largest := writes.RequestBytes
	for _, k := range r.now.Keyspaces() {
		if g, _ := r.now.FindGroup(k.Group); g.Settings.WriteRate != 0 || skipped[k.Group] {
			continue
		}
		if writes.ByGroup[k.Group].Bytes/protocol.LoadSeconds > rate {
			faster = append(faster, k.Name)
		}
		ownBytes, _ := r.now.RequestLimitsOf(k.Group)
		largest = max(largest, int64(ownBytes))
	}

	if len(faster) > 0 {
		costs = append(costs, fmt.Sprintf("a write-rate of %s is below the present writes of %s, which will wait",
			formatRate(rate), survey.Names("keyspace", faster)))
	}
	if largest > bytesInLongestWait(rate) {
		costs = append(costs, tooSlowCost(rate, "a keyspace"))
	}
	return costs
}

func bytesInLongestWait(rate int64) int64 { return rate * int64(longestWait/time.Second) }

// tooSlowCost says that who may send requests for which rate is too low.
func tooSlowCost(rate int64, who string) string {
	return fmt.Sprintf("at a write-rate of %s, a request above %s needs over %v and may be refused, "+
		"although %s may send larger ones",
		formatRate(rate), textutil.FormatSize(bytesInLongestWait(rate)), longestWait, who)
}

// acceptedTrial returns the trial that would change the named setting, or nil.
func acceptedTrial(trials []ops.Trial, name string) *ops.Trial {
	i := slices.IndexFunc(trials, func(t ops.Trial) bool { return t.Name == name && t.Refusal == "" })
	if i < 0 {
		return nil
	}
	return &trials[i]
}

// amountOf returns how much the value of a limit allows, or 0 for "default".
func amountOf(s ops.Setting) int64 {
	if amount, ok := settings.Anywhere.Find(s.Name).Limit.Amount(s.Value); ok {
		return amount
	}
	return 0
}

// rateOf returns the write rate that v gives a group, which is settings.Unlimited if it has none.
// Group 0 stands for the cluster, and for a keyspace that does not exist yet.
func rateOf(v *catalog.View, id wire.GroupID) int64 {
	return cmp.Or(int64(v.WriteRateOf(id)), settings.Unlimited)
}

func formatRate(rate int64) string {
	return settings.Anywhere.Find(settings.WriteRate).Limit.Format(rate)
}
