package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/host/restore"
	"flotilla/internal/host/starts"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// This file decides who a node is.
//
// At its first start a node either joins a cluster, or bootstraps (founds) one, by the rules in
// package bootstrap. It bootstraps alone, or together with the nodes listed in
// Config.InitialCluster. From then on its catalog holds its identity, and View.Born is set.
//
// The identity includes the generation of the data directory, which the node later registers in
// group 0. So if node 2 loses its disk and starts again with an empty one, its peers see another
// generation, and do not take it for the node that has voted before.

// checkFirstStart runs the checks of a first start before the directory is created, so that a
// refusal leaves nothing behind.
func (d *Dir) checkFirstStart(ctx context.Context) error {
	if err := restore.Check(d.Config.Dir); err != nil {
		return err
	}
	if id, _ := bootstrap.MarkedNode(d.Config.Dir); id != wire.NoNode {
		return nil // abandonDirectory has marked the directory to be set aside and to join again
	}
	if _, err := os.Lstat(d.CatalogPath()); !errors.Is(err, fs.ErrNotExist) {
		return nil // not a first start, or an error that the next steps report
	}
	if err := d.checkSettingsOfFirstStart(ctx); err != nil {
		return err
	}
	if owner.MayHoldFiles(d.LogPath()) {
		return nil // the catalog is lost, and the next steps have better advice for that
	}
	return d.refuseLoneSecondFounding()
}

// checkSettingsOfFirstStart checks that the Config, the certificate and the socket would do for a
// first start. It does not look at the node's data.
func (d *Dir) checkSettingsOfFirstStart(ctx context.Context) error {
	if err := d.identify(ctx, &catalog.View{}); err != nil {
		return err
	}
	if err := d.openSocket(ctx); err != nil || len(d.Config.Join) > 0 {
		return err
	}
	return d.bootstrapConfig().Plan(nil, d.DialledAddr()).CheckSelf(d.Config.NodeID, d.Config.Advertise)
}

// identify determines the node's id and cluster. At a restart they come from the catalog, and the
// Config must not contradict it. At a first start they come from the Config. The certificate must
// match in both cases.
func (d *Dir) identify(ctx context.Context, view *catalog.View) error {
	d.Identity = view.Identity
	switch {
	case view.Born:
		if err := d.bootstrapConfig().Check(view); err != nil {
			return err
		}
		d.Config.NodeID = d.Identity.NodeID
		d.Config.Cluster = d.Identity.ClusterName
	case !d.Config.Bootstrap && len(d.Config.InitialCluster) == 0 && len(d.Config.Join) == 0:
		return bootstrap.ErrNotBorn
	case d.Config.NodeID == wire.NoNode:
		return &catalog.ConfigError{Text: "no node id: the first start needs one"}
	}

	d.Config = d.Config.WithDefaults()
	d.tellAddrCache(view)
	var err error
	bootstraps := !view.Born && len(d.Config.Join) == 0
	d.TLS, err = d.openCertificate(ctx, bootstraps)
	if err != nil {
		return err
	}
	if got, want := d.TLS.Current().Name, pki.NodeName(d.Config.Cluster, d.Config.NodeID); got != want {
		return fmt.Errorf("the certificate names %s, this node is %s", got, want)
	}
	return nil
}

// tellAddrCache gives d.Names, which resolves host names, the addresses of this node and of the
// others. The cache needs them to decide where to listen if a name in Config.Listen resolves to a
// loopback address.
func (d *Dir) tellAddrCache(view *catalog.View) {
	registered, _ := view.Topology.Find(d.Config.NodeID)
	self := peeraddr.Self{
		Own:   []string{d.Config.Listen, d.Config.Advertise, d.Config.InitialCluster[d.Config.NodeID], registered.Addr},
		Nodes: slices.AppendSeq(slices.Clone(d.Config.Join), maps.Values(d.Config.InitialCluster)),
		Log:   d.env.Logger,
	}
	for _, n := range view.Topology.Nodes {
		self.Nodes = append(self.Nodes, n.Addr)
	}
	peeraddr.Introduce(d.Names, self)
}

// DialledAddr returns the address at which other nodes reach this node's socket. Config.Advertise,
// if set, takes precedence over it.
func (d *Dir) DialledAddr() string { return peeraddr.Dialled(d.Names, d.Config.Listen) }

// bootstrapConfig returns the Config's bootstrap settings in the form that package bootstrap takes.
func (d *Dir) bootstrapConfig() *bootstrap.Given {
	c := &d.Config
	return &bootstrap.Given{
		Node:        c.NodeID,
		Cluster:     c.Cluster,
		Advertise:   c.Advertise,
		Groups:      c.Groups,
		Replication: c.Replication,
		Nodes:       c.InitialCluster,
		Bootstrap:   c.Bootstrap,
	}
}

