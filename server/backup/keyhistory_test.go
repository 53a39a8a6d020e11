//go:build integration

package backup

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/raft/wire"
)

// history returns the entries that q selects of keyspace "a", a line each, and their times. Unless
// q has groups, all may be read.
func (c *cluster) history(q KeyQuery) (lines []string, times []time.Time, _ error) {
	r := c.reader()
	q.Name = "a"
	if q.Keys.Key == nil {
		q.Keys = mvccwire.PrefixRange(nil)
	}
	if q.Groups == nil {
		q.Groups, _ = r.Groups(c.t.Context(), "a")
	}
	h, err := r.KeyHistory(c.t.Context(), q)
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

func (c *cluster) expectHistory(q KeyQuery, want ...string) {
	c.t.Helper()
	if got, _, err := c.history(q); err != nil || !slices.Equal(got, want) {
		c.t.Errorf("got %q, %v\nwant %q", got, err, want)
	}
}

func (c *cluster) expectNoHistory(q KeyQuery, want error, text string) {
	c.t.Helper()
	if got, _, err := c.history(q); !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
		c.t.Errorf("got %q, %v\nwant the error %q with %q", got, err, want, text)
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
func (l *ledger) mark(kind EntryKind) {
	l.wait(2 * shipInterval)
	lines := []string{string(kind)}
	for _, key := range slices.Sorted(maps.Keys(l.keys)) {
		lines = append(lines, "state "+key+"="+l.keys[key])
	}
	_, revision := l.leader(l.group).node.Store().Lookup(l.group).Latest()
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
	l.wait(2 * shipInterval)
}

// check compares the backup with the steps, for random times and prefixes.
func (l *ledger) check(steps []ledgerStep) {
	for range 6 {
		from, prefix := l.random.IntN(len(steps)), []string{"", "0/", "1/", "2/"}[l.random.IntN(4)]
		to := from + l.random.IntN(len(steps)-from)
		q := KeyQuery{Keys: mvccwire.PrefixRange([]byte(prefix)), Since: steps[from].time, Until: steps[to].time}
		isSelected := func(line string) bool {
			_, key, hasKey := strings.Cut(line, " ")
			return !hasKey || strings.HasPrefix(key, prefix)
		}
		var want []string
		for _, step := range steps[from+1 : to+1] {
			want = append(want, slices.DeleteFunc(slices.Clone(step.lines), func(line string) bool { return !isSelected(line) })...)
		}
		l.expectHistory(q, want...)
		l.expectKeys(Moment{Time: steps[to].time}, steps[to].keys)
		l.expectKeys(Moment{Revision: steps[from].revision}, steps[from].keys)
	}

	// The whole history begins with a marker, and each line has the time of its step.
	lines, times, err := l.history(KeyQuery{Since: time.Unix(1, 0)})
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

func (l *ledger) expectKeys(m Moment, want map[string]string) {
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
			l.mark(EntryBegin)
			l.work(12)

			// Restore the keys as they were some transactions ago.
			earlier := l.steps[5]
			saved, err := c.reader().Restore(t.Context(), "a", Moment{Revision: earlier.revision})
			check(t, err)
			var state bytes.Buffer
			_, err = saved.WriteTo(&state)
			check(t, errors.Join(err, saved.Close()))
			restored, err := c.nodes[1].host.Admin().RestoreKeyspace(t.Context(), "a", &state, flotilla.RestoreOptions{State: true, Replace: true})
			check(t, err)
			l.group, l.keys = restored.Group, maps.Clone(earlier.keys)
			l.mark(EntryRestore)
			l.work(8)

			former, beforeMove := c.source.URL, len(l.steps)
			c.moveBackup()
			l.mark(EntryBegin)
			l.work(6)
			l.check(l.steps[beforeMove:])
			c.source.URL = former
			l.check(l.steps[:beforeMove])
		})
	}
}

func TestKeyHistoryMarksAGapAndRefusesATimeInIt(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		began := time.Now()
		c.putAndShip(g, "before")
		c.stopBackup()
		c.wait(time.Minute)
		within := c.apply(g, put("k", "within", 0)).time
		c.configure(catalog.Backup{})
		c.putAndShip(g, "after")

		c.expectHistory(KeyQuery{Since: began}, "put k=before @2", "gap", "state k=within @3", "put k=after @4")
		c.expectNoHistory(KeyQuery{Since: within}, ErrNoMoment, "outside the gap")
		c.expectNoHistory(KeyQuery{Since: began, Until: within}, ErrNoMoment, "before the gap")
	})
}

func TestKeyHistoryKeepsAnIdleChainOfAReplacedKeyspace(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.stopBackup()
		c.wait(time.Minute)
		within := c.apply(g, put("k", "within", 0)).time
		c.configure(catalog.Backup{})
		c.replace(c.nodes[1], "a", g)
		c.wait(2 * shipInterval)

		c.expectHistory(KeyQuery{Since: time.Unix(1, 0)}, "begin", "gap", "state k=within @2", "restore", "state k=within @2")
		c.expectNoHistory(KeyQuery{Since: within}, ErrNoMoment, "outside the gap")
	})
}

