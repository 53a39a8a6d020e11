package salvage

import (
	"fmt"

	"flotilla"
	"flotilla/catalog"
	"flotilla/raft/wire"
)

// requireNewestMachine raises j.catalog to the highest machine version that a directory knows. A
// directory may have commands of that version although the history of group 0 comes from another.
func (j *job) requireNewestMachine() {
	for _, d := range j.dirs {
		if d.view != nil {
			j.catalog = j.catalog.WithMachine(d.view.Machine())
		}
	}
}

// checkMachineVersion refuses a program whose machines are older than the groups to be saved. The
// machines of group 0 and of keyspaces are flotilla's own, so any program can save those.
func (j *job) checkMachineVersion() error {
	required := j.catalog.Machine().Required
	if required <= j.cfg.MachineVersion {
		return nil
	}
	for g := range j.catalog.Live() {
		isKeyspace := g.Kind == catalog.KeyspaceKind && g.Name != ""
		if g.ID != wire.MetadataGroup && g.ID != j.emptyKV && !isKeyspace {
			return fmt.Errorf("%w (the cluster was at machine version %d, and salvage.Config.MachineVersion is %d)",
				flotilla.ErrMachineVersion, required, j.cfg.MachineVersion)
		}
	}
	return nil
}
