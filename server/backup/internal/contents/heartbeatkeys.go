package contents

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// Some providers keep at most 1,000 versions of an object, and then refuse to replace it. So the
// heartbeat moves through a series of keys, its generations, and the beat under the highest one
// counts. Generation 0 is the key that programs below level 11 read and write.
//
// A sender takes the next generation from what it just read, and only ever adds one. So two
// clusters that both beat meet at one key, and a reader follows the heartbeat without a listing.

const (
	// MaxKeyVersions is how many beats go to one key. It leaves room for uploads that the S3 client
	// repeats.
	MaxKeyVersions = 300
	// lastMirroredGeneration is up to when an upgraded cluster also beats under generation 0, where
	// a clone with an older program looks. That is about five weeks.
	lastMirroredGeneration = 1000
	// SweptGenerations is how far back a sender looks for keys to delete, once it has swept them
	// all. Its listing so skips the delete markers of the earlier ones.
	SweptGenerations = 16
)

var errHeartbeatDamaged = errors.New("its content is damaged")

// StoredBeat is a beat, and where it is in the bucket. It is zero if there is no heartbeat.
type StoredBeat struct {
	records.Heartbeat
	Generation uint64
}

// HeartbeatKeys are the objects of one cluster's heartbeat. Location is the URL of the backup
// location.
type HeartbeatKeys struct {
	Bucket   bucket.Bucket
	Cluster  wire.ClusterID
	Location string
}

// Name returns the object of a generation as an operator finds it.
func (k HeartbeatKeys) Name(generation uint64) string {
	return strings.TrimSuffix(k.Location, "/") + "/" + records.HeartbeatKey(k.Cluster, generation)
}

// Find returns the present beat, from a listing.
func (k HeartbeatKeys) Find(ctx context.Context) (StoredBeat, error) {
	generations, err := k.List(ctx, 0)
	if err != nil {
		return StoredBeat{}, err
	}
	highest := slices.Max(append(generations, 0))
	beat, found, err := k.Get(ctx, highest)
	if err == nil && !found && highest > 0 {
		err = fmt.Errorf("the bucket lists the heartbeat %s, but does not have it", k.Name(highest))
	}
	return beat, err
}

// follow returns the present beat, given the one that was read a moment ago.
func (k HeartbeatKeys) follow(ctx context.Context, last StoredBeat) (StoredBeat, error) {
	beat, found, err := k.Get(ctx, last.Generation)
	if err != nil || !found {
		// The key may be one that the heartbeat left, and then does not matter.
		return k.Find(ctx)
	}
	// A key that just got a beat is in use, unless it only mirrors a later one.
	if beat.Token != last.Token && !beat.Stopped && beat.Generation > 0 {
		return beat, nil
	}
	for {
		next, found, err := k.Get(ctx, beat.Generation+1)
		if err != nil {
			return k.Find(ctx) // The listing tells whether that object exists at all.
		} else if !found {
			return beat, nil
		}
		beat = next
	}
}

// Get reads one generation. An object that the bucket archived gives a beat without a token, since
// only old objects are archived.
func (k HeartbeatKeys) Get(ctx context.Context, generation uint64) (_ StoredBeat, found bool, _ error) {
	object, err := k.download(ctx, generation)
	beat, isIntact := records.DecodeHeartbeat(object)
	switch {
	case errors.Is(err, bucket.ErrMissing):
		return StoredBeat{}, false, nil
	case errors.Is(err, storage.ErrArchived):
		return StoredBeat{records.Heartbeat{Versions: MaxKeyVersions}, generation}, true, nil
	case err == nil && isIntact:
		return StoredBeat{beat, generation}, true, nil
	case err == nil:
		err = errHeartbeatDamaged
	}
	return StoredBeat{}, false, fmt.Errorf("cannot read the heartbeat %s (if only that object fails, "+
		"allow reading it, "+
		"or make sure that no other cluster uses this location and delete it): %w", k.Name(generation), err)
}

