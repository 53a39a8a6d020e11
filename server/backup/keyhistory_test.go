package backup_test

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
)

// keyHistory answers q for keyspace "a". Unless q has groups, all may be read.
func (c *cluster) keyHistory(q read.KeyQuery) (*read.KeyHistory, error) {
	r := c.reader()
	q.Name = "a"
	if q.Keys.Key == nil {
		q.Keys = mvccwire.PrefixRange(nil)
	}
	if q.Groups == nil {
		q.Groups, _ = r.Groups(c.t.Context(), "a")
	}
	return r.KeyHistory(c.t.Context(), q)
}

// summary returns the answer to q without its entries.
func (c *cluster) summary(q read.KeyQuery) *read.KeyHistory {
	c.t.Helper()
	h, err := c.keyHistory(q)
	check(c.t, err)
	check(c.t, h.Close())
	return h
}

// history returns the entries that q selects, a line each, and their times.
func (c *cluster) history(q read.KeyQuery) (lines []string, times []time.Time, _ error) {
	h, err := c.keyHistory(q)
	if err != nil {
		return nil, nil, err
	}
	defer h.Close()
	for e, err := range h.All() {
		check(c.t, err)
		line := fmt.Sprintf("%s %s=%s @%d", e.Kind, e.Pair.Key, e.Pair.Value, e.Revision)
		if e.Pair.Key == nil {
			line = string(e.Kind)
		}
		lines, times = append(lines, line), append(times, time.UnixMilli(e.Time))
	}
	return lines, times, nil
}

func (c *cluster) expectHistory(q read.KeyQuery, want ...string) {
	c.t.Helper()
	if got, _, err := c.history(q); err != nil || !slices.Equal(got, want) {
		c.t.Errorf("got %q, %v\nwant %q", got, err, want)
	}
}

// ledger writes to keyspace "a", and keeps its own record of what the keys have held.
type ledger struct {
	*cluster
	random *rand.Rand
	group  flotilla.GroupID
	// keys has "VALUE @REVISION" for each key.
	keys     map[string]string
	revision int64
	steps    []ledgerStep
}

// ledgerStep is a write or a marker. Its lines are dated after the time of the step before it.
type ledgerStep struct {
	recordedState
	lines []string
	keys  map[string]string
}

func (l *ledger) record(state recordedState, lines []string) {
	l.revision = state.revision
	l.steps = append(l.steps, ledgerStep{state, lines, maps.Clone(l.keys)})
}

// transact applies a random transaction of puts, or of the deletion of a prefix.
func (l *ledger) transact() {
	var txn pb.TxnRequest
	var lines []string
	revision := l.revision + 1
	if prefix := fmt.Sprint(l.random.IntN(3), "/"); l.random.IntN(4) == 0 {
		keys := mvccwire.PrefixRange([]byte(prefix))
		remove := &pb.DeleteRangeRequest{Key: keys.Key, RangeEnd: keys.End}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: remove}})
		for _, key := range slices.Sorted(maps.Keys(l.keys)) {
			if strings.HasPrefix(key, prefix) {
				delete(l.keys, key)
				lines = append(lines, fmt.Sprintf("delete %s= @%d", key, revision))
			}
		}
	} else {
		for _, n := range l.random.Perm(12)[:1+l.random.IntN(4)] {
			key, value := fmt.Sprint(n%3, "/", n), fmt.Sprint(l.random.Uint32())
			write := &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: write}})
			l.keys[key] = fmt.Sprintf("%s @%d", value, revision)
			lines = append(lines, "put "+key+"="+l.keys[key])
		}
	}
	encoded, err := proto.Marshal(&txn)
	check(l.t, err)
	l.record(l.apply(l.group, mvccwire.Request(mvccwire.OpTxn, encoded)), lines)
}

// mark records a marker, and the keys that follow it, once the backup has the new base.
func (l *ledger) mark(kind read.EntryKind) {
	l.wait(2 * contents.ShipInterval)
	lines := []string{string(kind)}
	for _, key := range slices.Sorted(maps.Keys(l.keys)) {
		lines = append(lines, "state "+key+"="+l.keys[key])
	}
	_, revision := l.leader(l.group).Keyspaces.Store().Lookup(l.group).Latest()
	l.record(recordedState{time: time.Now(), revision: revision}, lines)
}

