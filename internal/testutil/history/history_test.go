package history

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func get(found string, revision int64) Op { return Op{Kind: Get, Found: found, Revision: revision} }
func put(value string, revision int64) Op { return Op{Kind: Put, Value: value, Revision: revision} }

// checkInOrder checks operations that do not overlap.
func checkInOrder(t *testing.T, name string, want error, ops []Op) {
	t.Helper()
	for i := range ops {
		ops[i].Begin, ops[i].End = time.Duration(2*i), time.Duration(2*i+1)
	}
	if err := Check(ops, time.Minute).Err; !errors.Is(err, want) {
		t.Errorf("%s: got %v, want %v", name, err, want)
	}
}

func TestCheckRejectsBadHistoriesOfKV(t *testing.T) {
	good := []Op{
		get("", 0),
		put("a", 3),
		{Kind: Put, Value: "b", Outcome: Unknown},
		get("a", 3),
		get("b", 5),
		{Kind: PutIfRevision, Value: "c", IfRevision: 3, Conflict: true, Revision: 5},
		{Kind: PutIfRevision, Value: "d", IfRevision: 5, Revision: 6},
		{Kind: Put, Value: "e", Outcome: Refused},
		{Kind: Put, Value: "f", Outcome: Unknown}, // applied at 7 and never read
		{Kind: PutIfRevision, Value: "g", IfRevision: 6, Conflict: true, Revision: 7},
		put("h", 8),
	}
	deleted := Op{Kind: Delete, Revision: 9}
	for _, c := range []struct {
		name string
		want error
		then []Op
	}{
		{"fresh read", nil, []Op{get("h", 8)}},
		{"unknown write that is applied late", nil, []Op{get("f", 9), get("f", 9)}},
		{"another key", nil, []Op{{Kind: Get, Key: "other"}}},
		{"deleted key", nil, []Op{deleted, get("", 0), {Kind: Delete, Conflict: true}, {Kind: PutIfRevision, Value: "i", Revision: 10}}},
		{"stale read", ErrNotLinearizable, []Op{get("d", 6)}},
		{"old value after an unknown write", ErrNotLinearizable, []Op{get("f", 9), get("h", 8)}},
		{"lost key", ErrNotLinearizable, []Op{get("", 0)}},
		{"value that nobody wrote", ErrNotLinearizable, []Op{get("x", 8)}},
		{"applied twice", ErrNotLinearizable, []Op{get("b", 9)}},
		{"wrong revision", ErrNotLinearizable, []Op{get("h", 9)}},
		{"repeated revision", ErrNotLinearizable, []Op{put("i", 8)}},
		{"revision falls after a delete", ErrNotLinearizable, []Op{deleted, put("i", 4)}},
		{"read after a delete", ErrNotLinearizable, []Op{deleted, get("h", 8)}},
		{"deleted twice", ErrNotLinearizable, []Op{deleted, {Kind: Delete, Revision: 10}}},
		{"delete misses the key", ErrNotLinearizable, []Op{{Kind: Delete, Conflict: true}}},
		{"condition ignored", ErrNotLinearizable, []Op{{Kind: PutIfRevision, Value: "i", IfRevision: 6, Revision: 9}}},
		{"false conflict", ErrNotLinearizable, []Op{{Kind: PutIfRevision, Value: "i", IfRevision: 8, Conflict: true, Revision: 8}}},
		{"stale conflict", ErrNotLinearizable, []Op{{Kind: PutIfRevision, Value: "i", IfRevision: 3, Conflict: true, Revision: 6}}},
		{"refused write", ErrRefusedApplied, []Op{get("e", 9)}},
		{"write in spite of a conflict", ErrRefusedApplied, []Op{get("g", 9)}},
	} {
		checkInOrder(t, c.name, c.want, slices.Concat(good, c.then))
	}
}

