package standby

import (
	"context"
	"errors"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/linkwire"
	"flotilla/raft/wire"
	"flotilla/server/link/source"
)

// reader reads the descriptions of two clusters: this one, which is a standby, and its source,
// whose keyspaces it copies. A description (ops.Site) has all that the Keeper needs to know of a
// cluster to compare the two. The reader keeps the latest of each: here is this cluster's, and
// there is the source's. Both are nil until they have been read.
type reader struct {
	*Keeper
	source      *source.Client
	here, there *ops.Site
}

func (k *Keeper) newReader(d catalog.Standby) (*reader, error) {
	memory := k.cfg.Keyspaces.Tenant(wire.MetadataGroup).Memory
	client, err := source.New(source.Config{
		Endpoints:   d.Of,
		Credentials: d.Credentials,
		Account:     memory,
		Dial:        k.cfg.Dial,
	})
	return &reader{Keeper: k, source: client}, err
}

var errSelf = errors.New("the addresses of the source lead to this cluster itself")

// readSource refreshes r.there. It fails if the source's addresses lead to this cluster.
func (r *reader) readSource(ctx context.Context) (changed bool, _ error) {
	return refresh(ctx, &r.there, func(ctx context.Context, known []byte) (*ops.Site, error) {
		site, err := r.source.Site(ctx, known)
		// HistoryHash identifies a cluster's history, so an equal one means the same cluster.
		if err == nil && site.HistoryHash == r.host.View().HistoryHash() {
			return nil, errSelf
		}
		return site, err
	})
}

// readLocal refreshes r.here.
func (r *reader) readLocal(ctx context.Context) (changed bool, _ error) {
	return refresh(ctx, &r.here, func(ctx context.Context, known []byte) (*ops.Site, error) {
		return r.cfg.Keyspaces.Site(ctx, r.cfg.Port(), known)
	})
}

// refresh calls read, and stores the description that it returns in *site, which may be nil before.
// It reports whether the description has changed. read gets the digest of the old description in
// known, so that an unchanged one need not be sent again.
func refresh(
	ctx context.Context,
	site **ops.Site,
	read func(ctx context.Context, known []byte) (*ops.Site, error),
) (changed bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	var known []byte
	if *site != nil {
		known = (*site).Digest
	}
	next, err := read(ctx, known)
	changed = err == nil && (*site == nil || !slices.Equal(next.Digest, known))
	if changed {
		*site = next
	}
	return changed, err
}

func (r *reader) compare(ctx context.Context, d catalog.Standby) *comparison {
	view := r.host.View()
	c := compare(d, r.here, r.there, func(name string) bool {
		return certauth.IsKeyspaceName(view, name)
	})
	c.leaveOutReserved(func(name string, original *side) bool {
		return !r.cfg.Links.MayFollow(ctx, name, linkwire.Identity{Tenant: original.ID, Lineage: original.Lineage})
	})
	return c
}
