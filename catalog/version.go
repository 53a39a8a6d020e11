package catalog

import (
	"slices"
	"strconv"
	"strings"

	"flotilla/internal/format/level"
)

// A node registers and joins with marks at the end of its program version, as in "0.4+l4+born+c5". Older versions store and pass on
// the text as it is, so the marks are safe among them. One that starts on the node's directory registers its own version, which takes
// the marks away. Their order is fixed, because version 0.3 looks for its two at the very end.
const (
	// levelMark is followed by the highest level that the program knows, if that is above 3.
	levelMark = "+l"
	// bornMark says that the cluster was founded after version 0.2. That is how a cluster at level 2 remembers its age.
	bornMark = "+born"
	// upgradedMark says that the program knows level 3.
	upgradedMark = "+c5"
)

// MarkVersion returns what a node of this build registers and joins with as its version. A long one is cut to make space for the marks.
func MarkVersion(version string) string {
	return Node{Version: version, Upgraded: true, TopLevel: level.Top}.Registered()
}

// Registered returns n's version as the node has registered it: with the marks that it had.
func (n Node) Registered() string {
	if !n.Upgraded && !n.BornUpgraded {
		return n.Version
	}
	marks := upgradedMark
	if n.BornUpgraded {
		marks = bornMark + marks
	}
	if n.TopLevel != 0 {
		marks = levelMark + strconv.Itoa(int(n.TopLevel)) + marks
	}
	return n.Version[:min(len(n.Version), maxVersion-len(marks))] + marks
}

// register is the inverse of Registered. It takes off only marks that Registered puts back exactly, so all versions store the same bytes.
func (n *Node) register(version string) {
	n.BornUpgraded, n.TopLevel = false, 0
	if n.Version, n.Upgraded = strings.CutSuffix(version, upgradedMark); !n.Upgraded {
		return
	}
	n.Version, n.BornUpgraded = strings.CutSuffix(n.Version, bornMark)
	if at := strings.LastIndex(n.Version, levelMark); at >= 0 {
		digits := n.Version[at+len(levelMark):]
		if top, err := strconv.ParseUint(digits, 10, 8); err == nil && digits[0] != '0' && Level(top) > level.Tenants {
			n.Version, n.TopLevel = n.Version[:at], Level(top)
		}
	}
}

// Level returns the highest upgrade level that the program which n has registered knows. Versions 0.1 and 0.2 both count as level 2.
func (n Node) Level() Level {
	if n.Upgraded {
		return max(level.Tenants, n.TopLevel)
	}
	return level.Keyspaces
}

func (s *View) bornUpgraded() bool {
	return slices.ContainsFunc(s.Topology.Nodes, func(n Node) bool { return n.BornUpgraded })
}

// AnyRegistered reports whether a node has ever registered. Until then the cluster has served no request.
func (s *View) AnyRegistered() bool {
	return slices.ContainsFunc(s.Topology.Nodes, func(n Node) bool { return n.Generation != 0 })
}

// VersionToRegister returns what the node of s registers, if its program has that version by MarkVersion. The first founder to register
// adds the mark of Node.BornUpgraded, and all other nodes copy it. So s must be up to date at a node's first registration.
func (s *View) VersionToRegister(marked string) string {
	var n Node
	if n.register(marked); !n.Upgraded || s.AnyRegistered() && !s.bornUpgraded() {
		return marked
	}
	n.BornUpgraded = true
	return n.Registered()
}

// Bars reports whether a node that joins or registers with version is too old for the cluster.
func (s *View) Bars(version string) bool {
	var n Node
	n.register(version)
	return n.Level() < s.Level()
}
