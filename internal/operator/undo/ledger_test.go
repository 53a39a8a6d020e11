package undo_test

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/catalog"
	"flotilla/internal/operator/undo"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
)

// ledgerKeys is small, and so is the choice of values, so that writes often meet.
const ledgerKeys = 24

// ledger is a keyspace with a backup, and its own record of every write.
type ledger struct {
	keyspace
	random   *rand.Rand
	location string

	mu      sync.Mutex
	entries []entry
}

// entry is one key's part of a revision. Its value is "" for a deletion.
type entry struct {
	revision   int64
	key, value string
	isUndo     bool
}

// Txn records the writes of a transaction. Only those of an undo have guards.
func (l *ledger) Txn(ctx context.Context, q *pb.TxnRequest) (*pb.TxnResponse, error) {
	r, err := l.keyspace.Txn(ctx, q)
	if err != nil || !r.Succeeded {
		return r, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, op := range q.Success {
		e := entry{revision: r.Header.Revision, isUndo: len(q.Compare) > 0}
		if put := op.GetRequestPut(); put != nil {
			e.key, e.value = string(put.Key), string(put.Value)
		} else if r.Responses[i].GetResponseDeleteRange().GetDeleted() > 0 {
			e.key = string(op.GetRequestDeleteRange().Key)
		} else {
			continue
		}
		l.entries = append(l.entries, e)
	}
	slices.SortStableFunc(l.entries, func(a, b entry) int { return int(a.revision - b.revision) })
	return r, nil
}

// randomWrites returns puts and deletions of n different keys.
func (l *ledger) randomWrites(n int) (writes []*pb.RequestOp) {
	for _, i := range l.random.Perm(ledgerKeys)[:n] {
		key := fmt.Append(nil, i%3, "/", i)
		write := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
		if value := l.random.IntN(3); value > 0 {
			write.Request = &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: fmt.Append(nil, value)}}
		}
		writes = append(writes, write)
	}
	return writes
}

func (l *ledger) write(writes ...*pb.RequestOp) {
	if _, err := l.Txn(l.t.Context(), &pb.TxnRequest{Success: writes}); err != nil {
		l.t.Error(err)
	}
}

func (l *ledger) revision() int64 { return l.entries[len(l.entries)-1].revision }

// lastWrites returns the last entry of each key among the revisions from first through last.
func (l *ledger) lastWrites(first, last int64) map[string]entry {
	found := map[string]entry{}
	for _, e := range l.entries {
		if first <= e.revision && e.revision <= last {
			found[e.key] = e
		}
	}
	return found
}

// planChange reads a change from the backup, and compares it with the live keys.
func (l *ledger) planChange(first, last int64, keys undo.Selection) *undo.Plan {
	time.Sleep(shipped)
	ctx := l.t.Context()
	reader, err := backup.Open(ctx, backup.Source{URL: l.location})
	testenv.Must(l.t, err)
	defer reader.Close()
	groups, err := reader.Groups(ctx, "default")
	testenv.Must(l.t, err)
	set, err := reader.ChangeSet(ctx, backup.ChangeQuery{
		Name: "default", Groups: groups, Keys: keys.Ranges(), First: first, Last: last,
	})
	testenv.Must(l.t, err)
	defer set.Close()
	testenv.Must(l.t, reader.FindLaterWrites(ctx, set))
	testenv.Must(l.t, set.Doubt)
	return l.planAt(l, undo.Request{Keys: keys, Change: set.All(), Limits: undo.Limits{Bytes: 1 << 20, Operations: 3}})
}

// applyBesideWriters applies plan while some writers each change a key.
func (l *ledger) applyBesideWriters(plan *undo.Plan) {
	var writers sync.WaitGroup
	for _, write := range l.randomWrites(6) {
		delay := time.Duration(l.random.IntN(4)) * time.Millisecond
		writers.Go(func() {
			time.Sleep(delay)
			l.write(write)
		})
	}
	time.Sleep(time.Millisecond)
	_, err := plan.Apply(l.t.Context(), l, func(undo.Progress) { time.Sleep(time.Millisecond) })
	writers.Wait()
	testenv.Must(l.t, err)
}

