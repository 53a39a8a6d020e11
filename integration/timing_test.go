package integration

import (
	"context"
	"flag"
	"testing"
	"time"
)

var timing = flag.Bool("timing", false, "run one test at a time, at full speed, and enforce the bounds that need a quiet machine")

// missedTiming reports a missed time bound or an unexpected election. A busy machine causes both,
// so the test fails only with -timing. A failed request counts as such a miss only if the caller
// has found its error among those that it names.
func missedTiming(t *testing.T, format string, args ...any) {
	t.Helper()
	t.Logf("timing: "+format, args...)
	if *timing {
		t.Fail()
	}
}

// pace is the pause between two requests of a caller in a background load. It leaves processor time
// to the other tests.
func pace() time.Duration {
	if *timing {
		return 0
	}
	return 40 * time.Millisecond
}

// pacedStore pauses before each write.
type pacedStore struct{ Store }

func (s pacedStore) Put(ctx context.Context, key string, value []byte, expect *uint64) (uint64, error) {
	time.Sleep(pace())
	return s.Store.Put(ctx, key, value, expect)
}

func paced(stores ...Store) (list []Store) {
	for _, s := range stores {
		list = append(list, pacedStore{s})
	}
	return list
}
