package etcd

import (
	"context"
	"net"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/inside"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/server/link/source"
)

// A cluster that follows a keyspace keeps its copy when the keyspace is deleted here. So the
// catalog records that cluster (catalog.Follower), and a purge names it. Only the snapshots and the
// watches of a link count. Its other calls may be those of a check that copies nothing.

// followerRetry is the pause after a follower could not be recorded.
const followerRetry = 5 * time.Second

// asFollower returns the record of a caller that copies the keyspace into another cluster. It
// reports false for any other caller.
func (c *call) asFollower() (catalog.AddFollower, bool) {
	if !c.isLink() {
		return catalog.AddFollower{}, false
	}
	view := c.server.host.View()
	g, _ := view.FindGroup(c.keyspace.id)
	f := catalog.AddFollower{Lineage: g.LineageID(view.Identity.ClusterID)}
	// A link that does not tell its cluster's history hash is recorded by its address.
	f.HistoryHash, _ = strconv.ParseUint(metadataValue(c.ctx, source.FollowerHeader), 16, 64)
	f.Address, _, _ = net.SplitHostPort(c.conn.RemoteAddr().String())
	// A copy within this cluster records its source itself.
	return f, g.Name != "" && f.HistoryHash != view.HistoryHash()
}

// recordFollowerOfSnapshot must succeed before a snapshot is sent, or else a copy could exist of
// which nothing tells.
func (c *call) recordFollowerOfSnapshot() error {
	f, isFollower := c.asFollower()
	if !isFollower {
		return nil
	}
	_, err := retry(c, c.server.cfg.requestTimeout(), func(ctx context.Context) (struct{}, error) {
		return struct{}{}, inside.Admin(c.server.host).AddFollower(ctx, f)
	})
	return statusOf(err)
}

// recordFollowerOfWatch records a follower whose snapshot was not recorded, as one from before
// upgrade level 11. It works in the background, because a standby must keep up even while group 0
// has no quorum.
func (c *call) recordFollowerOfWatch() {
	f, isFollower := c.asFollower()
	ctx, server, id := c.ctx, c.server, c.keyspace.id
	if !isFollower || f.IsRecorded(server.host.View()) {
		return
	}
	server.running.Go(func() {
		defer server.guard.Recover(id, panicLabelRequest, nil)
		for view := range server.host.Topology(ctx) {
			if view.Level() >= level.Version11 {
				break
			}
		}
		for ctx.Err() == nil && inside.Admin(server.host).AddFollower(ctx, f) != nil {
			_ = syncutil.Sleep(ctx, followerRetry)
		}
	})
}

// settleOrphans serves ops.OrphansMethod.
func (c *call) settleOrphans(request []byte) (encoded, error) {
	rights := c.conn.rights
	isAdministrator := rights.Scope == pki.ScopeCluster && !rights.ReadOnly
	if rights.Scope != pki.ScopeStandby && !isAdministrator {
		return nil, status.Error(codes.PermissionDenied, "flotilla: only a standby reports which copies it has deleted")
	}
	erased, err := ops.DecodeOrphans(request)
	if err != nil {
		return nil, malformed(err)
	}
	left, err := retry(c, c.server.cfg.requestTimeout(), func(ctx context.Context) ([]uint64, error) {
		return inside.Admin(c.server.host).ReleaseFollower(ctx, erased.HistoryHash, erased.Tenants)
	})
	if err != nil {
		return nil, statusOf(err)
	}
	return encoded{ops.Orphans{HistoryHash: erased.HistoryHash, Tenants: left}.Encode()}, nil
}
