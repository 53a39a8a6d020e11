package contents

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// limitedBucket counts the versions of each key, and refuses more than 1,000.
type limitedBucket struct {
	bucket.Bucket
	versions map[string]int
}

func (b limitedBucket) Put(ctx context.Context, key string, r io.Reader) error {
	if b.versions[key] >= 1000 {
		return errors.New("too many versions")
	}
	b.versions[key]++
	return b.Bucket.Put(ctx, key, r)
}

// beater sends beats as a node does, without a cluster around it.
type beater struct {
	t    *testing.T
	keys HeartbeatKeys
	// versions is that of the limitedBucket.
	versions map[string]int
	sent     SentBeat
	beats    int
}

func newBeater(t *testing.T) *beater {
	dir := t.TempDir()
	b, err := bucket.Open(bucket.Location{URL: dir}, nil)
	testenv.Must(t, err)
	testenv.Must(t, bucket.Prepare(b))
	versions := map[string]int{}
	return &beater{t: t, keys: HeartbeatKeys{Bucket: limitedBucket{b, versions}, Location: dir}, versions: versions}
}

func (b *beater) key(generation uint64) string {
	return records.HeartbeatKey(b.keys.Cluster, generation)
}

// beat reports whether the bucket has taken the beat.
func (b *beater) beat(at level.Level) bool {
	read, err := b.keys.Find(b.t.Context())
	testenv.Must(b.t, err)
	b.beats++
	beat := b.sent.NextAfter(read, at)
	beat.Token = fmt.Sprint(b.beats)
	b.sent = SentBeat{beat, b.keys.Put(b.t.Context(), beat) != nil}
	if !b.sent.HasFailed && beat.Generation != read.Generation {
		testenv.Must(b.t, b.keys.Sweep(b.t.Context(), read, beat, 0))
	}
	return !b.sent.HasFailed
}

func (b *beater) expectGenerations(want ...uint64) {
	b.t.Helper()
	if got, err := b.keys.List(b.t.Context(), 0); err != nil || !slices.Equal(got, want) {
		b.t.Errorf("the bucket has the generations %v, want %v: %v", got, want, err)
	}
}

func TestHeartbeatChangesItsKeyAcrossRestarts(t *testing.T) {
	b, dice := newBeater(t), rand.New(rand.NewPCG(1, 0))
	var watched StoredBeat
	for range 3*MaxKeyVersions + 1 {
		if dice.IntN(3) == 0 {
			b.sent = SentBeat{}
		}
		b.beat(level.Version11)
		var err error
		watched, err = b.keys.follow(t.Context(), watched)
		if err != nil || watched != b.sent.StoredBeat {
			t.Fatalf("a watcher finds %+v after %+v: %v", watched, b.sent, err)
		}
	}
	for key, n := range b.versions {
		if n > MaxKeyVersions {
			t.Errorf("%s has %d versions", key, n)
		}
	}
	b.expectGenerations(3, 4)
}

func TestHeartbeatLeavesAFullKeyFromLevel11On(t *testing.T) {
	b := newBeater(t)
	b.beat(level.Version10)
	b.versions[b.key(0)] = 1000
	for range 2 {
		if b.beat(level.Version10) {
			t.Error("a beat has left the key that older programs read")
		}
	}
	if !b.beat(level.Version11) || !b.sent.IsMirrored {
		t.Errorf("after the upgrade, the beat is %+v", b.sent)
	}
	b.versions[b.key(1)] = 1000
	if b.beat(level.Version11) || !b.beat(level.Version11) {
		t.Errorf("the beat after a refusal is %+v", b.sent)
	}
	b.expectGenerations(1, 2)

	// The bucket still counts the versions of deleted keys.
	testenv.Must(t, b.keys.Bucket.Delete(t.Context(), []string{b.key(0), b.key(1), b.key(2)}))
	b.sent = SentBeat{}
	if b.beat(level.Version11) || !b.beat(level.Version11) {
		t.Errorf("in an emptied folder, the second beat is %+v", b.sent)
	}

	// A cluster whose disks are from before the upgrade takes over.
	b.versions[b.key(0)] = 0
	b.beat(level.Version10)
	b.expectGenerations()
}

func TestMirrorOfTheHeartbeatEnds(t *testing.T) {
	b := newBeater(t)
	b.beat(level.Version10)
	last := records.Heartbeat{Token: "last", Versions: MaxKeyVersions, IsMirrored: true}
	testenv.Must(t, b.keys.Put(t.Context(), StoredBeat{last, lastMirroredGeneration}))
	b.beat(level.Version11)
	if _, found, err := b.keys.Get(t.Context(), 0); found || err != nil || b.sent.IsMirrored {
		t.Errorf("after %+v, generation 0 is found: %t, %v", b.sent, found, err)
	}
}
