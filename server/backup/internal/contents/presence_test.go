//go:build integration

package contents

import (
	"context"
	"errors"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// pagedBucket lists its sorted keys as S3 does, at 0.1 s for each page.
type pagedBucket struct {
	bucket.Bucket
	keys  []string
	pages atomic.Int64
}

func (b *pagedBucket) List(ctx context.Context, prefix string) iter.Seq2[bucket.Object, error] {
	return func(yield func(bucket.Object, error) bool) {
		first, _ := slices.BinarySearch(b.keys, prefix)
		for i, key := range b.keys[first:] {
			if i%1000 == 0 {
				b.pages.Add(1)
				_ = syncutil.Sleep(ctx, 100*time.Millisecond)
			}
			if !strings.HasPrefix(key, prefix) || !yield(bucket.Object{Key: key}, nil) {
				return
			}
		}
	}
}

// busyHistory returns a bucket with 48 changes for each day, and the chain of the last day.
func busyHistory(days int, commandsPerObject wire.Index) (*pagedBucket, Chain) {
	b := new(pagedBucket)
	add := func(k records.Kind, from, to wire.Index) Piece {
		e := records.Extent{Kind: k, Group: 7, Name: "a", From: from, To: to}
		key := e.Key(wire.ClusterID{})
		b.keys = append(b.keys, key)
		return Piece{Extent: e, Object: bucket.Object{Key: key}}
	}
	var c Chain
	index := wire.Index(1)
	for range days {
		c = Chain{Base: add(records.KindBase, 0, index)}
		for range 48 {
			c.Changes = append(c.Changes, add(records.KindChanges, index, index+commandsPerObject))
			index += commandsPerObject
		}
	}
	slices.Sort(b.keys)
	return b, c
}

func TestLookingForObjectsTakesSecondsAtAnyAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// On the 21st day, the indexes of the first two rates get another digit.
		for _, commandsPerObject := range []wire.Index{1, 1000, 5400} {
			for _, days := range []int{1, 21, 365} {
				b, c := busyHistory(days, commandsPerObject)
				err := lookForObjects(t.Context(), b, c)
				if err != nil || b.pages.Load() > 3 {
					t.Errorf("%d days of %d commands an object take %d pages: %v",
						days, commandsPerObject, b.pages.Load(), err)
				}
			}
		}

		b, c := busyHistory(21, 1000)
		began := time.Now()
		problems := LookForChains(t.Context(), b, slices.Repeat([]Chain{c}, 1000))
		testenv.Must(t, errors.Join(problems...))
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("1,000 keyspaces take %v", took)
		}
	})
}