func (l *ledger) conflictsIn(differences iter.Seq2[undo.Difference, error]) (keys []string) {
	for d, err := range differences {
		testenv.Must(l.t, err)
		if d.Action == undo.Conflict {
			keys = append(keys, string(d.Key))
		}
	}
	return keys
}

// undoAndCheck takes back a change to the keys with a prefix, and checks the result against the
// record. It returns the number of keys that were undone, and of those that a writer took first.
func (l *ledger) undoAndCheck(first, last int64, prefix string) (undone, late int) {
	compared := l.revision()
	plan := l.planChange(first, last, undo.Prefixes(prefix))
	l.applyBesideWriters(plan)

	before, since, during := l.lastWrites(1, first-1), l.lastWrites(last+1, compared), l.lastWrites(compared+1, l.revision())
	atComparison := l.lastWrites(1, compared)
	var wantConflicts, wantLate []string
	var wantWrites, gotWrites []entry
	for _, key := range slices.Sorted(maps.Keys(l.lastWrites(first, last))) {
		next := slices.IndexFunc(l.entries, func(e entry) bool { return e.key == key && e.revision > compared })
		switch wanted := before[key].value; {
		case !strings.HasPrefix(key, prefix) || atComparison[key].value == wanted:
		case since[key].revision != 0:
			wantConflicts = append(wantConflicts, key)
		case next < 0 || l.entries[next].isUndo:
			wantWrites = append(wantWrites, entry{key: key, value: wanted})
		case during[key].value != wanted:
			wantLate = append(wantLate, key)
		}
	}
	for _, e := range l.entries {
		if e.isUndo && e.revision > compared {
			gotWrites = append(gotWrites, entry{key: e.key, value: e.value})
		}
	}

	what := fmt.Sprintf("the undo of %d..%d under %q", first, last, prefix)
	if !slices.Equal(gotWrites, wantWrites) {
		l.t.Errorf("%s has written %v, want %v", what, gotWrites, wantWrites)
	}
	conflicts, lateConflicts := l.conflictsIn(plan.Differences()), l.conflictsIn(plan.Late())
	if !slices.Equal(conflicts, wantConflicts) || !slices.Equal(lateConflicts, wantLate) {
		l.t.Errorf("%s has left %q and %q, want %q and %q", what, conflicts, lateConflicts, wantConflicts, wantLate)
	}
	if again := l.planChange(first, last, undo.Prefixes(prefix)); again.Writes() > 0 {
		l.t.Errorf("a repetition of %s has %v", what, again.Counts)
	}
	return len(wantWrites), len(wantLate)
}

func TestUndoOfAChangeAgreesWithTheWriters(t *testing.T) {
	undone, late := 0, 0
	for seed := range uint64(3) {
		withKeyspace(t, func(t *testing.T, k keyspace) {
			l := &ledger{keyspace: k, random: rand.New(rand.NewPCG(seed, 1)), location: t.TempDir()}
			testenv.Must(t, k.cluster.Client().ConfigureBackup(t.Context(), catalog.Backup{To: l.location}))
			time.Sleep(shipped)
			for range 8 {
				for range 5 {
					l.write(l.randomWrites(2 + l.random.IntN(6))...)
				}
				_, err := pb.NewKVClient(k.conn).Compact(t.Context(), &pb.CompactionRequest{Revision: l.revision()})
				testenv.Must(t, err)

				// The range may also cover an earlier undo.
				last := max(2, l.revision()-l.random.Int64N(10))
				first := max(2, last-l.random.Int64N(5))
				u, n := l.undoAndCheck(first, last, []string{"", "", "1/"}[l.random.IntN(3)])
				undone, late = undone+u, late+n
			}

			live := valuesOf(k.pairs(""))
			for key, e := range l.lastWrites(1, l.revision()) {
				if live[key] != e.value {
					t.Errorf("seed %d: %s has %q, and the record has %q", seed, key, live[key], e.value)
				}
			}
		})
	}
	if undone == 0 || late == 0 {
		t.Errorf("%d keys were undone, and writers have met an undo at %d", undone, late)
	}
}
