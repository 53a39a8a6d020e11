package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/steward"
	"flotilla/quictransport"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// Joiner returns the steward.Joiner with which this node joins the cluster.
func (d *Dir) Joiner() *steward.Joiner {
	return &steward.Joiner{
		Node:       d.Config.NodeID,
		Cluster:    d.Config.Cluster,
		Generation: bootstrap.NewGeneration(),
		Addr:       cmp.Or(d.Config.Advertise, d.DialledAddr()),
		Version:    d.Config.MarkedVersion(),
		Members:    d.Config.Join,
		Keyspaces:  d.Config.Keyspaces != nil,
		Conn:       d.Config.Conn,
		EtcdAddr:   d.Config.EtcdAddr,
		Tell:       d.noteJoinError,
	}
}

// startEmptyCaution goes with the advice to restart a waiting node on its real directory. That
// directory may not know the label.
const startEmptyCaution = "remove --start-empty before you mount another volume, or its data is set aside too"

// noteJoinError logs why a member has not admitted this node. If the member has answered, it also
// keeps that answer for those who ask why the node is not ready.
func (d *Dir) noteJoinError(addr string, err error) {
	attrs := []any{"member", addr, "error", err}
	if d.Config.StartEmpty != "" {
		attrs = append(attrs, "next", startEmptyCaution)
	}
	d.env.Logger.Warn("not admitted to the cluster yet", attrs...)
	refusal, answered := errors.AsType[*wire.Error](err)
	// A member that does not serve, such as another empty node, has no reason to give.
	if !answered || refusal.Code == wire.CodeNoLeader {
		return
	}
	if d.Config.StartEmpty != "" {
		cautioned := *refusal
		cautioned.Detail = startEmptyCaution + "; " + refusal.Detail
		refusal = &cautioned
	}
	d.joinRefusal.Store(refusal)
	if !d.isPrepared && d.Config.JoinRefused != nil {
		d.Config.JoinRefused(hooks.JoinRefusal{
			Node:    d.Config.NodeID,
			Cluster: d.Config.Cluster,
			Addr:    cmp.Or(d.Config.Advertise, d.DialledAddr()),
			TLS:     d.TLS,
			Err:     refusal,
		})
	}
}

// rejoinTimeout is how long Open waits for the cluster to readmit this node, when its log cannot be
// opened at all.
const rejoinTimeout = time.Minute

// JoinRefusal returns the last reason that a member has given for not admitting this node, or nil.
func (d *Dir) JoinRefusal() *wire.Error { return d.joinRefusal.Load() }

// RequestRejoin asks the cluster to admit a new data directory in place of this one, and then marks
// this one as superseded. Nothing changes before the cluster has agreed. transport is nil until it
// has been opened.
func (d *Dir) RequestRejoin(ctx context.Context, transport *quictransport.Transport) error {
	j := d.Joiner()
	j.Generation = d.nextGeneration
	// A running transport owns the node's socket, so the request must go through it.
	if transport != nil {
		j.Ask = transport.AskJoin
	}
	return j.Replace(ctx, d.TLS, d.Catalog.View(), d.Config.Dir)
}

// rejoinIfLogCorrupt handles why, an error from opening the log. It asks to rejoin if the log
// is corrupt, and the catalog shows that this node is bootstrapped (Born), so that there are
// members to ask. It always returns an error that includes why.
func (d *Dir) rejoinIfLogCorrupt(ctx context.Context, why error) error {
	if !errors.As(why, new(*logstore.CorruptionError)) || !d.Catalog.View().Born {
		return why
	}
	d.env.Logger.Error("the log cannot be opened: this node asks to rejoin the cluster", "error", why)
	late := fmt.Errorf("the other nodes have not readmitted it within %v: %w", rejoinTimeout, context.DeadlineExceeded)
	ctx, cancel := context.WithTimeoutCause(ctx, rejoinTimeout, late)
	defer cancel()
	if err := d.RequestRejoin(ctx, nil); err != nil {
		return errors.Join(why, err)
	}
	superseded := fmt.Errorf("node %d: %w", d.Identity.NodeID, ErrSuperseded)
	d.env.Logger.Warn("the node has stopped, and joins again when it is next opened", "reason", superseded)
	return errors.Join(superseded, why)
}

// ErrSuperseded says that the cluster has registered another data directory for this node.
var ErrSuperseded = errors.New("the cluster has registered a different data directory for this node: " +
	"open this one again to join with it")
