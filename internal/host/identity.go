package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/host/restore"
	"flotilla/internal/host/starts"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// This file decides who a node is, and takes it through its first start.
//
// At its first start a node either joins a cluster, or bootstraps (founds) one, by the rules in
// package bootstrap. It bootstraps alone, or together with the nodes listed in
// Config.InitialCluster. From then on its catalog holds its identity, and View.Born is set.
//
// The main functions, by the situation that they handle:
//   - Every start: identify settles the node's id and cluster, and bootstrapOrJoin creates or
//     checks its logs and catalog.
//   - A first start from a list of nodes: awaitInitialMembers waits for the others. undoBootstrap
//     lets such a directory join a cluster instead, if it has never taken part. wiped.go does
//     the same for a running node that turns out to have lost its disk.
//   - A directory that the cluster has replaced: abandonDirectory marks it and stops the node, and
//     startOver (aside.go) sets its files aside at the next start.
//   - Another node asks to join: handleJoin answers it.
//
// The identity includes the generation of the data directory, which the node later registers in
// group 0. So if node 2 loses its disk and starts again with an empty one, its peers see another
// generation, and do not take it for the node that has voted before.

// checkFirstStart runs the checks of a first start before the directory is created, so that a
// refusal leaves nothing behind.
func (h *Host) checkFirstStart(ctx context.Context) error {
	if err := restore.Check(h.cfg.Dir); err != nil {
		return err
	}
	if id, _ := bootstrap.MarkedNode(h.cfg.Dir); id != wire.NoNode {
		return nil // abandonDirectory has marked the directory to be set aside and to join again
	}
	if _, err := os.Lstat(h.catalogPath()); !errors.Is(err, fs.ErrNotExist) {
		return nil // not a first start, or an error that the next steps report
	}
	if err := h.checkSettingsOfFirstStart(ctx); err != nil {
		return err
	}
	if owner.MayHoldFiles(h.logPath()) {
		return nil // the catalog is lost, and the next steps have better advice for that
	}
	return h.refuseLoneSecondFounding()
}

// checkSettingsOfFirstStart checks that the Config, the certificate and the socket would do for a
// first start. It does not look at the node's data.
func (h *Host) checkSettingsOfFirstStart(ctx context.Context) error {
	if err := h.identify(ctx, &catalog.View{}); err != nil {
		return err
	}
	if err := h.openSocket(ctx); err != nil || len(h.cfg.Join) > 0 {
		return err
	}
	return h.bootstrapConfig().Plan(nil, h.dialledAddr()).CheckSelf(h.cfg.NodeID, h.cfg.Advertise)
}

// identify determines the node's id and cluster. At a restart they come from the catalog, and the
// Config must not contradict it. At a first start they come from the Config. The certificate must
// match in both cases.
func (h *Host) identify(ctx context.Context, view *catalog.View) error {
	h.identity = view.Identity
	switch {
	case view.Born:
		if err := h.bootstrapConfig().Check(view); err != nil {
			return err
		}
		h.cfg.NodeID = h.identity.NodeID
		h.cfg.Cluster = h.identity.ClusterName
	case !h.cfg.Bootstrap && len(h.cfg.InitialCluster) == 0 && len(h.cfg.Join) == 0:
		return bootstrap.ErrNotBorn
	case h.cfg.NodeID == wire.NoNode:
		return &catalog.ConfigError{Text: "no node id: the first start needs one"}
	}

	h.cfg = h.cfg.withDefaults()
	h.tellAddrCache(view)
	var err error
	bootstraps := !view.Born && len(h.cfg.Join) == 0
	h.tls, err = h.openCertificate(ctx, bootstraps)
	if err != nil {
		return err
	}
	if got, want := h.tls.Current().Name, pki.NodeName(h.cfg.Cluster, h.cfg.NodeID); got != want {
		return fmt.Errorf("the certificate names %s, this node is %s", got, want)
	}
	return nil
}

// tellAddrCache gives h.addrCache, which resolves host names, the addresses of this node and of the
// others. The cache needs them to decide where to listen if a name in Config.Listen resolves to a
// loopback address.
func (h *Host) tellAddrCache(view *catalog.View) {
	registered, _ := view.Topology.Find(h.cfg.NodeID)
	self := peeraddr.Self{
		Own:   []string{h.cfg.Listen, h.cfg.Advertise, h.cfg.InitialCluster[h.cfg.NodeID], registered.Addr},
		Nodes: slices.AppendSeq(slices.Clone(h.cfg.Join), maps.Values(h.cfg.InitialCluster)),
		Log:   h.log,
	}
	for _, n := range view.Topology.Nodes {
		self.Nodes = append(self.Nodes, n.Addr)
	}
	peeraddr.Introduce(h.addrCache, self)
}

