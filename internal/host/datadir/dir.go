// Package datadir takes a node's data directory from whatever state it is in to one from which the
// node can run. It decides who the node is, founds or joins a cluster at a first start, sets aside
// data that the node must not use, and opens the files. [Prepare] lists the steps.
//
// # Files
//
//	dir.go         Dir, and the steps of Prepare
//	aside.go       setting all data aside before an empty start
//	identity.go    bootstrapping a cluster, joining one, or recognizing it again; the certificate
//	membernote.go  the note that keeps a member from founding a second cluster
//	join.go        asking the members for admission, also after damage to the log
//	owners.go      refusing folders of another data directory
//	files.go       opening the catalog, the log, the snapshots, the socket and the record of starts
//	sweep.go       files that no replica uses
//	versions.go    the versions of the program's state machines
package datadir

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/internal/host/config"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/starts"
	"flotilla/internal/util/steps"
	"flotilla/quictransport/pki"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Env is what a Dir needs from its node.
type Env struct {
	// Lifetime ends when the node closes.
	Lifetime context.Context
	// AlertLog is for what must not go unseen even if the program has set no Logger.
	Logger, AlertLog *slog.Logger
	Keyspaces        hooks.Keyspaces
	// LogEvents receives the events of the Raft log.
	LogEvents func(logstore.Event)
	// CatalogOpened is called as soon as there is a catalog, and again if that is replaced.
	CatalogOpened func(*catalog.Catalog)
}

// Dir is an open data directory. Its fields do not change after Prepare, except that the transport
// takes Config.Conn.
type Dir struct {
	// Config is the node's configuration, completed by its defaults and by the directory.
	Config   config.Config
	Identity catalog.Identity
	// Incarnation counts the starts from this directory.
	Incarnation wire.Incarnation
	TLS         *pki.Source
	// Names caches host names and their addresses.
	Names     *peeraddr.Keeper
	Catalog   *catalog.Catalog
	Log       *logstore.Store
	Snapshots *snapshotstream.Store
	// Starts records the starts of this node and of its peers. Its Err is set if that record shows
	// that the directory was reverted to an older copy.
	Starts *starts.File

	// IsFirstStart is set if this start has bootstrapped or joined the cluster, and HasBootstrapped
	// only in the first case.
	IsFirstStart, HasBootstrapped bool
	// AddrChange is nil unless this start has a new list of addresses.
	AddrChange *bootstrap.Move
	// KindVersions has the machine version that each kind of state machine needs.
	KindVersions map[string]uint32
	// MovedAway lists the groups that have moved to other nodes, but have left files here.
	MovedAway []wire.GroupID

	env        Env
	opened     steps.Stack
	isPrepared bool
	// nextGeneration is the generation (the id of a data directory) that the node asks for if it
	// must give up this directory and rejoin. All attempts name the same generation, so that the
	// cluster counts them as one.
	nextGeneration wire.Generation
	joinRefusal    atomic.Pointer[wire.Error]
}

// Prepare opens the directory of cfg, which must be valid. If it fails, it undoes its work and
// closes the socket.
//
// The catalog is opened before the log, because the catalog's lock guards the whole directory. At a
// first start, however, the logs are written before the catalog gets the node's identity. So if a
// catalog has an identity and there is no log, the log must have been lost.
func Prepare(ctx context.Context, cfg config.Config, env Env) (*Dir, error) {
	d := &Dir{Config: cfg.PreferringJoin(), env: env, nextGeneration: bootstrap.NewGeneration()}
	err := d.opened.Open(ctx, []steps.Step{
		{Name: "names", Open: d.loadNames, Close: steps.Always(func() { d.Names.Close() })},
		{Name: "finish setting data aside", Open: d.resumeSetAside},
		{Name: "set the data aside", Open: d.startEmpty},
		{Name: "first start", Open: d.checkFirstStart},
		{Name: "data directory", Open: func(context.Context) error { return logstore.MakeDir(d.Config.Dir) }},
		{Name: "label of start-empty", Open: d.noteStartEmpty},
		// Refuse a directory that was marked because its cluster may have split in two.
		{Name: "membership", Open: func(context.Context) error { return bootstrap.CheckSplit(d.Config.Dir) }},
		{Name: "set a superseded directory aside", Open: d.startOver},
		{Name: "catalog", Open: d.openCatalog, Close: func(context.Context) error { return d.Catalog.Close() }},
		{Name: "machine version", Open: func(context.Context) error { return d.CheckMachineVersion() }},
		{Name: "identity", Open: func(ctx context.Context) error { return d.identify(ctx, d.Catalog.View()) }},
		{Name: "owner of the folders", Open: d.checkOwners},
		{Name: "socket", Open: d.openSocket},
		{Name: "set aside the files that have no catalog", Open: d.setAsideWithoutCatalog},
		{Name: "log", Open: d.openLog, Close: func(context.Context) error { return d.Log.Close() }},
		{Name: "snapshots", Open: d.openSnapshots},
		{Name: "discard an unused first start", Open: d.undoBootstrap},
		{Name: "unmark the folders", Open: d.unmarkEmptyFolders},
		// At a first start, found a new cluster or join an existing one.
		{Name: "birth", Open: d.bootstrapOrJoin},
		{Name: "versions of the kinds", Open: d.findKindVersions},
		{Name: "incarnation", Open: d.nextIncarnation},
		{Name: "mark the folders", Open: d.markFolders},
		{Name: "record of starts", Open: d.openStarts, Close: d.closeStarts, Kill: func(context.Context) error { return nil }},
		{Name: "unused files", Open: d.sweepUnusedFiles},
	})
	if err != nil {
		const abruptly = true
		return nil, errors.Join(d.ExplainFullDisk(err), d.Close(context.Background(), abruptly))
	}
	d.isPrepared = true
	return d, nil
}

func (d *Dir) loadNames(ctx context.Context) error {
	d.Names = peeraddr.Load(ctx, d.Config.Dir)
	return nil
}

// Close closes the files, and the socket unless the transport has taken it. If abruptly is set, it
// writes nothing more.
func (d *Dir) Close(ctx context.Context, abruptly bool) error {
	return errors.Join(d.opened.Undo(ctx, abruptly), CloseConn(d.Config.Conn))
}
