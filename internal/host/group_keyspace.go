package host

import (
	"context"
	"path/filepath"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/hooks"
	"flotilla/raft/multiraft"
	"flotilla/snapshotstream"
)

// KeyspaceDir is the directory below Config.Dir in which the machines of keyspaces keep their
// files. If a node must join its cluster again with an empty data directory, Open sets this
// directory aside together with the logs.
const KeyspaceDir = "keyspaces"

// Keyspaces returns Config.Keyspaces, or hooks.None in a program without keyspaces.
func (h *Host) Keyspaces() hooks.Keyspaces { return h.keyspaces }

// Keyspace returns the group of the named keyspace.
func (h *Host) Keyspace(ctx context.Context, name string) (*Group, error) {
	id, known := h.catalog.View().Keyspace(name)
	if !known {
		var err error
		id, err = h.Admin().FindKeyspace(ctx, name)
		if err != nil {
			return nil, err
		}
	}
	return h.Group(id), nil
}

// rejectUntilReplicated wraps validate, the function that checks a keyspace's commands before they
// are proposed, which may be nil. An imported keyspace begins with a single voter, so a command
// would be acknowledged when only one disk has it. The wrapper therefore refuses all commands until
// the keyspace has a majority of the voters that it is to have.
func (h *Host) rejectUntilReplicated(id GroupID, validate func([]byte) error) func([]byte) error {
	return func(command []byte) error {
		view := h.catalog.View()
		if g, found := view.FindGroup(id); !found || view.AwaitsVoters(&g) {
			return multiraft.NotYet("the keyspace is being imported: too few nodes have it yet")
		}
		if validate == nil {
			return nil
		}
		return validate(command)
	}
}

// addTimestamp adds the leader's time to a keyspace's command, so that a backup can be restored to
// a given time. Being a part of the command, the time is replicated with it. If the cluster has no
// continuous backup, which shows as a Series of 0, the command is returned unchanged.
func (h *Host) addTimestamp(command []byte) []byte {
	if h.catalog.View().Backup().Series == 0 {
		return command
	}
	return hooks.StampTime(command, time.Now())
}

func (c *Config) isKeyspace(kind string) bool {
	return c.Keyspaces != nil && kind == catalog.KeyspaceKind
}

// admitSnapshot is the callback snapshotstream.Config.Admit, which may refuse to receive a snapshot
// for lack of disk space. The snapshot of a keyspace is of use only if there is also space to build
// the keyspace's file from it.
func (h *Host) admitSnapshot(s snapshotstream.Header) error {
	if h.cfg.isKeyspace(h.catalogGroup(s.Group).Kind) {
		return h.keyspaces.AdmitSnapshot(s.Group, s.Index, s.FileSize())
	}
	return nil
}

// mayExceedRate reports whether the snapshot of group id at the index at may be sent faster than
// Config.SnapshotRate. That is allowed for the first snapshot of a group that began with a bare
// state, as after Admin.FoundGroup or the import of a keyspace, and for a replica that has lost its
// state and fetches a peer's. But an operator who has set a rate below the default may have a slow
// network, so such a rate is never exceeded.
func (h *Host) mayExceedRate(id GroupID, at Index) bool {
	imported := at == snapshotstream.BareStateIndex
	return (imported || h.repairer.Transferring(id)) && h.cfg.SnapshotRate >= defaultRate
}

// keyspaceDirs returns a list with the path of KeyspaceDir. It is empty if the program has no
// keyspaces, because a directory of that name may then be the program's own.
func (c *Config) keyspaceDirs() []string {
	if c.Keyspaces == nil {
		return nil
	}
	return []string{filepath.Join(c.Dir, KeyspaceDir)}
}
