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

// Store is a key-value client, reduced to the methods that a test's load needs. outcomeOf decides
// which of its errors prove that a write has had no effect.
type Store interface {
	// Put writes a key and returns its revision. If expect is not nil, the key must have that
	// revision, where 0 means that the key must not exist.
	Put(ctx context.Context, key string, value []byte, expect *uint64) (revision uint64, err error)
	// Get reads linearizably; found is false for a key that is not there.
	Get(ctx context.Context, key string) (value []byte, revision uint64, found bool, err error)
}

// ErrPrecondition is returned by Store.Put if the key does not have the expected revision.
var ErrPrecondition = errors.New("revision does not match")

// outcomeOf classifies the error of a write. The write counts as refused only if the error proves
// that it had no effect. After any other error its outcome is unknown.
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

// WriteLoad checks that a cluster loses no acknowledged write, and applies no refused one. Fill
// puts new keys, each once, usually while the test injects faults. It records each put in the
// embedded WriteLog, with its outcome: acknowledged, refused or unknown. Afterwards, Verify reads
// the keys back and compares them with that record.
//
// WriteLoad also measures how long the writes have stalled (TakeGap).
type WriteLoad struct {
	history.WriteLog

	mu      sync.Mutex
	lastAck time.Time
	gap     time.Duration
}

// TakeGap returns the longest time that has passed between two consecutive acknowledgements, and
// begins that measurement anew.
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

// Fill writes n keys named prefix-NNNNNN, or keeps writing until ctx ends if n is 0. It runs as
// many goroutines as clients says, and spreads them over the stores. The value of a key is "v-" and
// the key.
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
				// l.Put only records that the put begins, and done records its outcome.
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

// Verify reads every key whose put was acknowledged or refused. The error names the first key that
// is lost or changed, or that exists although its put was refused.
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