func TestCheckRejectsBadHistoriesOfEtcd(t *testing.T) {
	for _, c := range []struct {
		name string
		want error
		last Op
	}{
		{"read at a later revision of the store", nil, get("b", 9)},
		{"delete", nil, Op{Kind: Delete, Found: "b", Revision: 6}},
		{"failed comparison", nil, Op{Kind: PutIfValue, Value: "c", IfValue: "a", Conflict: true, Found: "b", Revision: 5}},
		{"stale read", ErrNotLinearizable, get("a", 5)},
		{"falling revision", ErrNotLinearizable, get("b", 4)},
		{"write at the revision of a read", ErrNotLinearizable, Op{Kind: Put, Value: "c", Found: "b", Revision: 5}},
		{"wrong previous value", ErrNotLinearizable, Op{Kind: Put, Value: "c", Found: "a", Revision: 6}},
		{"wrong branch", ErrNotLinearizable, Op{Kind: PutIfValue, Value: "c", IfValue: "a", Found: "b", Revision: 6}},
	} {
		ops := []Op{
			put("a", 2),
			{Kind: PutIfValue, Value: "b", IfValue: "a", Outcome: Unknown, Revision: 3},
			get("b", 5),
			c.last,
		}
		for i := range ops {
			ops[i].Etcd = true
		}
		checkInOrder(t, c.name, c.want, ops)
	}
}

func TestUndecidedHistoryFails(t *testing.T) {
	ops := append(slices.Repeat([]Op{get("", 0)}, 60), Op{
		Kind:     Get,
		Begin:    2,
		End:      3,
		Found:    "never written",
		Revision: 1,
	})
	if err := Check(ops, 50*time.Millisecond).Err; !errors.Is(err, ErrUndecided) {
		t.Errorf("got %v", err)
	}
}

func TestWriteLogRejectsBadReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l WriteLog
		l.Put("k", "unknown")(Unknown, 0)
		l.Put("k", "old")(OK, 2)
		l.Put("k", "new")(OK, 3)
		l.Put("k", "refused")(Refused, 0)
		time.Sleep(time.Second)
		began := time.Now()
		l.Put("k", "during")(OK, 5)
		for found, want := range map[Item]string{
			{"new", 3}:     "<nil>",
			{"unknown", 4}: "<nil>",
			{"during", 5}:  "<nil>",
			{}:             "acknowledged at revision 3",
			{"old", 2}:     "acknowledged at revision 3",
			{"old", 4}:     "acknowledged at revision 2", // applied twice
			{"mew", 3}:     "nobody",
			{"refused", 4}: ErrRefusedApplied.Error(),
		} {
			if err := l.CheckRead(began, "k", found); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%v: got %v, want %q", found, err, want)
			}
		}
	})
}

func TestWriteLogAllowsOnlyTheAnnouncedLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l WriteLog
		l.Put("final", "v")(OK, 3)
		l.Put("lost", "v")(OK, 4)
		late := l.Put("acknowledged late", "v")
		l.Lose(3, 100)
		late(OK, 5)
		l.Put("next", "v")(OK, 100)
		time.Sleep(time.Second) // the reads begin after the writes
		for key, mayBeMissing := range map[string]bool{
			"final":             false,
			"lost":              true,
			"acknowledged late": true,
			"next":              false,
		} {
			if err := l.CheckRead(time.Now(), key, Item{}); (err == nil) != mayBeMissing {
				t.Errorf("key %s is missing: %v", key, err)
			}
		}
	})
}

func TestWriteLogForgetsOnlyWhatIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l WriteLog
		l.Put("cold", "once")(OK, 1)
		for i := range int64(7200) {
			l.Put("hot", fmt.Sprint(i))(OK, 2+i)
			time.Sleep(time.Second)
		}
		if n := len(l.Writes("hot")); n > int(retention/time.Second)+2 {
			t.Errorf("%d writes of one key are kept", n)
		}
		hot := l.CheckRead(time.Now(), "hot", Item{"7199", 7201})
		cold := l.CheckRead(time.Now(), "cold", Item{})
		if hot != nil || cold == nil {
			t.Errorf("the latest write: %v; the loss of an old key: %v", hot, cold)
		}
	})
}
