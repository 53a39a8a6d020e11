package datadir

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/replica/machinestate"
)

// ErrMachineVersion says that Config.MachineVersion is below that of the cluster.
var ErrMachineVersion = errors.New("this program is too old for the cluster: run the newer one")

// CheckMachineVersion returns an error if the local catalog is ahead of the program.
func (d *Dir) CheckMachineVersion() error {
	if required := d.Catalog.View().Machine().Required; required > d.Config.MachineVersion {
		return fmt.Errorf("%w (the cluster is at machine version %d, and this program knows %d)",
			ErrMachineVersion, required, d.Config.MachineVersion)
	}
	return nil
}

// findKindVersions sets d.KindVersions. A kind that Config.KindVersions lacks needs the version
// with which it came to this node. It must run before this start is counted.
func (d *Dir) findKindVersions(context.Context) error {
	kinds := d.Config.OwnKinds()
	if len(kinds) == 0 && d.Config.MachineVersion == 0 {
		return nil
	}
	// A program that has run here, and would have left a record, but has not, had no kinds.
	view := d.Catalog.View()
	wouldBeRecorded := view.Incarnation > 0 && bootstrap.RecordsKinds(view)

	versions, err := machinestate.NoteKinds(d.Config.Dir, kinds, d.Config.MachineVersion, wouldBeRecorded)
	if err != nil {
		// A full disk must not keep the node from starting.
		d.env.Logger.Warn("cannot record which kinds of state machines this program supports", "error", err)
	}
	maps.Copy(versions, d.Config.KindVersions)
	d.KindVersions = versions
	return nil
}