func TestKeyHistoryMarksARecovery(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		began := time.Now()
		check(t, c.write(c.nodes[1], g, put("k", "before", 0)))
		check(t, c.write(c.nodes[1], g, mvccwire.Recover(1000, time.Now().UnixMilli())))
		after := c.putAndShip(g, "after")
		c.expectHistory(KeyQuery{Since: began},
			"put k=before @2", "recovery", "state k=before @2", fmt.Sprint("put k=after @", after.revision))
	})
}

// A recovery from a survivor that lagged has lost whatever was written before it.
func TestATimeBeforeARecoveryIsInDoubt(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.putAndShip(g, "early")
		early := time.Now()
		c.wait(time.Minute)
		c.putAndShip(g, "last")
		c.wait(time.Hour)
		outage := time.Now()
		c.wait(time.Hour)
		check(t, c.write(c.nodes[1], g, put("k", "only at the survivor", 0)))
		c.wait(time.Second)
		check(t, c.write(c.nodes[1], g, mvccwire.Recover(1000, time.Now().UnixMilli())))
		c.wait(time.Second)
		after := time.Now()
		c.wait(time.Second)
		c.putAndShip(g, "after")

		for at, want := range map[time.Time]bool{early: false, outage: true, after: false} {
			s, err := c.reader().Restore(t.Context(), "a", Moment{Time: at})
			check(t, err)
			h, err := c.reader().KeyHistory(t.Context(), KeyQuery{
				Name: "a", Groups: []wire.GroupID{s.Group}, Keys: mvccwire.PrefixRange(nil), Since: early, Until: at,
			})
			check(t, err)
			if s.PrecedesRecovery() != want || h.MayLackWrites != want {
				t.Errorf("at %v: the state says %t and the history %t, want %t", at, s.PrecedesRecovery(), h.MayLackWrites, want)
			}
			check(t, errors.Join(s.Close(), h.Close()))
		}
	})
}

func TestOnlyAFollowerOfTheSameTenantShowsATakeover(t *testing.T) {
	all := []Namesake{
		{Group: 1, Tenant: 7},               // an earlier tenant
		{Group: 2, Tenant: 11},              // the tenant's first keyspace
		{Group: 3, Tenant: 11},              // restored in place
		{Group: 4, Tenant: 13, Lineage: 11}, // copied back from the other site
		{Group: 5, Tenant: 13, Lineage: 11}, // restored in place
	}
	if got, want := TakenOver(all), []wire.GroupID{2, 3}; !slices.Equal(got, want) {
		t.Errorf("got the groups %v, want %v", got, want)
	}
}

func TestKeyHistoryRefusesAnotherTenantsTime(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		first := c.createBackedUp("a")
		began := time.Now()
		c.putAndShip(first, "first")
		c.delete("a")
		free := time.Now()
		c.wait(time.Minute)
		second := c.create("a")
		c.wait(2 * shipInterval)
		c.putAndShip(second, "second")

		own := []wire.GroupID{second}
		c.expectNoHistory(KeyQuery{Groups: own, Since: began}, ErrOtherTenant, "begins after that")
		c.expectNoHistory(KeyQuery{Groups: own, Since: time.Unix(1, 0)}, ErrOtherTenant, "begins after that")
		c.expectHistory(KeyQuery{Groups: own, Since: free}, "begin", "put k=second @2")

		_, err := c.reader().Purge(t.Context(), []wire.GroupID{first})
		check(t, err)
		c.expectNoHistory(KeyQuery{Groups: own, Since: began}, ErrNoMoment, "purged")
	})
}

func TestKeyHistoryListsNothingOfADamagedOrLostObject(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		c.threeRuns(catalog.Backup{})
		all := KeyQuery{Since: time.Unix(1, 0)}
		changes := c.files("keyspaces/a/*/changes-*")
		stored, err := os.ReadFile(changes[2])
		check(t, err)
		stored[20] ^= 1
		check(t, os.WriteFile(changes[2], stored, 0o600))
		c.expectNoHistory(all, ErrDamaged, "")

		c.remove(changes[1])
		c.expectNoHistory(all, ErrNoMoment, "before the gap")
	})
}

// The deletion is one revision that takes several slices.
func TestKeyHistoryOfLargeRevisions(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		began := time.Now()
		const keys = 12
		for i := range keys {
			check(t, c.write(c.nodes[1], g, put(fmt.Sprintf("%02d", i)+strings.Repeat("k", 1<<20), "v", 0)))
		}
		c.apply(g, mvccwire.Request(mvccwire.OpDeleteRange, mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, []byte{0}), 2, []byte{0})))
		c.wait(2 * shipInterval)

		lines, _, err := c.history(KeyQuery{Since: began})
		check(t, err)
		var got, want []string
		for i := range 2 * keys {
			want = append(want, fmt.Sprintf("%s %02d", []string{"put", "delete"}[i/keys], i%keys))
		}
		for _, line := range lines {
			got = append(got, line[:strings.Index(line, " ")+3])
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q", got)
		}
	})
}
