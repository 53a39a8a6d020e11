package host

import (
	"context"
	"time"

	"flotilla/internal/host/config"
	"flotilla/internal/host/hooks"
	"flotilla/snapshotstream"
)

// Keyspaces returns Config.Keyspaces, or hooks.None in a program without keyspaces.
func (h *Host) Keyspaces() hooks.Keyspaces { return h.keyspaces }

// Keyspace returns the group of the named keyspace.
func (h *Host) Keyspace(ctx context.Context, name string) (*Group, error) {
	id, known := h.View().Keyspace(name)
	if !known {
		var err error
		id, err = h.Admin().FindKeyspace(ctx, name)
		if err != nil {
			return nil, err
		}
	}
	return h.Group(id), nil
}

// addTimestamp adds the leader's time to a keyspace's command, so that a backup can be restored to
// a given time. Being a part of the command, the time is replicated with it. If the cluster has no
// continuous backup, which shows as a Series of 0, the command is returned unchanged.
func (h *Host) addTimestamp(command []byte) []byte {
	if h.View().Backup().Series == 0 {
		return command
	}
	return hooks.StampTime(command, time.Now())
}

// mayExceedRate reports whether the snapshot of group id at the index at may be sent faster than
// Config.SnapshotRate. That is allowed for the first snapshot of a group that began with a bare
// state, as after Admin.FoundGroup or the import of a keyspace, and for a replica that has lost its
// state and fetches a peer's. But an operator who has set a rate below the default may have a slow
// network, so such a rate is never exceeded.
func (h *Host) mayExceedRate(id GroupID, at Index) bool {
	imported := at == snapshotstream.BareStateIndex
	return (imported || h.repairer.Transferring(id)) && h.cfg.SnapshotRate >= config.DefaultRate
}
