package server

import (
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// waitingMachineVersion describes the version of the embedding program's state machines that waits
// for the upgrade to be finalized. It returns "" if no node knows a higher one than is in use.
func waitingMachineVersion(v *catalog.View) string {
	top := v.Machine().Required
	for _, n := range v.Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			top = max(top, level.MachineOf(n.Version))
		}
	}
	if usable := v.Machine().Usable; usable < top {
		return fmt.Sprintf("machine version %d of the program, while the cluster is at %d", top, usable)
	}
	return ""
}
