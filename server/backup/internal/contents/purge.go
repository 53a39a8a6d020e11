package contents

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// This file purges deleted keyspaces, which means removing all their data from the backup.
//
// A keyspace's history is stored as pieces. A piece is either an object of its own in the
// keyspace's folder, or a section of a pack. A purge deletes the first kind, and rewrites the packs
// without the second. It copies the other sections as they are, so it needs no decryption key.
//
// purgePasses bounds how often a purge lists the backup. One pass may not suffice, because a node
// may meanwhile move the keyspace's data from packs into its folder.
const purgePasses = 8

// Purged says what a purge has removed.
type Purged struct {
	// Objects counts the deleted objects, and Packs the packs that were rewritten without the
	// keyspace. Bytes is the size of the keyspace's data in both.
	Objects int   `json:"objects"`
	Packs   int   `json:"packs"`
	Bytes   int64 `json:"bytes"`
}

// Groups returns the ids of the groups that the backup has data of under the keyspace name, oldest
// first. A name has several if it was created again or restored. Groups needs no decryption key.
func (r *Reader) Groups(ctx context.Context, name string) (ids []wire.GroupID, _ error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return nil, err
	}
	a, err := r.ReadAccount(ctx, Question{Names: []string{name}, Need: WholeHistory})
	if err != nil {
		return nil, err
	}
	for _, history := range a.Histories {
		ids = append(ids, history.ID().Group)
	}
	return ids, nil
}

// Deleted returns those of the groups ids that are marked as deleted in the newest catalog that can
// be read from the backup.
func (r *Reader) Deleted(ctx context.Context, ids []wire.GroupID) ([]wire.GroupID, error) {
	// If the newest catalog is unreadable, an older one will do, because a deletion is permanent.
	a, err := r.ReadAccount(ctx, Question{Need: NewestState})
	if err != nil {
		return nil, err
	} else if a.noCatalog != nil {
		return nil, a.noCatalog
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id wire.GroupID) bool {
		return !IsDeleted(a.newest.View, id)
	}), nil
}

// OtherTimelines returns the ids of the other timelines at the same location. A timeline is one
// history of a cluster, with a folder of its own, and a recovery may begin a new one. Other lives
// may keep a purged keyspace's data indefinitely: a purge leaves them alone, and nothing of an
// earlier timeline expires.
func (r *Reader) OtherTimelines(ctx context.Context) (ids []string, _ error) {
	found, err := FindTimelines(ctx, r.Bucket)
	for id := range found {
		if id != r.TimelineID {
			ids = append(ids, id.String())
		}
	}
	slices.Sort(ids)
	return ids, err
}

// Purge permanently removes the data of the keyspaces with the groups ids from the backup, under
// every name that they have had. The caller must make sure that the keyspaces are deleted. Purge
// needs no decryption key, and can be repeated after any error. If a pack cannot be read, Purge
// removes everything else and returns an error that names the pack. A versioned bucket keeps what
// Purge deletes, until its noncurrent versions expire.
func (r *Reader) Purge(ctx context.Context, ids []wire.GroupID) (done Purged, _ error) {
	// Drop the records first, because after an interruption they would show the deleted objects as
	// lost. That needs space, which a full bucket has only later, so the last pass does it again.
	_ = r.dropRecords(ctx, ids)

	for range purgePasses {
		found, err := r.findPurgeable(ctx, ids)
		done.Bytes += found.bytes
		if err != nil {
			return done, err
		}

		// Nothing is left, but a node may have recorded the groups again meanwhile. Report any
		// unreadable pack, because it may still have some of the data.
		if len(found.keys)+len(found.packs) == 0 {
			return done, cmp.Or(
				r.dropRecords(ctx, ids),
				r.dropSortedUpToWith(ctx, ids),
				bucket.RemoveInterrupted(ctx, r.url),
				r.UnreadableSince(0),
			)
		}
		// Delete whole objects first, because that needs no space in a full bucket.
		if err := r.Bucket.Delete(ctx, found.keys); err != nil {
			return done, err
		}
		done.Objects += len(found.keys)

		rewritten, err := r.repackAll(ctx, found.packs, ids)
		done.Packs += rewritten
		if err != nil {
			return done, err
		}
	}
	return done, errors.New("objects of the keyspace keep appearing: is a cluster still backing it up?")
}