func (k HeartbeatKeys) download(ctx context.Context, generation uint64) ([]byte, error) {
	body, err := k.Bucket.Get(ctx, records.HeartbeatKey(k.Cluster, generation), 0, records.MaxHeartbeatBytes)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return io.ReadAll(body)
}

// List returns the generations above after that the bucket contains.
func (k HeartbeatKeys) List(ctx context.Context, after uint64) (generations []uint64, _ error) {
	folder, start := records.HeartbeatsFolder(k.Cluster), ""
	if after > 0 {
		start = records.HeartbeatKey(k.Cluster, after)
	}
	for o, err := range k.Bucket.List(storage.PastDeleted(ctx, start), folder) {
		if err != nil {
			return nil, fmt.Errorf("cannot list the heartbeats in %s/%s: %w",
				strings.TrimSuffix(k.Location, "/"), folder, err)
		}
		if generation, ours := records.HeartbeatGeneration(k.Cluster, o.Key); ours && generation > after {
			generations = append(generations, generation)
		}
	}
	return generations, nil
}

// Put stores beat under the key of its generation.
func (k HeartbeatKeys) Put(ctx context.Context, beat StoredBeat) error {
	key := records.HeartbeatKey(k.Cluster, beat.Generation)
	if err := k.Bucket.Put(ctx, key, bytes.NewReader(beat.Encode())); err != nil {
		return fmt.Errorf("cannot store the heartbeat %s: %w", k.Name(beat.Generation), err)
	}
	return nil
}

// Sweep deletes the generations above after that the heartbeat left, now that it moved from read to
// stored. The one before stored stays, so that a listing during a change finds some beat.
func (k HeartbeatKeys) Sweep(ctx context.Context, read, stored StoredBeat, after uint64) error {
	generations, err := k.List(ctx, after)
	if err != nil {
		return err
	}
	var keys []string
	for _, generation := range generations {
		// A cluster below level 11 took over from one above it, whose keys would hide its own.
		if generation+1 < stored.Generation || stored.Generation == 0 {
			keys = append(keys, records.HeartbeatKey(k.Cluster, generation))
		}
	}
	if read.IsMirrored && !stored.IsMirrored && stored.Generation > 0 {
		keys = append(keys, records.HeartbeatKey(k.Cluster, 0))
	}
	if len(keys) == 0 {
		return nil
	}
	return k.Bucket.Delete(ctx, keys)
}

// SentBeat is the last beat that a node tried to store at a location.
type SentBeat struct {
	StoredBeat
	HasFailed bool
}

// NextAfter returns a beat with only the fields that say where it goes, given the beat that was
// just read. The count of versions travels in the beats, so it survives a restart or a new leader.
func (last SentBeat) NextAfter(read StoredBeat, at level.Level) (next StoredBeat) {
	if at < level.Version11 {
		return StoredBeat{}
	}
	if read == (StoredBeat{}) {
		// The bucket may still count the versions of deleted keys.
		read.Generation = last.Generation
	}
	next.Generation, next.Versions = read.Generation, read.Versions
	if last.Generation == read.Generation {
		// The uploads that are still under way count too.
		next.Versions = max(next.Versions, last.Versions)
	}
	// A key that refused a beat may be full, whatever the count says.
	wasRefused := last.HasFailed && last.Generation == read.Generation
	if read.Generation == 0 || next.Versions >= MaxKeyVersions || wasRefused {
		next.Generation, next.Versions = read.Generation+1, 0
	}
	next.Versions++

	isUpgraded := read.IsMirrored || (read.Generation == 0 && read.Token != "")
	next.IsMirrored = isUpgraded && next.Generation <= lastMirroredGeneration
	return next
}

// Mirror returns the beat as it is stored under generation 0.
func (b StoredBeat) Mirror() StoredBeat {
	b.Generation, b.Versions, b.IsMirrored = 0, 0, false
	return b
}
