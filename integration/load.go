package integration

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/testutil/history"
	"flotilla/raft/wire"
)

// Store is the part of the client that loads need. Errors are classed by outcomeOf.
type Store interface {
	// Put writes and returns the revision; expect nil means unconditionally, 0 "must not exist".
	Put(ctx context.Context, key string, value []byte, expect *uint64) (revision uint64, err error)
	// Get reads linearizably; found is false for a key that is not there.
	Get(ctx context.Context, key string) (value []byte, revision uint64, found bool, err error)
}

// ErrPrecondition is what a Store answers to a write whose expected revision did not match.
var ErrPrecondition = errors.New("revision does not match")

// outcomeOf says what a write's error means. Only errors that are known to mean "did not happen"
// count as that; whatever else comes may have happened.
func outcomeOf(err error) history.Outcome {
	var refused *wire.Error
	switch {
	case err == nil:
		return history.OK
	case errors.Is(err, ErrPrecondition):
		return history.Refused
	case errors.As(err, &refused) && refused.Code != wire.CodeInternal && !refused.Ambiguous():
		return history.Refused
	default:
		return history.Unknown
	}
}

// WriteLoad puts new keys, each once, and records the outcomes.
type WriteLoad struct {
	history.WriteLog

	mu      sync.Mutex
	lastAck time.Time
	gap     time.Duration
}

// TakeGap returns the longest time between two acknowledgements since the last call.
func (l *WriteLoad) TakeGap() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	gap := l.gap
	l.gap = 0
	return gap
}

func (l *WriteLoad) recordAck() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if !l.lastAck.IsZero() {
		l.gap = max(l.gap, now.Sub(l.lastAck))
	}
	l.lastAck = now
}

// Fill writes n keys named prefix-NNNNNN through the stores in turn, by clients goroutines, until
// done or ctx ends. n 0 means until ctx ends. The value of a key is "v-" and the key.
func (l *WriteLoad) Fill(ctx context.Context, stores []Store, clients int, prefix string, n int) {
	var next atomic.Int64
	var wg sync.WaitGroup
	for c := range clients {
		wg.Go(func() {
			store := stores[c%len(stores)]
			for ctx.Err() == nil {
				i := next.Add(1)
				if n > 0 && i > int64(n) {
					return
				}
				key := fmt.Sprintf("%s-%06d", prefix, i)
				attempt, cancel := context.WithTimeout(ctx, waitTimeout)
				done := l.Put(key, "v-"+key)
				revision, err := store.Put(attempt, key, []byte("v-"+key), nil)
				cancel()
				done(outcomeOf(err), int64(revision))
				if err == nil {
					l.recordAck()
				}
			}
		})
	}
	wg.Wait()
}

// Verify reads every key whose put was acknowledged or refused. The error names the first that is
// lost, changed or there in spite of its refusal.
func (l *WriteLoad) Verify(ctx context.Context, store Store) error {
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(32)
	for _, key := range l.Keys() {
		if l.Writes(key)[0].Outcome == history.Unknown {
			continue
		}
		reads.Go(func() error {
			began := time.Now()
			value, revision, _, err := store.Get(ctx, key)
			if err != nil {
				return fmt.Errorf("read %s back: %w", key, err)
			}
			return l.CheckRead(began, key, history.Item{Value: string(value), Revision: int64(revision)})
		})
	}
	return reads.Wait()
}