// dropRecords removes the groups ids from the records of what the backup should hold.
func (r *Reader) dropRecords(ctx context.Context, ids []wire.GroupID) error {
	return errors.Join(r.dropFromInventory(ctx, ids), r.dropFromWatermarks(ctx, ids))
}

// purgeable is the data that one pass of a purge has found.
type purgeable struct {
	keys  []string                 // the objects to delete
	packs map[string]bucket.Object // the packs to rewrite, by key
	bytes int64                    // the size of the data in both
}

// findPurgeable lists the backup, and returns the data of the groups ids. After an error, it
// returns what it has found up to then.
func (r *Reader) findPurgeable(ctx context.Context, ids []wire.GroupID) (purgeable, error) {
	found := purgeable{packs: map[string]bucket.Object{}}
	r.ignoresSortedUpTo = true // A pack that is sorted may still be there.
	err := r.EachKeyspace(ctx, "", WholeHistory, func(history *History) error {
		for _, p := range history.Pieces {
			if !slices.Contains(ids, p.Group) {
				break // All pieces of a history have the same group.
			}
			found.bytes += p.Size()
			if p.Packed != nil {
				found.packs[p.Object.Key] = p.Object
			} else {
				found.keys = append(found.keys, p.Object.Key)
			}
		}
		return nil
	})
	return found, err
}

// repackAll rewrites the packs without the sections of the groups ids. It goes on after a failure,
// and returns the first one.
func (r *Reader) repackAll(
	ctx context.Context,
	packs map[string]bucket.Object,
	ids []wire.GroupID,
) (rewritten int, failed error) {
	toDelete := func(s records.LocatedSection) bool { return slices.Contains(ids, s.Extent.Group) }
	for _, key := range slices.Sorted(maps.Keys(packs)) {
		// A pack that has just vanished, or was garbled in transit, is left to the next pass.
		if err := r.Repack(ctx, packs[key], toDelete); err == nil {
			rewritten++
		} else if !isTransient(err) {
			failed = cmp.Or(failed, fmt.Errorf("replace %s: %w", key, err))
		}
	}
	return rewritten, failed
}

// Repack replaces a pack by a copy without the sections that toDelete selects. The copy gets a new
// key, because readers rely on objects never changing. That key differs only in its random suffix,
// and so keeps the time that it contains. The old pack is deleted only after verifyingBucket has
// read the copy back.
func (r *Reader) Repack(ctx context.Context, o bucket.Object, toDelete func(records.LocatedSection) bool) error {
	if kept := slices.DeleteFunc(slices.Clone(r.Packs[o.Key]), toDelete); len(kept) > 0 {
		stored, err := r.fetchVerbatim(ctx, o)
		if err != nil {
			return err
		}

		key := records.WithNewSuffix(o.Key)
		err = PutObject(
			ctx,
			VerifyingBucket{r.Bucket},
			key,
			records.ObjectWriter{Index: records.Index{Cluster: r.TimelineID}},
			func(w *records.ObjectWriter) (err error) {
				for _, s := range kept {
					err = cmp.Or(err, w.AddEncoded(s.Section, bytes.NewReader(stored[s.Offset:])))
				}
				return err
			},
		)
		if err == nil {
			err = r.checkOwner(key)
		}
		if err != nil {
			return errors.Join(err, r.Bucket.Delete(ctx, []string{key}))
		}
	}
	return r.Bucket.Delete(ctx, []string{o.Key})
}

// fetchVerbatim returns a whole pack exactly as it is stored. If a checksum fails, it fetches the
// pack again. If both copies are equal, the damage is in the bucket, and the pack is returned as it
// is. Otherwise the download was garbled, which is an error.
func (r *Reader) fetchVerbatim(ctx context.Context, o bucket.Object) ([]byte, error) {
	stored, err := r.fetch(ctx, o.Key, 0, o.Size)
	if err != nil {
		return nil, err
	}
	if bad, err := BadSectionsIn(bytes.NewReader(stored), r.Packs[o.Key]); err != nil || len(bad) == 0 {
		return stored, err
	}
	again, err := r.fetch(ctx, o.Key, 0, o.Size)
	if err == nil && !bytes.Equal(stored, again) {
		err = errGarbled
	}
	return stored, err
}

// checkOwner checks that the nodes can read a new object of a backup in a directory. They cannot if
// this process runs as root, and has failed to give the object to the owner of its folder.
func (r *Reader) checkOwner(key string) error {
	if bucket.IsS3(r.url) {
		return nil
	}
	return fileutil.CheckOwner(filepath.Join(r.url, key))
}
