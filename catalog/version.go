package catalog

import (
	"slices"
	"strconv"
	"strings"

	"flotilla/internal/format/level"
)

// A cluster uses a new feature only when all its nodes know it. The features are grouped in
// numbered upgrade levels, so each node must tell the cluster the highest level that its program
// knows. It does so through suffixes of the version that it sends when it joins, and when it
// registers (records itself in the catalog). For example, "0.4+l4+born+c5" has these parts, each of
// which is a field of Node:
//   - "0.4" is the program's Version. It may end with a machine version (level.MarkMachine).
//   - "+l4" is TopLevel: the program knows level 4.
//   - "+born" is BornUpgraded: the cluster was bootstrapped after version 0.2.
//   - "+c5" is Upgraded: the program knows at least level 3. The 5 is not a level.
//
// Older programs store and pass on the text as it is, so the suffixes are safe in a mixed cluster.
// If an older program starts on the node's directory, it registers its own version, which removes
// the suffixes. The order of the suffixes is fixed, because version 0.3 looks for "+born+c5" at the
// very end.
const (
	// levelSuffix is followed by the highest level that the program knows, if that is above 3.
	levelSuffix = "+l"
	// bootstrappedSuffix says that the cluster was bootstrapped after version 0.2. A cluster at
	// level 2 has no other record of that.
	bootstrappedSuffix = "+born"
	// upgradedSuffix says that the program knows at least level 3 (level.Tenants).
	upgradedSuffix = "+c5"
)

// MarkVersion adds the suffixes of this build to version. The result is the version with which a
// node joins and registers. A long version is cut to make space for the suffixes.
func MarkVersion(version string) string {
	return Node{Version: version, Upgraded: true, TopLevel: level.Top}.Registered()
}

// Registered returns n's version with its suffixes, exactly as the node has registered it.
func (n Node) Registered() string {
	if !n.Upgraded && !n.BornUpgraded {
		return n.Version
	}
	suffixes := upgradedSuffix
	if n.BornUpgraded {
		suffixes = bootstrappedSuffix + suffixes
	}
	if n.TopLevel != 0 {
		suffixes = levelSuffix + strconv.Itoa(int(n.TopLevel)) + suffixes
	}
	return n.Version[:min(len(n.Version), maxVersion-len(suffixes))] + suffixes
}

// parseVersion is the inverse of Registered. It strips only suffixes that Registered would put back
// exactly, so that all versions of flotilla store the same bytes.
func (n *Node) parseVersion(version string) {
	n.BornUpgraded, n.TopLevel = false, 0
	n.Version, n.Upgraded = strings.CutSuffix(version, upgradedSuffix)
	if !n.Upgraded {
		return
	}
	n.Version, n.BornUpgraded = strings.CutSuffix(n.Version, bootstrappedSuffix)
	if version, digits, found := strings.CutLast(n.Version, levelSuffix); found {
		top, err := strconv.ParseUint(digits, 10, 8)
		// Registered writes the level without leading zeros, and only if it is above 3.
		if err == nil && digits[0] != '0' && Level(top) > level.Tenants {
			n.Version, n.TopLevel = version, Level(top)
		}
	}
}

// Level returns the highest upgrade level that n's program knows, according to the version that it
// has registered. Versions 0.1 and 0.2 both count as level 2.
func (n Node) Level() Level {
	if n.Upgraded {
		return max(level.Tenants, n.TopLevel)
	}
	return level.Keyspaces
}

// bootstrappedUpgraded reports whether the cluster was bootstrapped after version 0.2.
func (s *View) bootstrappedUpgraded() bool {
	return slices.ContainsFunc(s.Topology.Nodes, func(n Node) bool { return n.BornUpgraded })
}

// AnyRegistered reports whether a node has ever registered, which sets its Generation. Until then
// the cluster has served no request.
func (s *View) AnyRegistered() bool {
	return slices.ContainsFunc(s.Topology.Nodes, func(n Node) bool { return n.Generation != 0 })
}

// VersionToRegister returns the version that this node registers, given the result of MarkVersion.
// It decides whether to add bootstrappedSuffix. The first node of a cluster to register adds it,
// and every other node adds it if any registered node has it. So the view s must be up to date at a
// node's first registration.
func (s *View) VersionToRegister(suffixed string) string {
	var n Node
	n.parseVersion(suffixed)
	// Add no suffix for an old program, or in a cluster whose first node has registered without it.
	if !n.Upgraded || (s.AnyRegistered() && !s.bootstrappedUpgraded()) {
		return suffixed
	}
	n.BornUpgraded = true
	return n.Registered()
}

// LevelOfVersion returns the highest upgrade level that a program knows which joins or registers
// with version.
func LevelOfVersion(version string) Level {
	var n Node
	n.parseVersion(version)
	return n.Level()
}

// Bars reports whether the cluster rejects a node that joins or registers with version, because
// that is too old.
func (s *View) Bars(version string) bool {
	var n Node
	n.parseVersion(version)
	return n.Level() < s.Level() || level.MachineOf(n.Version) < s.Machine().Required
}
