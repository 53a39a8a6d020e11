package causes

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/util/textutil"
)

// describeDown completes the cause "nodes are down", once d has its groups.
//
// A node cannot tell peers that are dead from peers that it is cut off from. So if those peers may
// be a quorum of their own, the operator is first told how to find out. Only then does the next
// step name the recovery, which discards what they have written meanwhile.
func (f *grouper) describeDown(d *draft) {
	nodes, count := nodeList(d.nodes), len(d.nodes)
	isOutage := len(d.stoppedGroups()) > 0
	lacksMajority := f.st.Summary.Nodes > 0 && 2*f.st.Summary.NodesUp <= f.st.Summary.Nodes
	if !isOutage && !lacksMajority {
		// affectedKey lists all groups in trouble that have a replica on these nodes. If there is
		// none, the nodes may as well be removed.
		if len(d.groups[affectedKey]) == 0 {
			d.Next = sentence{"start %s, or remove it", "start %s, or remove them"}.about(nodes, count) +
				" with `flotilla member remove`"
		}
		return
	}

	if lacksMajority {
		caution := fmt.Sprintf("node %d reaches no majority, so it may be the one that is cut off", f.st.Node)
		d.Detail = strings.TrimSuffix(caution+"; "+d.Detail, "; ")
	}
	start := sentence{
		"start %s; if it is running, check the network, and ask it with ",
		"start %s; if they are running, check the network, and ask them with ",
	}
	d.Next = start.about(nodes, count) + f.askCommand(d)
	if way := f.wayOn(); isOutage && way != "" {
		gone := sentence{
			"; only if it is gone for good, make sure that it is off, and %s",
			"; only if they are gone for good, make sure that they are off, and %s",
		}
		d.Next += gone.about(way, count)
	}
}

// askCommand returns the command that shows the cluster as the first of d's nodes sees it.
func (f *grouper) askCommand(d *draft) string {
	addr := "HOST:PORT"
	for _, n := range f.st.Nodes {
		if n.ID == d.nodes[0] && n.Address != "" {
			addr = n.Address
		}
	}
	return "`" + textutil.Command{"flotilla", "status", "--endpoints", addr}.String() + "`"
}

// wayOn returns what to do if the nodes that are down never return. It returns "" unless they are
// known to have cost a quorum for which a recovery is the remedy.
func (f *grouper) wayOn() string {
	at := slices.IndexFunc(f.st.Findings, func(x protocol.Finding) bool {
		return x.Code == findings.GroupLeaderless.Code && x.Facts.Step == findings.StartOrRecover
	})
	if at < 0 {
		return ""
	}
	// The step has no target if the Helm chart's job applies.
	gone := f.st.Findings[at].Facts.Target
	if gone == "" {
		return "follow `flotilla status --full`"
	}
	return "run " + findings.RecoverCommand(gone)
}