// work makes transactions, with compactions, changes of the leader, new bases and sortings between.
func (l *ledger) work(transactions int) {
	for range transactions {
		l.transact()
		switch l.random.IntN(8) {
		case 0, 1:
			l.apply(l.group, mvccwire.Request(mvccwire.OpCompact, mvccwire.AppendInt(nil, 1, l.revision)))
		case 2:
			l.lead(l.group, flotilla.NodeID(1+l.random.IntN(3)))
		case 3:
			l.configure(catalog.Backup{Series: 1 + l.random.Uint64N(1<<40)})
		case 4:
			l.sort()
		}
	}
	l.wait(2 * contents.ShipInterval)
}

// check compares the backup with the steps, for random times and prefixes.
func (l *ledger) check(steps []ledgerStep) {
	for range 6 {
		from, prefix := l.random.IntN(len(steps)), []string{"", "0/", "1/", "2/"}[l.random.IntN(4)]
		to := from + l.random.IntN(len(steps)-from)
		q := read.KeyQuery{Keys: mvccwire.PrefixRange([]byte(prefix)), Since: steps[from].time, Until: steps[to].time}
		isSelected := func(line string) bool {
			_, key, hasKey := strings.Cut(line, " ")
			return !hasKey || strings.HasPrefix(key, prefix)
		}
		var want []string
		for _, step := range steps[from+1 : to+1] {
			want = append(want, slices.DeleteFunc(slices.Clone(step.lines), func(line string) bool { return !isSelected(line) })...)
		}
		l.expectHistory(q, want...)
		l.expectKeys(contents.Moment{Time: steps[to].time}, steps[to].keys)
		l.expectKeys(contents.Moment{Revision: steps[from].revision}, steps[from].keys)
	}

	// The whole history begins with a marker, and each line has the time of its step.
	lines, times, err := l.history(read.KeyQuery{Since: time.Unix(1, 0)})
	check(l.t, err)
	var after time.Time
	for _, step := range steps {
		for _, line := range step.lines {
			if len(lines) == 0 || lines[0] != line || !times[0].After(after) || times[0].After(step.time) {
				l.t.Fatalf("want %q between %v and %v, got %q at %v", line, after, step.time, lines, times)
			}
			lines, times = lines[1:], times[1:]
		}
		after = step.time
	}
	if len(lines) > 0 {
		l.t.Errorf("the history goes on with %q", lines)
	}
}

func (l *ledger) expectKeys(m contents.Moment, want map[string]string) {
	s, err := l.reader().Restore(l.t.Context(), "a", m)
	check(l.t, err)
	defer s.Close()
	got := map[string]string{}
	for pair, err := range s.Pairs(mvccwire.PrefixRange(nil)) {
		check(l.t, err)
		got[string(pair.Key)] = fmt.Sprintf("%s @%d", pair.Value, pair.ModRevision)
	}
	if !maps.Equal(got, want) {
		l.t.Errorf("at %+v: got %v, want %v", m, got, want)
	}
}

func TestKeyHistoryAgreesWithTheWriters(t *testing.T) {
	for seed := range uint64(2) {
		simulateRunning(t, 3, func(t *testing.T, c *cluster) {
			l := &ledger{cluster: c, random: rand.New(rand.NewPCG(seed, 117)), group: c.createBackedUp("a"), keys: map[string]string{}}
			l.mark(read.EntryBegin)
			l.work(12)

			// Restore the keys as they were some transactions ago.
			earlier := l.steps[5]
			saved, err := c.reader().Restore(t.Context(), "a", contents.Moment{Revision: earlier.revision})
			check(t, err)
			var state bytes.Buffer
			_, err = saved.WriteTo(&state)
			check(t, errors.Join(err, saved.Close()))
			restored, err := c.nodes[1].Host.Admin().RestoreKeyspace(t.Context(), "a", &state, flotilla.RestoreOptions{State: true, Replace: true})
			check(t, err)
			l.group, l.keys = restored.Group, maps.Clone(earlier.keys)
			l.mark(read.EntryRestore)
			l.work(8)
			l.checkChanges()

			former, beforeMove := c.source.URL, len(l.steps)
			c.moveBackup()
			l.mark(read.EntryBegin)
			l.work(6)
			l.check(l.steps[beforeMove:])
			c.source.URL = former
			l.check(l.steps[:beforeMove])
		})
	}
}