// bootstrapOrJoin checks the directory at a restart, and joins or bootstraps a cluster at a first
// start. Bootstrap writes the logs, then the catalog. A crash in between leaves untouched logs,
// which the next start replaces.
func (d *Dir) bootstrapOrJoin(ctx context.Context) error {
	bootstrapConfig := d.bootstrapConfig()
	ca := bootstrap.AuthorityOf(d.TLS.Current())
	isRestart := d.Identity.NodeID != wire.NoNode
	if isRestart {
		if err := bootstrap.CheckLogs(d.Log, d.Identity.NodeID); err != nil {
			return err
		}
		return d.checkInitialCluster()
	}

	d.IsFirstStart = true
	if err := d.checkNoStates(); err != nil {
		return err
	}
	if len(d.Config.Join) > 0 {
		id, err := d.Joiner().Enter(ctx, d.TLS, d.Log, d.Catalog, d.Config.Dir)
		d.Identity = id
		return err
	}

	plan := bootstrapConfig.Plan(ca, d.DialledAddr())
	if err := plan.CheckSelf(d.Config.NodeID, d.Config.Advertise); err != nil {
		return err
	}

	b := plan.Of(d.Config.NodeID)
	if err := bootstrap.CreateLogs(d.Log, d.Config.NodeID, b.Groups); err != nil {
		return err
	}
	d.Identity, d.HasBootstrapped = b.Identity, true
	return d.Catalog.Bootstrap(b)
}

// checkInitialCluster checks Config.InitialCluster at a restart. If the list gives nodes new
// addresses, it records that change in d.AddrChange.
func (d *Dir) checkInitialCluster() (err error) {
	view := d.Catalog.View()
	ca := bootstrap.AuthorityOf(d.TLS.Current())
	d.AddrChange, err = d.bootstrapConfig().Move(view, ca, d.Log, d.Config.Dir, d.Config.Listen)
	for _, n := range view.Topology.Nodes {
		if addr := d.AddrChange.Addr(n); addr != n.Addr {
			d.env.Logger.Warn("the initial cluster gives a node a new address",
				"member", n.ID, "registered", n.Addr, "listed", addr)
		}
	}
	return err
}

// undoBootstrap lets a directory join a cluster if it was bootstrapped from a list but has never
// taken part. It replaces the catalog by an empty one. The directory then looks as after a crash
// during a first start, and joining drops the untouched logs.
func (d *Dir) undoBootstrap(ctx context.Context) error {
	if len(d.Config.Join) == 0 || !d.Catalog.View().Born || !d.NeverParticipated() {
		return nil
	}
	// Even so, a group with a single voter may have committed writes without the other nodes.
	if !bootstrap.Untouched(d.Log) {
		d.env.Logger.Warn("join is ignored: this directory was started with an initial cluster and may hold writes",
			"next", "to set its data aside and join, start it with --start-empty ID:LABEL")
		return nil
	}

	d.env.Logger.Warn("this directory never took part in its initial cluster: it starts over and joins")
	if err := os.Remove(d.CatalogPath()); err != nil {
		return err
	}

	old := d.Catalog
	if err := d.openCatalog(ctx); err != nil {
		d.Catalog = old // so that Prepare closes it
		return err
	}
	d.Identity = catalog.Identity{}
	return errors.Join(old.Close(), os.RemoveAll(filepath.Join(d.Config.Dir, starts.FileName)))
}

// NeverParticipated reports whether the node has never taken part in group 0.
func (d *Dir) NeverParticipated() bool {
	meta, _ := d.Log.State(wire.MetadataGroup)
	return meta.Err == nil && meta.HardState.Term == 0 && d.Catalog.View().Applied == 0
}

// NeverConnected returns the listed nodes that have never been connected to this one. d.Starts, a
// local file, has the generation with which each peer was last seen, or 0 if it never was.
func (d *Dir) NeverConnected() (ids []wire.NodeID) {
	for _, n := range d.Catalog.View().Topology.Nodes {
		if n.ID != d.Identity.NodeID && d.Starts.Seen(n.ID).Generation == 0 {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// OtherMembers returns the other nodes in the local catalog that are not removed.
func (d *Dir) OtherMembers() (ids []wire.NodeID) {
	for _, n := range d.Catalog.View().Topology.Nodes {
		if n.ID != d.Identity.NodeID && n.State != catalog.NodeRemoved {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// openCertificate returns the node's certificate, as a pki.Source that can reload it. bootstrapping
// says that this start creates a new cluster. The certificate comes from the first of these that
// the Config has:
//  1. TLS, which the caller has loaded.
//  2. CADir, a directory with the cluster's CA and its key. The node issues its own certificate.
//  3. JoinToken. Unless tlsDir has a certificate already, the node gets one from a member of the
//     cluster, and stores it there.
//  4. The files in tlsDir.
func (d *Dir) openCertificate(ctx context.Context, bootstrapping bool) (*pki.Source, error) {
	c := &d.Config
	switch {
	case c.TLS != nil:
		return c.TLS, nil
	case c.CADir != "":
		if bootstrapping { // only a new cluster gets a new CA; no existing one would trust it
			if err := pki.EnsureCA(c.CADir, c.Cluster); err != nil {
				return nil, err
			}
		}
		return pki.SelfIssued(c.CADir, c.Cluster, c.NodeID, c.Hosts()...)
	case c.JoinToken != "" && len(c.Join) > 0:
		if err := d.openSocket(ctx); err != nil {
			return nil, err
		}
		if err := d.Joiner().Certify(ctx, d.Config.CertificateDir(), c.JoinToken); err != nil {
			return nil, err
		}
	}
	return pki.OpenNode(d.Config.CertificateDir(), c.Cluster, c.NodeID)
}
