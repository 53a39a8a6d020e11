package datadir

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/host/probe"
	"flotilla/internal/host/starts"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

func (d *Dir) openCatalog(ctx context.Context) (err error) {
	d.Catalog, err = catalog.Open(d.CatalogPath(), catalog.Options{FreeBytes: probe.From(ctx).CatalogSpace})
	d.env.CatalogOpened(d.Catalog)
	if err == nil {
		// Mark the keyspaces that Config.LeaveClosed tells the node not to open.
		d.leaveClosed()
	}
	return err
}

// LogPath returns the directory of the Raft log.
func (d *Dir) LogPath() string { return filepath.Join(d.Config.Dir, "log") }

// CatalogPath returns the path of the catalog's file.
func (d *Dir) CatalogPath() string { return filepath.Join(d.Config.Dir, "catalog.db") }

func (d *Dir) openLog(ctx context.Context) (err error) {
	d.Log, err = logstore.Open(logstore.Options{
		Dir:         d.LogPath(),
		RotateBytes: d.Config.LogFile(),
		Events:      d.env.LogEvents,
	})
	if err != nil {
		// If the log is corrupt, ask the cluster to treat this node's disk as lost.
		err = d.rejoinIfLogCorrupt(ctx, err)
	}
	return err
}

// openSocket opens the node's UDP socket. It runs before bootstrap, which may need to know the
// port. Until the transport owns the socket, Dir.Close closes it after a failure.
func (d *Dir) openSocket(ctx context.Context) (err error) {
	if d.Config.Conn == nil {
		d.Config.Conn, err = d.Names.ListenUDP(ctx, d.Config.Listen)
		if err != nil {
			return err
		}
	}
	d.Config.Listen = d.Config.Conn.LocalAddr().String()
	return nil
}

func (d *Dir) nextIncarnation(context.Context) (err error) {
	d.Incarnation, err = d.Catalog.NextIncarnation()
	return err
}

// closeStarts saves the history of starts a last time. A failure is only logged. The stored history
// is then at most a second old, which is no worse than after a crash.
func (d *Dir) closeStarts(context.Context) error {
	if err := d.Starts.Save(); err != nil {
		d.logStartsError(err)
	}
	return nil
}

func (d *Dir) logStartsError(err error) { d.env.Logger.Warn("record of starts", "error", err) }

// Group returns the catalog's entry of group id. For a group that is being imported, only ID
// and Kind are set. A deleted group has no Kind.
func (d *Dir) Group(id wire.GroupID) *catalog.Group {
	g, found := d.Catalog.View().FindGroup(id)
	if i, importing := d.Catalog.View().FindImport(id); !found && importing {
		g.Kind = i.Kind
	}
	g.ID = id
	return &g
}

// leaveClosed finds, at the node's start, the groups that the names in Config.LeaveClosed stand
// for, and marks those groups as left closed. A name stands for the keyspace that has it, and for
// one that had it until a restore replaced it.
//
// A name that was found is removed from the list, so a keyspace that gets the name later is opened
// as usual. A name that the local catalog does not know stays in the list, for package machines.
func (d *Dir) leaveClosed() {
	d.Config.LeaveClosed = slices.DeleteFunc(d.Config.LeaveClosed, func(name string) (found bool) {
		for g := range d.Catalog.View().Live() {
			if g.Name == name || g.OwnName() == name {
				d.env.Keyspaces.Guard().LeaveClosed(g.ID)
				found = true
			}
		}
		if !found {
			d.env.Logger.Warn("this node does not know a keyspace that it was told to leave closed",
				"keyspace", name, "next", "check its spelling")
		}
		return found
	})
}

// admitSnapshot is the callback snapshotstream.Config.Admit, which may refuse to receive a snapshot
// for lack of disk space. The snapshot of a keyspace is of use only if there is also space to build
// the keyspace's file from it.
func (d *Dir) admitSnapshot(s snapshotstream.Header) error {
	if d.Config.IsKeyspace(d.Group(s.Group).Kind) {
		return d.env.Keyspaces.AdmitSnapshot(s.Group, s.Index, s.FileSize())
	}
	return nil
}

// CloseConn closes c, unless it is nil.
func CloseConn(c net.PacketConn) error {
	if c == nil {
		return nil
	}
	return c.Close()
}

// openSnapshots opens the snapshot store, which finishes or removes what the previous process left
// half done.
func (d *Dir) openSnapshots(context.Context) (err error) {
	d.Snapshots, err = snapshotstream.Open(snapshotstream.Config{
		Dir:       d.Config.Dir,
		ChunkSize: uint32(d.Config.SnapshotChunk),
		Admit:     d.admitSnapshot,
	})
	if err != nil {
		return err
	}

	for _, s := range d.Snapshots.Recovered() {
		level := slog.LevelInfo
		if s.Err != nil {
			level = slog.LevelWarn
		}
		d.env.Logger.Log(context.Background(), level, "snapshots: "+s.String())
	}

	return nil
}

// openStarts adds this start to the directory's history of process starts. The start must be stored
// before any peer can hear of it. Otherwise, after a crash, the peer would know of a start that the
// history lacks, and the directory would look like an older copy of itself (reverted).
func (d *Dir) openStarts(context.Context) (err error) {
	d.Starts, err = starts.Open(starts.Config{
		Dir:         d.Config.Dir,
		Generation:  d.Identity.Generation,
		Incarnation: d.Incarnation,
		Commits:     d.Log.Commits,
		Trouble:     d.logStartsError,
	})
	if err != nil {
		return err
	}

	// The directory is known to be reverted, and the cluster has no other member from which the
	// node could get its data back.
	if why := d.Starts.Err(); why != nil && len(d.OtherMembers()) == 0 {
		return errors.Join(why, &catalog.UnsafeError{
			What: "no other node has the missing data",
			Next: fmt.Sprintf("put the newer files back if there are any, "+
				"then remove the file %q from the directory to continue with the existing data",
				starts.FileName),
		})
	}
	return nil
}
