package main

import (
	"context"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/load"
	"flotilla/integration/chaos/report"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/history"
	"flotilla/raft/wire"
)

const (
	// pollInterval is the pause between two rounds of asking the nodes which groups they lead. It
	// is also the timeout for a node's answer.
	pollInterval = 400 * time.Millisecond
	// usageInterval is the pause between two samples of the resource usage of the processes.
	usageInterval = 10 * time.Second
)

// observer holds what a chaos run knows about its running cluster. The run needs that to aim faults
// at leaders, to tell when the cluster serves again, and for its report.
//
// The knowledge has three sources:
//   - observe polls the nodes for the groups that they lead, and for their use of resources.
//   - The client load reports the writes of its steady writers. A steady writer writes to one group
//     without a pause.
//   - The cluster's status gives the names and voters of the groups, each time that the cluster has
//     healed after faults.
//
// A group goes by the name that the load uses: that of its keyspace, or else "group N".
type observer struct {
	mu sync.Mutex
	// names maps group ids to names, and voters maps those names to the groups' voters. Both date
	// from the last time that the cluster had healed.
	names  map[uint64]string
	voters map[string][]wire.NodeID
	// leaders maps each group that has a leader to that node's id. history has every change of a
	// leader, for the report.
	leaders map[string]int
	history []report.Leader
	// lastWrite has, for each group with a steady writer, the start time of its latest
	// acknowledged write.
	lastWrite map[string]time.Time
	usage     map[processID][]usageSample
	// peakLoadAverage is the highest load average of the machine.
	peakLoadAverage float64
}

// observe polls the nodes until ctx ends. It records which groups they lead, the sizes of their
// largest files, and their use of resources.
func (r *run) observe(ctx context.Context) {
	for lastUsage := time.Now(); testbed.Sleep(ctx, pollInterval); {
		members := r.cluster.Members()
		// groupsByNode[i] has the groups as members[i] sees them.
		groupsByNode := make([][]protocol.GroupStatus, len(members))
		usageDue := time.Since(lastUsage) >= usageInterval
		if usageDue {
			lastUsage = time.Now()
			r.observer.recordLoadAverage()
		}

		var asking sync.WaitGroup
		for i, n := range members {
			if !n.Running() {
				continue
			}
			asking.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, pollInterval)
				defer cancel()
				groupsByNode[i], _ = n.LocalGroups(ctx) // A node that does not answer leads nothing.
				r.recordViews(n, groupsByNode[i])
				r.sizes.observeFiles(n.Disk)
				if !usageDue {
					return
				}
				if u, err := n.Usage(ctx); err == nil {
					r.observer.recordUsage(n.ID, time.Since(r.began), u)
					r.checkMemory(n, u)
				}
			})
		}
		asking.Wait()
		r.observer.recordLeaders(time.Since(r.began), members, groupsByNode, r.cluster.IsEtcd())
	}
}

func (o *observer) recordLoadAverage() {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) == nil {
		o.mu.Lock()
		defer o.mu.Unlock()
		// The kernel gives the load average of the last minute as a fixed-point number.
		o.peakLoadAverage = max(o.peakLoadAverage, float64(info.Loads[0])/(1<<unix.SI_LOAD_SHIFT))
	}
}

// describeMachineLoad returns a sentence for the report on how busy this computer was. That matters
// because nodes that get no processor time miss their timeouts, like nodes that are paused. The
// sentence warns if there were more than four runnable threads per processor.
func (o *observer) describeMachineLoad() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	text := fmt.Sprintf("%d processors, load average up to %.1f", runtime.NumCPU(), o.peakLoadAverage)
	if o.peakLoadAverage > 4*float64(runtime.NumCPU()) {
		text += ": that lengthens gaps, and can make healing or the load fail without a fault of the cluster"
	}
	return text
}

