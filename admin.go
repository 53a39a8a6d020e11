package flotilla

import "flotilla/catalog/steward"

// Admin changes the nodes, groups, keyspaces and settings of a cluster. For its methods, run: go
// doc flotilla/catalog/steward Admin.
type Admin = steward.Admin

// How a node is removed by Admin.RemoveNode.
const (
	Gently = steward.Gently
	Force  = steward.Force
)

// Admin returns the handle for administering the cluster through this node. Its calls are in no
// audit log, which covers what comes through ports.
func (h *Host) Admin() *Admin { return h.steward.Admin() }
