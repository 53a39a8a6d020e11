package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/status/survey"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// replicasCheck is the name of the check that the replicas on this node are in service.
const replicasCheck = "replicas"

// healthOf turns a node's condition into the checks that the HTTP endpoints /livez and /readyz
// report. h is the host's summary of that condition. replicas has the status of the node's
// replicas. It may omit the sleeping ones, but totals counts them.
//
// A check fails if its Err is set, and that makes the node unready. A check's Note is only shown.
// An unready node gets no clients, and holds up a rolling restart.
//
// So a group's problem fails a check only if the group is waiting for its replica on this node, and
// waiting helps, as when that replica is catching up. Any other problem of a group only goes into a
// note. Such a problem may show at all nodes at once. If it made them all unready, the clients of
// the healthy groups would be left without a node. /readyz?whole does fail for such problems.
func healthOf(
	h flotilla.Health,
	replicas []flotilla.GroupStatus,
	totals multiraft.Totals,
	expiry pki.Expiry,
	isKeyspace func(wire.GroupID) bool,
) Health {
	leaders := leadersKnown(replicas, totals.Asleep)
	// A node that knows no leader of its own groups is still useful, because it can forward to the
	// leaders of other groups. So turn the failure into a note, unless the node reaches no leader
	// at all (Isolated).
	if leaders.Err != nil && !h.Isolated {
		leaders.Note, leaders.Err = leaders.Err.Error(), nil
	}
	if leaders.Err == nil && h.Isolated && h.Frozen {
		leaders.Err = errors.New("the groups that this node leads wait for group 0 to accept its data directory")
	}
	if len(h.Awaited) > 0 {
		leaders.Err = fmt.Errorf("the first start waits for every node of the initial cluster; missing: %v", h.Awaited)
	}

	replicasResult := inService(replicas)
	// Behind lists the groups in which this node votes but lags. Stopping another node would
	// stall them.
	if len(h.Behind) > 0 {
		replicasResult.Err = fmt.Errorf("this node is behind in %s: keep the other nodes running", groupNames(h.Behind))
	}
	// Rebuilding are the groups whose replica here must catch up before it votes. Frozen means that
	// group 0 has no leader. Rebuilding cannot finish then, so waiting does not help.
	if len(h.Rebuilding) > 0 && h.Frozen {
		replicasResult.Note = "until group 0 has a leader, this node cannot vote in " + groupNames(h.Rebuilding)
	} else if len(h.Rebuilding) > 0 {
		replicasResult.Err = fmt.Errorf("this node does not vote yet in %s: keep the other nodes running",
			groupNames(h.Rebuilding))
	}

	return Health{
		Alive: h.Alive,
		Checks: []Check{
			leaders,
			ledGroupsProgress(replicas, totals.Led, isKeyspace),
			replicasResult,
			{Name: "disk", Err: h.Disk},
			certificateValid(expiry),
		},
	}
}

// inService returns the check that lists the replicas which are out of service. The node forwards
// their requests to other nodes, so they only go into the note. The exception is the replica of
// group 0, without which the node learns of no change in the cluster.
func inService(replicas []flotilla.GroupStatus) Check {
	c := Check{Name: replicasCheck}
	var out []wire.GroupID
	for _, g := range replicas {
		if outOfService(g.Err) {
			out = append(out, g.ID)
		}
		// LeftBehind means that the replica is out of service while its group continues elsewhere.
		if g.LeftBehind && g.ID == wire.MetadataGroup {
			c.Err = errors.New("this node is out of service in group 0, and hears of no change: keep the other nodes running")
		}
	}
	if len(out) > 0 {
		c.Note = "out of service in " + groupNames(out)
	}
	return c
}

// allGroupsStopped returns an error if this node is out of service in every data group of the
// cluster, and none of them goes on elsewhere. That is what a command does which the program cannot
// apply. No healthy group is left whose clients need the node, so it must not look ready. A cluster
// with a keyspace is exempt, because that is one tenant's problem.
func allGroupsStopped(v *catalog.View, replicas []flotilla.GroupStatus) error {
	var stopped []wire.GroupID
	for _, g := range replicas {
		if outOfService(g.Err) && !g.LeftBehind {
			stopped = append(stopped, g.ID)
		}
	}
	if len(stopped) == 0 {
		return nil
	}
	slices.Sort(stopped)
	for g := range v.Live() {
		_, isStopped := slices.BinarySearch(stopped, g.ID)
		if g.ID != wire.MetadataGroup && (!isStopped || g.Name != "") {
			return nil
		}
	}
	return fmt.Errorf("no group works: this node is out of service in %s, and its log says why", groupNames(stopped))
}

// outOfService reports whether a replica with this error has failed. A closed one is only being
// deleted.
func outOfService(err error) bool { return err != nil && !errors.Is(err, multiraft.ErrGroupClosed) }

// certificateValid returns the check that the node's certificates have not expired, so that peers
// and clients can still connect. The check has a note once the expiry is near. expiry.Next says
// what to do about it.
func certificateValid(expiry pki.Expiry) Check {
	c, now := Check{Name: "certificate"}, time.Now()
	switch warning := expiry.Warning(now); {
	case now.After(expiry.At):
		c.Err = errors.New(warning + ": " + expiry.Next())
	case warning != "":
		c.Note = warning + ": " + expiry.Next()
	}
	return c
}

// leadersKnown returns the check that this node knows the leader of at least one of its groups. One
// is enough, so that an election in one group does not fail a node that serves others. A node that
// is cut off from the others fails the check even if it was leading, because a leader without a
// majority steps down within an election timeout. asleep is the number of sleeping replicas.
func leadersKnown(replicas []flotilla.GroupStatus, asleep int) Check {
	c := Check{Name: "leaders"}
	var unknown []wire.GroupID
	known := asleep // only a group with a leader sleeps
	for _, g := range replicas {
		switch {
		case g.Err != nil: // out of service, so its leader does not matter
		case g.Leader == wire.NoNode:
			unknown = append(unknown, g.ID)
		default:
			known++
		}
	}

	switch {
	case len(unknown) == 0:
	case known == 0:
		c.Err = errors.New("none known of " + groupNames(unknown))
	default:
		c.Note = "none known of " + groupNames(unknown)
	}
	return c
}

// ledGroupsProgress returns the check that every group which this node leads accepts commands and
// applies its log. led is the number of those groups. A replica's Stuck, if not nil, says why its
// group makes no progress. Contact with the majority needs no check, because a leader without it
// steps down. A stuck keyspace is only one tenant's problem, so it goes into the note and does not
// fail the check.
func ledGroupsProgress(replicas []flotilla.GroupStatus, led int, isKeyspace func(wire.GroupID) bool) Check {
	c := Check{Name: "progress"}
	var stuck, keyspaces []wire.GroupID
	for _, g := range replicas {
		if g.Stuck != nil && isKeyspace(g.ID) {
			keyspaces = append(keyspaces, g.ID)
		} else if g.Stuck != nil {
			if len(stuck) == 0 {
				c.Err = g.Stuck
			}
			stuck = append(stuck, g.ID)
		}
	}
	if len(stuck) > 1 {
		c.Err = fmt.Errorf("%w; so %s", c.Err, groupNames(stuck[1:]))
	}

	c.Note = fmt.Sprintf("%d groups led here", led)
	if led == 1 {
		c.Note = "1 group led here"
	}
	if len(keyspaces) > 0 {
		c.Note += "; keyspaces without progress: " + groupNames(keyspaces)
	}
	return c
}

func groupNames(ids []wire.GroupID) string { return survey.Names("group", ids) }
