package read

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// This file purges deleted keyspaces, which means removing all their data from the backup.
//
// A purge deletes the keyspace's own objects, and rewrites the packs without its sections. It
// copies the other sections as they are, so it needs no private key.
//
// purgePasses bounds how often a purge lists the backup. One pass may not suffice, because a node
// may meanwhile move the keyspace's data from packs into its folder.
const purgePasses = 8

// Purged says what a purge removed.
type Purged struct {
	// Objects counts the deleted objects, and Packs the packs that were rewritten without the
	// keyspace. Bytes is the size of the keyspace's data in both.
	Objects int   `json:"objects"`
	Packs   int   `json:"packs"`
	Bytes   int64 `json:"bytes"`
}

// Purger removes the data of some groups from the backup.
type Purger struct {
	reader *contents.Reader
	groups []wire.GroupID
}

// NewPurger returns a Purger of the given groups. The caller must make sure that they are deleted.
func NewPurger(reader *contents.Reader, groups []wire.GroupID) *Purger {
	return &Purger{reader: reader, groups: groups}
}

// Purge permanently removes the groups' data, under every name that they used. It can be repeated
// after any error. If a pack cannot be read, Purge removes everything else and returns an error
// that names the pack.
func (x *Purger) Purge(ctx context.Context) (done Purged, _ error) {
	// Drop the records first, because after an interruption they would show the deleted objects as
	// lost. That needs space, which a full bucket has only later, so the last pass does it again.
	_ = x.dropRecords(ctx)

	for range purgePasses {
		found, err := x.findPurgeable(ctx)
		done.Bytes += found.bytes
		if err != nil {
			return done, err
		}

		// Nothing is left, but a node may have recorded the groups again meanwhile. Report any
		// unreadable pack, because it may still have some of the data.
		if len(found.keys)+len(found.packs) == 0 {
			return done, cmp.Or(
				x.dropRecords(ctx),
				x.dropSortedUpToMark(ctx),
				bucket.RemoveInterrupted(ctx, x.reader.URL),
				x.reader.UnreadableSince(0),
			)
		}
		// Delete whole objects first, because that needs no space in a full bucket.
		if err := x.reader.Bucket.Delete(ctx, found.keys); err != nil {
			return done, err
		}
		done.Objects += len(found.keys)

		rewritten, err := x.repackAll(ctx, found.packs)
		done.Packs += rewritten
		if err != nil {
			return done, err
		}
	}
	return done, errors.New("objects of the keyspace keep appearing: is a cluster still backing it up?")
}

// purgeable is the data that one pass of a purge found.
type purgeable struct {
	keys  []string                 // the objects to delete
	packs map[string]bucket.Object // the packs to rewrite, by key
	bytes int64                    // the size of the data in both
}

// findPurgeable lists the backup, and returns the data of the purged groups. After an error, it
// returns what it found up to then.
func (x *Purger) findPurgeable(ctx context.Context) (purgeable, error) {
	found := purgeable{packs: map[string]bucket.Object{}}
	x.reader.IgnoresSortedUpTo = true // A pack that is sorted may still be there.
	err := x.reader.EachKeyspace(ctx, "", contents.WholeHistory, func(history *contents.History) error {
		for _, p := range history.Pieces {
			if !slices.Contains(x.groups, p.Group) {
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

// repackAll rewrites the packs without the sections of the purged groups. It continues after a
// failure, and returns the first one.
func (x *Purger) repackAll(
	ctx context.Context,
	packs map[string]bucket.Object,
) (rewritten int, failed error) {
	toDelete := func(s records.LocatedSection) bool { return slices.Contains(x.groups, s.Extent.Group) }
	for _, key := range slices.Sorted(maps.Keys(packs)) {
		// A pack that just vanished, or was garbled in transit, is left to the next pass.
		if err := x.Repack(ctx, packs[key], toDelete); err == nil {
			rewritten++
		} else if !contents.IsTransient(err) {
			failed = cmp.Or(failed, fmt.Errorf("replace %s: %w", key, err))
		}
	}
	return rewritten, failed
}

// Repack replaces a pack by a copy without the sections that toDelete selects. The copy gets a new
// key, because readers rely on objects never changing. That key differs only in its random suffix,
// and so keeps the time that it contains. The old pack is deleted only after VerifyingBucket read
// the copy back.
func (x *Purger) Repack(ctx context.Context, o bucket.Object, toDelete func(records.LocatedSection) bool) error {
	if kept := slices.DeleteFunc(slices.Clone(x.reader.Packs[o.Key]), toDelete); len(kept) > 0 {
		stored, err := x.fetchVerbatim(ctx, o)
		if err != nil {
			return err
		}

		key := records.WithNewSuffix(o.Key)
		err = contents.PutObject(
			ctx,
			contents.VerifyingBucket{Bucket: x.reader.Bucket},
			key,
			records.ObjectWriter{Index: records.Index{Cluster: x.reader.TimelineID}},
			func(w *records.ObjectWriter) (err error) {
				for _, s := range kept {
					err = cmp.Or(err, w.AddEncoded(s.Section, bytes.NewReader(stored[s.Offset:])))
				}
				return err
			},
		)
		if err == nil {
			err = x.checkOwner(key)
		}
		if err != nil {
			return errors.Join(err, x.reader.Bucket.Delete(ctx, []string{key}))
		}
	}
	return x.reader.Bucket.Delete(ctx, []string{o.Key})
}

// fetchVerbatim returns a whole pack exactly as it is stored. If a checksum fails, it fetches the
// pack again. If both copies are equal, the damage is in the bucket, and the pack is returned as it
// is. Otherwise the download was garbled, which is an error.
func (x *Purger) fetchVerbatim(ctx context.Context, o bucket.Object) ([]byte, error) {
	stored, err := x.reader.Fetch(ctx, o.Key, 0, o.Size)
	if err != nil {
		return nil, err
	}
	if bad, err := contents.BadSectionsIn(bytes.NewReader(stored), x.reader.Packs[o.Key]); err != nil || len(bad) == 0 {
		return stored, err
	}
	again, err := x.reader.Fetch(ctx, o.Key, 0, o.Size)
	if err == nil && !bytes.Equal(stored, again) {
		err = contents.ErrGarbled
	}
	return stored, err
}

// checkOwner checks that the nodes can read a new object of a backup in a directory. They cannot if
// this process runs as root, and failed to give the object to the owner of its folder.
func (x *Purger) checkOwner(key string) error {
	if bucket.IsS3(x.reader.URL) {
		return nil
	}
	return fileutil.CheckOwner(filepath.Join(x.reader.URL, key))
}
