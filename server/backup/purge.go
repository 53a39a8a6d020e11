package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// purgePasses bounds how often a purge lists the backup. One pass may not suffice, because a node
// may meanwhile move the keyspace's data from packs into its folder. A pack is an object with
// sections of many keyspaces.
const purgePasses = 8

// Purged says what a purge has removed.
type Purged struct {
	// Objects counts the deleted objects, and Packs the packs that were rewritten without the
	// keyspace. Bytes is the size of the keyspace's data in both.
	Objects int   `json:"objects"`
	Packs   int   `json:"packs"`
	Bytes   int64 `json:"bytes"`
}

// Groups returns the groups of which the backup has anything under that name, oldest first. It
// needs no key.
func (r *Reader) Groups(ctx context.Context, name string) (ids []wire.GroupID, _ error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return nil, err
	}
	histories, err := r.histories(ctx, name)
	for _, history := range histories {
		ids = append(ids, history.pieces[0].Group)
	}
	return ids, err
}

// Deleted returns those of the groups that the last saved catalog has as deleted.
func (r *Reader) Deleted(ctx context.Context, ids []wire.GroupID) ([]wire.GroupID, error) {
	snapshots, err := r.allSnapshots(ctx)
	if err != nil {
		return nil, err
	}
	// An older catalog will do, because a deletion is permanent.
	c, _, err := r.lastCatalog(ctx, snapshots[wire.MetadataGroup])
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id wire.GroupID) bool {
		return !isDeleted(c.View, id)
	}), nil
}

// OtherLives returns the ids of the other lives (separate histories of a cluster) at the same
// location. They may keep a purged keyspace's data indefinitely: a purge leaves them alone, and
// nothing of an earlier life expires.
func (r *Reader) OtherLives(ctx context.Context) (ids []string, _ error) {
	found, err := findLives(ctx, r.bucket)
	for id := range found {
		if id != r.cluster {
			ids = append(ids, id.String())
		}
	}
	slices.Sort(ids)
	return ids, err
}

// Purge permanently removes the data of keyspaces from the backup, under every name that their
// groups have had. The caller must make sure that the keyspaces are deleted. Purge needs no key,
// and can be repeated after any error. If a pack cannot be read, Purge removes everything else and
// returns an error that names the pack.
func (r *Reader) Purge(ctx context.Context, ids []wire.GroupID) (done Purged, _ error) {
	toDelete := func(s locatedSection) bool { return slices.Contains(ids, s.Extent.Group) }
	for range purgePasses {
		var keys []string
		packs := map[string]bucket.Object{}
		err := r.eachKeyspace(ctx, "", wholeHistory, func(history *keyspaceHistory) error {
			for _, p := range history.pieces {
				if !slices.Contains(ids, p.Group) {
					break
				}
				done.Bytes += p.size()
				if p.packed != nil {
					packs[p.object.Key] = p.object
				} else {
					keys = append(keys, p.object.Key)
				}
			}
			return nil
		})
		if err != nil {
			return done, err
		}

		// Nothing is left, unless a pack that cannot be read has some of the data.
		if len(keys)+len(packs) == 0 {
			return done, cmp.Or(r.dropFromInventory(ctx, ids), r.unreadableSince(0))
		}
		// Delete whole objects first, because that needs no space in a full bucket.
		if err := r.bucket.Delete(ctx, keys); err != nil {
			return done, err
		}

		done.Objects += len(keys)
		var failed error
		for _, key := range slices.Sorted(maps.Keys(packs)) {
			if err := r.repack(ctx, packs[key], toDelete); err == nil {
				done.Packs++
			} else if !isTransient(err) {
				failed = cmp.Or(failed, fmt.Errorf("replace %s: %w", key, err))
			}
		}
		if failed != nil {
			return done, failed
		}
	}
	return done, errors.New("objects of the keyspace keep appearing: is a cluster still backing it up?")
}

// repack replaces a pack by a copy without the sections that toDelete selects. The copy gets a new
// key with the same time, because readers rely on objects never changing. The old pack is deleted
// only after the copy was read back.
func (r *Reader) repack(ctx context.Context, o bucket.Object, toDelete func(locatedSection) bool) error {
	if kept := slices.DeleteFunc(slices.Clone(r.packs[o.Key]), toDelete); len(kept) > 0 {
		stored, err := r.fetchVerbatim(ctx, o)
		if err != nil {
			return err
		}

		key := o.Key[:strings.LastIndex(o.Key, "-")+1] + strings.ToLower(rand.Text()[:8])
		err = putObject(
			ctx,
			verifyingBucket{r.bucket},
			key,
			objectWriter{index: index{Cluster: r.cluster}},
			func(w *objectWriter) (err error) {
				for _, s := range kept {
					err = cmp.Or(err, w.addEncoded(s.section, bytes.NewReader(stored[s.offset:])))
				}
				return err
			},
		)
		if err == nil {
			err = r.checkOwner(key)
		}
		if err != nil {
			return errors.Join(err, r.bucket.Delete(ctx, []string{key}))
		}
	}
	return r.bucket.Delete(ctx, []string{o.Key})
}

// fetchVerbatim returns a whole pack exactly as it is stored. If a checksum fails, it fetches the
// pack again to rule out corruption in transit.
func (r *Reader) fetchVerbatim(ctx context.Context, o bucket.Object) ([]byte, error) {
	stored, err := r.fetch(ctx, o.Key, 0, o.Size)
	if err != nil {
		return nil, err
	}
	if bad, err := badSectionsIn(bytes.NewReader(stored), r.packs[o.Key]); err != nil || len(bad) == 0 {
		return stored, err
	}
	again, err := r.fetch(ctx, o.Key, 0, o.Size)
	if err == nil && !bytes.Equal(stored, again) {
		err = errGarbled
	}
	return stored, err
}

// checkOwner is for a backup in a directory. It fails if this process runs as root, and could not
// give a new object to the owner of its folder. The nodes could not read such an object.
func (r *Reader) checkOwner(key string) error {
	if bucket.IsS3(r.url) {
		return nil
	}
	return fileutil.CheckOwner(filepath.Join(r.url, key))
}
