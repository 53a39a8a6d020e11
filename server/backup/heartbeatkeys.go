package backup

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
// A sender takes the next generation from what it has just read, and only ever adds one. So two
// clusters that both beat meet at one key, and a reader follows the heartbeat without a listing.

const (
	// maxKeyVersions is how many beats go to one key. It leaves room for uploads that the S3 client
	// repeats.
	maxKeyVersions = 300
	// lastMirroredGeneration is up to when an upgraded cluster also beats under generation 0, where
	// a clone with an older program looks. That is about five weeks.
	lastMirroredGeneration = 1000
	// sweptGenerations is how far back a sender looks for keys to delete, once it has swept them
	// all. Its listing so skips the delete markers of the earlier ones.
	sweptGenerations = 16
)

var errHeartbeatDamaged = errors.New("its content is damaged")

// storedBeat is a beat, and where it is in the bucket. It is zero if there is no heartbeat.
type storedBeat struct {
	records.Heartbeat
	generation uint64
}

// heartbeatKeys are the objects of one cluster's heartbeat. place is the backup location.
type heartbeatKeys struct {
	bucket   bucket.Bucket
	cluster  wire.ClusterID
	location string
}

func heartbeatKeysOf(t *target) heartbeatKeys {
	return heartbeatKeys{withoutCheck(t.bucket), t.cluster, t.settings.To}
}

// name returns the object of a generation as an operator finds it.
func (k heartbeatKeys) name(generation uint64) string {
	return strings.TrimSuffix(k.location, "/") + "/" + records.HeartbeatKey(k.cluster, generation)
}

// find returns the present beat, from a listing.
func (k heartbeatKeys) find(ctx context.Context) (storedBeat, error) {
	generations, err := k.list(ctx, 0)
	if err != nil {
		return storedBeat{}, err
	}
	highest := slices.Max(append(generations, 0))
	beat, found, err := k.get(ctx, highest)
	if err == nil && !found && highest > 0 {
		err = fmt.Errorf("the bucket lists the heartbeat %s, but does not have it", k.name(highest))
	}
	return beat, err
}

// follow returns the present beat, given the one that was read a moment ago.
func (k heartbeatKeys) follow(ctx context.Context, last storedBeat) (storedBeat, error) {
	beat, found, err := k.get(ctx, last.generation)
	if err != nil || !found {
		// The key may be one that the heartbeat has left, and then does not matter.
		return k.find(ctx)
	}
	// A key that has just got a beat is in use, unless it only mirrors a later one.
	if beat.Token != last.Token && !beat.Stopped && beat.generation > 0 {
		return beat, nil
	}
	for {
		next, found, err := k.get(ctx, beat.generation+1)
		if err != nil {
			return k.find(ctx) // The listing tells whether that object exists at all.
		} else if !found {
			return beat, nil
		}
		beat = next
	}
}

// get reads one generation. An object that the bucket has archived gives a beat without a token,
// since only old objects are archived.
func (k heartbeatKeys) get(ctx context.Context, generation uint64) (_ storedBeat, found bool, _ error) {
	object, err := k.download(ctx, generation)
	beat, isIntact := records.DecodeHeartbeat(object)
	switch {
	case errors.Is(err, bucket.ErrMissing):
		return storedBeat{}, false, nil
	case errors.Is(err, storage.ErrArchived):
		return storedBeat{records.Heartbeat{Versions: maxKeyVersions}, generation}, true, nil
	case err == nil && isIntact:
		return storedBeat{beat, generation}, true, nil
	case err == nil:
		err = errHeartbeatDamaged
	}
	return storedBeat{}, false, fmt.Errorf("cannot read the heartbeat %s (if only that object fails, allow reading it, "+
		"or make sure that no other cluster uses this location and delete it): %w", k.name(generation), err)
}

func (k heartbeatKeys) download(ctx context.Context, generation uint64) ([]byte, error) {
	body, err := k.bucket.Get(ctx, records.HeartbeatKey(k.cluster, generation), 0, records.MaxHeartbeatBytes)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return io.ReadAll(body)
}

// list returns the generations above after that the bucket has.
func (k heartbeatKeys) list(ctx context.Context, after uint64) (generations []uint64, _ error) {
	folder, start := records.HeartbeatsFolder(k.cluster), ""
	if after > 0 {
		start = records.HeartbeatKey(k.cluster, after)
	}
	for o, err := range k.bucket.List(storage.PastDeleted(ctx, start), folder) {
		if err != nil {
			return nil, fmt.Errorf("cannot list the heartbeats in %s/%s: %w", strings.TrimSuffix(k.location, "/"), folder, err)
		}
		if generation, ours := records.HeartbeatGeneration(k.cluster, o.Key); ours && generation > after {
			generations = append(generations, generation)
		}
	}
	return generations, nil
}

func (k heartbeatKeys) put(ctx context.Context, beat storedBeat) error {
	key := records.HeartbeatKey(k.cluster, beat.generation)
	if err := k.bucket.Put(ctx, key, bytes.NewReader(beat.Encode())); err != nil {
		return fmt.Errorf("cannot store the heartbeat %s: %w", k.name(beat.generation), err)
	}
	return nil
}

// sweep deletes the generations above after that the heartbeat has left, now that it has gone from
// read to stored. The one before stored stays, so that a listing during a change finds some beat.
func (k heartbeatKeys) sweep(ctx context.Context, read, stored storedBeat, after uint64) error {
	generations, err := k.list(ctx, after)
	if err != nil {
		return err
	}
	var keys []string
	for _, generation := range generations {
		// A cluster below level 11 has taken over from one above it, whose keys would hide its own.
		if generation+1 < stored.generation || stored.generation == 0 {
			keys = append(keys, records.HeartbeatKey(k.cluster, generation))
		}
	}
	if read.IsMirrored && !stored.IsMirrored && stored.generation > 0 {
		keys = append(keys, records.HeartbeatKey(k.cluster, 0))
	}
	if len(keys) == 0 {
		return nil
	}
	return k.bucket.Delete(ctx, keys)
}

// sentBeat is the last beat that a node has tried to store at a location.
type sentBeat struct {
	storedBeat
	hasFailed bool
}

// nextAfter returns a beat with only the fields that say where it goes, given the beat that was
// just read. The count of versions travels in the beats, so it survives a restart or a new leader.
func (last sentBeat) nextAfter(read storedBeat, at level.Level) (next storedBeat) {
	if at < level.Version11 {
		return storedBeat{}
	}
	if read == (storedBeat{}) {
		// The bucket may still count the versions of deleted keys.
		read.generation = last.generation
	}
	next.generation, next.Versions = read.generation, read.Versions
	if last.generation == read.generation {
		// The uploads that are still under way count too.
		next.Versions = max(next.Versions, last.Versions)
	}
	// A key that has refused a beat may be full, whatever the count says.
	wasRefused := last.hasFailed && last.generation == read.generation
	if read.generation == 0 || next.Versions >= maxKeyVersions || wasRefused {
		next.generation, next.Versions = read.generation+1, 0
	}
	next.Versions++

	isUpgraded := read.IsMirrored || (read.generation == 0 && read.Token != "")
	next.IsMirrored = isUpgraded && next.generation <= lastMirroredGeneration
	return next
}

// mirror returns the beat as generation 0 has it.
func (b storedBeat) mirror() storedBeat {
	b.generation, b.Versions, b.IsMirrored = 0, 0, false
	return b
}
