package contents

import (
	"context"
	"errors"
	"iter"
	"slices"
	"testing"
	"testing/synctest"

	"flotilla/server/backup/bucket"
)

// interruptedBucket lists keys. Its first listing fails after failAfter of them.
type interruptedBucket struct {
	bucket.Bucket
	keys      []string
	failAfter int
	hasFailed bool
}

func (b *interruptedBucket) List(context.Context, string) iter.Seq2[bucket.Object, error] {
	return func(yield func(bucket.Object, error) bool) {
		for i, key := range b.keys {
			if i == b.failAfter && !b.hasFailed {
				b.hasFailed = true
				yield(bucket.Object{}, errors.New("connection reset"))
				return
			}
			if !yield(bucket.Object{Key: key}, nil) {
				return
			}
		}
	}
}

func TestRetriedListingYieldsEachObjectOnce(t *testing.T) {
	// The subfolders b and d interrupt the objects of the folders around them.
	keys := []string{"0", "a/1", "a/b/2", "a/b/d/3", "a/b/e", "a/c", "ab/4", "z"}
	synctest.Test(t, func(t *testing.T) {
		for failAfter := range len(keys) + 1 {
			b := RetryingBucket{&interruptedBucket{keys: keys, failAfter: failAfter}}
			var got []string
			for o, err := range b.List(t.Context(), "") {
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, o.Key)
			}
			slices.Sort(got)
			if !slices.Equal(got, keys) {
				t.Errorf("after a failure at object %d, the listing is %q, want %q", failAfter, got, keys)
			}
		}
	})
}