// recordLeaders updates o.leaders from one round of polls. If several nodes claim to lead a group,
// the one with the highest term counts. isEtcd says that the run tests etcd, whose only group has
// the name rig.Default.
func (o *observer) recordLeaders(
	at time.Duration,
	members []*cluster.Node,
	groupsByNode [][]protocol.GroupStatus,
	isEtcd bool,
) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.leaders = map[string]int{}
	terms := map[string]wire.Term{}
	for i, groups := range groupsByNode {
		for _, g := range groups {
			name := o.names[uint64(g.ID)]
			if isEtcd {
				name = rig.Default
			}
			if int(g.Leader) == members[i].ID && g.Term >= terms[name] {
				o.leaders[name], terms[name] = members[i].ID, g.Term
			}
		}
	}

	// Add to the history each group whose leader differs from the last one recorded for it.
	for _, name := range o.targetGroupsLocked() {
		previous, recorded := o.lastRecordedLeaderLocked(name)
		if !recorded || previous != o.leaders[name] {
			o.history = append(o.history, report.Leader{Group: name, At: at, Node: o.leaders[name]})
		}
	}
}

// lastRecordedLeaderLocked returns the node in the group's latest entry in the history.
func (o *observer) lastRecordedLeaderLocked(group string) (node int, found bool) {
	for _, change := range slices.Backward(o.history) {
		if change.Group == group {
			return change.Node, true
		}
	}
	return 0, false
}

// updateGroups takes the names and voters of the groups from the status of a healed cluster.
func (o *observer) updateGroups(status *protocol.Status) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.names = map[uint64]string{}
	o.voters = map[string][]wire.NodeID{}
	for _, g := range status.Groups {
		o.names[uint64(g.ID)] = fmt.Sprint("group ", uint64(g.ID))
	}
	for _, k := range status.Keyspaces {
		o.names[uint64(k.Group)] = k.Name
	}
	for _, g := range status.Groups {
		o.voters[o.names[uint64(g.ID)]] = g.Voters
	}
}

// targetGroups returns the groups whose leaders are the targets of faults: those with a steady
// writer, and group 0. The result is never empty.
func (o *observer) targetGroups() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.targetGroupsLocked()
}

func (o *observer) targetGroupsLocked() []string {
	names := slices.Sorted(maps.Keys(o.lastWrite))
	if o.names == nil { // The cluster is etcd, which has a single group.
		return []string{rig.Default}
	}
	return append(names, "group 0")
}

// nameOf returns the name of a group, or "" if the group is newer than the last healing.
func (o *observer) nameOf(id wire.GroupID) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.names[uint64(id)]
}

// leader returns the id of the node that leads a group, or 0.
func (o *observer) leader(group string) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.leaders[group]
}

// votes reports whether node id was a voter of the group when the cluster last healed.
func (o *observer) votes(id int, group string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Contains(o.voters[group], wire.NodeID(id))
}

// steadyGroups returns the groups that have a steady writer.
func (o *observer) steadyGroups() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.lastWrite))
}

func (o *observer) leadsSteadyGroup(id int) bool {
	return slices.ContainsFunc(o.steadyGroups(), func(group string) bool {
		return o.leader(group) == id
	})
}

func (o *observer) votesInSteadyGroup(id int) bool {
	return slices.ContainsFunc(o.steadyGroups(), func(group string) bool {
		return o.votes(id, group)
	})
}

// recordWrite notes a write of a steady writer. A group's first write is noted even if it failed,
// so that the group becomes known.
func (o *observer) recordWrite(s load.Sample) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, known := o.lastWrite[s.Group]; !known || s.Outcome == history.OK {
		o.lastWrite[s.Group] = s.Begin
	}
}

// forgetWrites clears the record of the steady writers. It is called when a load starts or ends.
func (o *observer) forgetWrites() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.lastWrite = map[string]time.Time{}
}

// servedSince returns nil if each steady writer has had a write acknowledged that began after t.
// Otherwise its error names the groups that have not.
func (o *observer) servedSince(t time.Time) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	var waiting []string
	for group, last := range o.lastWrite {
		if last.Before(t) {
			waiting = append(waiting, group)
		}
	}
	if len(waiting) > 0 {
		slices.Sort(waiting)
		return fmt.Errorf("no write is acknowledged in %s", strings.Join(waiting, ", "))
	}
	return nil
}
