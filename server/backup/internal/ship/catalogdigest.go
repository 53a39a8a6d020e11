package ship

import (
	"context"
	"crypto/sha256"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// A recovery of group 0 must begin a new timeline if the folder contains a catalog from a log index
// that the survivors did not reach. The nodes cannot decrypt that catalog to see whether it differs
// from theirs. So an unchanged catalog must not be saved again at a later index. A new coordinator
// would do just that, typically while the nodes are failing one after another.
//
// Therefore the coordinator stores a digest with each catalog, by which its successor recognizes
// that there is nothing to save. The digest covers the key of the snapshot, so it matches no later
// snapshot, such as one that version 0.5 saved without a digest.

// catalogDigest returns the digest of view as saved under key. It leaves out what elections and
// moves of replicas change. A restore places the replicas anew, and adds a margin to the counters.
func catalogDigest(key string, view *catalog.View) ([]byte, error) {
	lasting := *view
	lasting.Epoch, lasting.EpochTerm, lasting.Topology.Version = 0, 0, 0
	lasting.Groups = nil
	for _, g := range view.Groups {
		lasting.Groups = append(lasting.Groups, withoutPlacement(g))
	}

	digest := sha256.New()
	digest.Write([]byte(key))
	_, err := lasting.WriteState(digest)
	return digest.Sum(nil), err
}

// putCatalogDigest records that the snapshot under key holds the catalog view.
func putCatalogDigest(ctx context.Context, t *local.Target, key string, view *catalog.View) error {
	digest, err := catalogDigest(key, view)
	if err != nil {
		return err
	}
	return contents.PutNamed(ctx, t.Bucket, records.CatalogDigestKey(t.TimelineID), digest)
}

// FindCatalog returns the newest saved catalog, if it is known to be intact and to equal view. It
// reports false after any error, because saving the catalog again is always safe.
func FindCatalog(ctx context.Context, t *local.Target, view *catalog.View) (_ contents.Piece, found bool) {
	stored, err := contents.Fetch(ctx, t.Bucket, records.CatalogDigestKey(t.TimelineID), 0, sha256.Size)
	if err != nil {
		return contents.Piece{}, false
	}
	r := t.Reader()
	newest, found, err := r.NewestSnapshot(ctx, wire.MetadataGroup)
	if err != nil || !found {
		return contents.Piece{}, false
	}
	digest, err := catalogDigest(newest.Object.Key, view)
	if err != nil || !slices.Equal(digest, stored) {
		return contents.Piece{}, false
	}
	intact, _ := r.IsIntact(ctx, newest.Object)
	return newest, intact
}