// dialledAddr returns the address at which other nodes reach this node's socket. Config.Advertise,
// if set, takes precedence over it.
func (h *Host) dialledAddr() string { return peeraddr.Dialled(h.addrCache, h.cfg.Listen) }

// bootstrapConfig returns the Config's bootstrap settings in the form that package bootstrap takes.
func (h *Host) bootstrapConfig() *bootstrap.Given {
	c := &h.cfg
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
func (h *Host) bootstrapOrJoin(ctx context.Context) error {
	bootstrapConfig := h.bootstrapConfig()
	ca := bootstrap.AuthorityOf(h.tls.Current())
	isRestart := h.identity.NodeID != wire.NoNode
	if isRestart {
		if err := bootstrap.CheckLogs(h.store, h.identity.NodeID); err != nil {
			return err
		}
		return h.checkInitialCluster()
	}

	h.firstStart = true
	if err := h.checkNoStates(); err != nil {
		return err
	}
	if len(h.cfg.Join) > 0 {
		id, err := h.joiner().Enter(ctx, h.tls, h.store, h.catalog, h.cfg.Dir)
		h.identity = id
		return err
	}

	plan := bootstrapConfig.Plan(ca, h.dialledAddr())
	if err := plan.CheckSelf(h.cfg.NodeID, h.cfg.Advertise); err != nil {
		return err
	}

	b := plan.Of(h.cfg.NodeID)
	if err := bootstrap.CreateLogs(h.store, h.cfg.NodeID, b.Groups); err != nil {
		return err
	}
	h.identity, h.bootstrapped = b.Identity, true
	return h.catalog.Bootstrap(b)
}

// A node that bootstraps from a list cannot tell whether the cluster is new, or is an old one in
// which this node has lost its disk. Two such nodes of three would be a majority, and would
// bootstrap a second cluster over the first. So a newly bootstrapped node takes no part in
// elections until every listed node has accepted its connection once. h.bootstrapping is set during
// that wait. A node of an old cluster knows another generation for this node, and refuses it. This
// node then joins that cluster instead.

// bootstrapReminder is how often a newly bootstrapped node logs which nodes it waits for.
const bootstrapReminder = 5 * time.Second

// firstStartAdvice is the advice for nodes that have bootstrapped with different lists or CAs. The
// cluster's id is derived from both, so such nodes refuse each other.
const firstStartAdvice = "if one was wrong and the cluster has never served, correct it, remove the file member-ID " +
	"beside that node's certificate, and start the node with --start-empty ID:LABEL"

// whyForeign says why listed nodes refuse this newly bootstrapped one as a node of another cluster.
// It returns "" if none does. A founder that has lost its disk meets that refusal after a rotation
// of the CA, and cannot tell it from a mistake in the list.
func (h *Host) whyForeign() string {
	foreign, _ := h.foreignAndReverted()
	if len(foreign) == 0 {
		return ""
	}
	return fmt.Sprintf("the cluster of %s was founded with another list or CA: "+
		"if this node has lost its disk and the CA has been rotated, replace its initial cluster by --join",
		phrase.Nodes(foreign).Long)
}

// HandleMessages passes Raft messages from the transport to the engine. It drops them in two cases:
//   - The node is newly bootstrapped, and waits for the listed nodes.
//   - The process was paused for long, and has not yet asked its peers whether it is still a member
//     (membershipInDoubt).
//
// membershipInDoubt is also true after a restart, before the replicas have started. Those messages
// are passed on, because the engine does not run yet and only queues them.
func (in inbound) HandleMessages(from NodeID, msgs []wire.Message) {
	if h := in.host; !h.bootstrapping.Load() && !(h.hasStartedReplicas() && h.membershipInDoubt()) {
		in.Engine.HandleMessages(from, h.withoutHeldReads(msgs))
	}
}

// neverParticipated reports whether the node has never taken part in group 0.
func (h *Host) neverParticipated() bool {
	meta, _ := h.store.State(wire.MetadataGroup)
	return meta.Err == nil && meta.HardState.Term == 0 && h.catalog.View().Applied == 0
}

// neverConnected returns the listed nodes that have never been connected to this one. h.starts, a
// local file, has the generation with which each peer was last seen, or 0 if it never was.
func (h *Host) neverConnected() (ids []NodeID) {
	for _, n := range h.catalog.View().Topology.Nodes {
		if n.ID != h.identity.NodeID && h.starts.Seen(n.ID).Generation == 0 {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// awaitInitialMembers waits until the node has founded its cluster, or has joined the one that it
// belonged to before it lost its disk. It then lets Raft messages in.
func (h *Host) awaitInitialMembers() {
	ctx, cancel := context.WithCancel(h.ctx)
	defer cancel()
	defer context.AfterFunc(h.failCtx, cancel)()

	var err error
	if refused := h.meetInitialMembers(ctx); refused {
		err = h.joinAfterLostDisk(ctx)
	}
	switch {
	case ctx.Err() != nil:
	case err != nil:
		h.abandonDirectory(err)
	default:
		h.noteMembership()
		h.bootstrapping.Store(false)
		close(h.decided)
	}
}

// meetInitialMembers waits until every listed node has connected and its generation is saved on
// this disk, until one of them has refused this node's data directory, or until ctx ends. A node
// that has bootstrapped alone listens for an earlier cluster instead. For one that has been a
// member with another directory, only a refusal ends the wait.
func (h *Host) meetInitialMembers(ctx context.Context) (refused bool) {
	poll := time.NewTicker(h.cfg.Heartbeat / 4)
	remind := time.NewTicker(bootstrapReminder)
	defer poll.Stop()
	defer remind.Stop()

	for len(h.neverConnected()) > 0 || h.listensForEarlierCluster() || h.wasMemberElsewhere() || h.starts.Save() != nil {
		select {
		case <-poll.C:
		case <-remind.C:
			h.remindOfFirstStart()
		case <-h.knownByOtherDisk:
			return true
		case <-ctx.Done():
			return false
		}
	}
	return false
}

// remindOfFirstStart logs what an undecided node waits for.
func (h *Host) remindOfFirstStart() {
	if why := h.whyNotFounded(); why != "" {
		h.alertLog.Error("this node founds no cluster, because " + why)
	}
	if why := h.whyForeign(); why != "" {
		h.log.Warn(why)
	}
	if missing := h.neverConnected(); len(missing) > 0 {
		h.log.Warn("the first start waits for every node of the initial cluster", "missing", missing,
			"next",
			"start them with the same list and CA, and let UDP through the firewall; "+firstStartAdvice+
				"; to enter a cluster that has run before, join it instead")
	}
}

// expectedGeneration returns the generation (data directory) with which a peer must connect, or 0
// for any. Normally that is the generation that the peer has registered. A listed node may not have
// registered yet. It must then keep the generation with which it bootstrapped the cluster, because
// that directory may have voted.
func (h *Host) expectedGeneration(id NodeID) wire.Generation {
	n, _ := h.catalog.View().Topology.Find(id)
	if n.State == catalog.NodeListed && !h.bootstrapping.Load() {
		return h.starts.Seen(id).Generation
	}
	return n.Generation
}

func (h *Host) registration(peer NodeID) wire.Registration {
	return h.catalog.View().Registration(peer)
}

// undoBootstrap lets a directory join a cluster if it was bootstrapped from a list but has never
// taken part. It replaces the catalog by an empty one. The directory then looks as after a crash
// during a first start, and joining drops the untouched logs.
func (h *Host) undoBootstrap(ctx context.Context) error {
	if len(h.cfg.Join) == 0 || !h.catalog.View().Born || !h.neverParticipated() {
		return nil
	}
	// Even so, a group with a single voter may have committed writes without the other nodes.
	if !bootstrap.Untouched(h.store) {
		h.log.Warn("join is ignored: this directory was started with an initial cluster and may hold writes",
			"next", "to set its data aside and join, start it with --start-empty ID:LABEL")
		return nil
	}

	h.log.Warn("this directory never took part in its initial cluster: it starts over and joins")
	if err := os.Remove(h.catalogPath()); err != nil {
		return err
	}

	old := h.catalog
	if err := h.openCatalog(ctx); err != nil {
		h.catalog = old // so that Open closes it
		return err
	}
	h.identity = catalog.Identity{}
	return errors.Join(old.Close(), os.RemoveAll(filepath.Join(h.cfg.Dir, starts.FileName)))
}

// abandonDirectory stops a node that cannot go on with its data directory. The argument why is the
// reason. If that is an UnsafeError, and the cluster has not registered this directory's generation
// for the node, the directory is also marked as superseded. The next Open then sets its files
// aside, and joins the cluster.
//
// It also stops the steward. No update reaches the local catalog any more, so the steward would
// never see a task done, and would repeat it without any backoff.
func (h *Host) abandonDirectory(why error) {
	h.abandonOnce.Do(func() {
		if h.stopSteward != nil { // it is nil until Open starts the node
			h.stopSteward()
		}
		if errors.As(why, new(*catalog.UnsafeError)) && h.meta.generation(h.identity.NodeID) != h.identity.Generation {
			why = errors.Join(
				fmt.Errorf("node %d: %w", h.identity.NodeID, ErrSuperseded),
				bootstrap.MarkSuperseded(h.cfg.Dir, h.meta.View()),
			)
		}
		h.fail(why)
	})
}

// joiner returns the steward.Joiner with which this node joins the cluster.
func (h *Host) joiner() *steward.Joiner {
	return &steward.Joiner{
		Node:       h.cfg.NodeID,
		Cluster:    h.cfg.Cluster,
		Generation: bootstrap.NewGeneration(),
		Addr:       cmp.Or(h.cfg.Advertise, h.dialledAddr()),
		Version:    h.cfg.markedVersion(),
		Members:    h.cfg.Join,
		Keyspaces:  h.cfg.Keyspaces != nil,
		Conn:       h.cfg.Conn,
		EtcdAddr:   h.cfg.EtcdAddr,
		Tell:       h.noteJoinError,
	}
}

// handleJoin answers a node that asks to join. The answer has the catalog's state, which includes
// this node's epoch.
func (h *Host) handleJoin(ctx context.Context, from quictransport.Joiner, request []byte) ([]byte, error) {
	if !h.Serving() && !h.waitsOnlyForFloor() {
		return nil, h.refuseJoin(from.Name.Node, request)
	}
	return h.steward.HandleJoin(ctx, from.Name.Node, request)
}

// joinerLogBase returns the position at which a joining node's log of group 0 begins, given that
// the node gets view as its first catalog.
func (h *Host) joinerLogBase(view *catalog.View) (steward.Base, error) {
	// Read the membership after view was taken. A change of members takes effect before the machine
	// applies later entries, so this membership is at least as new as view. If it is newer, or is
	// in the middle of a change (Joint), it does not belong to the index view.Applied.
	s, _ := h.engine.GroupStatus(wire.MetadataGroup)
	if s.Members.Index > view.Applied || s.Members.Joint() {
		return steward.Base{}, errors.New("the members of group 0 are changing")
	}
	term, err := h.store.Term(wire.MetadataGroup, view.Applied)
	return steward.Base{Index: view.Applied, Term: term, Members: s.Members}, err
}

// checkInitialCluster checks Config.InitialCluster at a restart. If the list gives nodes new
// addresses, it records that change in h.addrChange.
func (h *Host) checkInitialCluster() (err error) {
	view := h.catalog.View()
	ca := bootstrap.AuthorityOf(h.tls.Current())
	h.addrChange, err = h.bootstrapConfig().Move(view, ca, h.store, h.cfg.Dir, h.cfg.Listen)
	for _, n := range view.Topology.Nodes {
		if addr := h.addrChange.Addr(n); addr != n.Addr {
			h.log.Warn("the initial cluster gives a node a new address",
				"member", n.ID, "registered", n.Addr, "listed", addr)
		}
	}
	return err
}

// catchUpElections is how long a starting node waits to catch up with group 0 before it calls
// checkAddress anyway, in election timeouts.
const catchUpElections = 5

// checkAddress warns if the node does not listen at its registered address. The address may have
// been replaced while the node was down, so it first tries to bring the catalog up to date.
func (h *Host) checkAddress() {
	self, _ := h.catalog.View().Topology.Find(h.identity.NodeID)
	if h.cfg.Advertise != "" || !bootstrap.Elsewhere(h.cfg.Listen, h.addrChange.Addr(self)) {
		return
	}

	ctx, cancel := context.WithTimeout(h.ctx, h.cfg.ElectionTimeout)
	defer cancel()
	_ = h.meta.CatchUp(ctx) // if it fails, the catalog here is the best information available
	self, _ = h.catalog.View().Topology.Find(h.identity.NodeID)
	if h.ctx.Err() == nil && bootstrap.Elsewhere(h.cfg.Listen, h.addrChange.Addr(self)) {
		h.log.Warn(
			"this node does not listen on its registered address",
			"listen", h.cfg.Listen,
			"registered", self.Addr,
			"next",
			"listen there; if that address is forwarded to this node, advertise the registered address; if the nodes have moved, "+
				"give each the new list as its initial cluster",
		)
	}
}

// zoneElections is the timeout of one attempt to register the zone, in election timeouts. It is
// also how long the node keeps trying before it logs a warning.
const zoneElections = 10

// registerZone records Config.Zone in the catalog. It keeps trying, because group 0 may be without
// a leader for a while.
func (h *Host) registerZone() {
	timeout := zoneElections * h.cfg.ElectionTimeout
	began, warned := time.Now(), false
	for backoff := h.cfg.Heartbeat; ; backoff = min(2*backoff, timeout) {
		ctx, cancel := context.WithTimeout(h.ctx, timeout)
		err := h.steward.RegisterZone(ctx, h.cfg.Zone)
		cancel()
		if err == nil || syncutil.Sleep(h.ctx, backoff) != nil {
			return
		}
		if !warned && time.Since(began) > timeout {
			warned = true
			h.log.Warn("the cluster does not know this node's zone yet", "zone", h.cfg.Zone, "error", err)
		}
	}
}
