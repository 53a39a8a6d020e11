package check

import (
	"reflect"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// step is one event that is reported to a checker.
type step[C any] func(c *C) error

// expectViolation shows a checker a good history, and a bad one in which only the last step
// is wrong.
func expectViolation[C any](t *testing.T, name string, good, bad []step[C], says string) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		var c C
		for i, s := range good {
			if err := s(&c); err != nil {
				t.Errorf("good history, step %d: %v", i, err)
			}
		}
		c = *new(C)
		for i, s := range bad {
			err := s(&c)
			if last := i == len(bad)-1; last != (err != nil) || last && !strings.Contains(err.Error(), says) {
				t.Errorf("bad history, step %d of %d: %v, want %q at the last", i, len(bad), err, says)
			}
		}
		exercised[reflect.TypeFor[C]().Name()] = true
	})
}

// exercised are the checkers that were shown a bad history.
var exercised = map[string]bool{}

// TestCheckersFindViolations shows each checker a history that breaks its invariant, and one beside
// it that does not.
func TestCheckersFindViolations(t *testing.T) {
	elections(t)
	logs(t)
	machines(t)
	durability(t)
	epochs(t)
	nodes(t)
	callers(t)
	sessions(t)
	registers(t)
	members(t)
	placed(t)
	snapshots(t)
	imports(t)
	for _, name := range []string{
		"Elections", "Logs", "Machines", "Durability", "Epochs", "Fence", "Readiness", "Watchers", "Callers",
		"Outcomes", "Sessions", "Registers",
		"Identities", "Recreations", "Tombstones", "Placement", "Snapshots", "Imports",
	} {
		if !exercised[name] {
			t.Errorf("no bad history for %s", name)
		}
	}
}

func elections(t *testing.T) {
	type s = []step[Elections]
	led := func(g wire.GroupID, term wire.Term, n wire.NodeID) step[Elections] {
		return func(c *Elections) error { return c.Led(g, term, n) }
	}
	expectViolation(
		t,
		"two leaders of a term",
		s{led(1, 4, 3), led(1, 4, 3), led(1, 5, 2), led(2, 4, 2)},
		s{led(1, 4, 3), led(1, 4, 2)},
		"which node 3 has led",
	)
}

func entry(i wire.Index, term wire.Term, data string) wire.Entry {
	return wire.Entry{Index: i, Term: term, Kind: wire.EntryData, Data: []byte(data)}
}

func logs(t *testing.T) {
	type s = []step[Logs]
	stored := func(n wire.NodeID, before wire.Term, entries ...wire.Entry) step[Logs] {
		return func(c *Logs) error { return c.Stored(n, 1, before, entries) }
	}
	first := stored(1, 0, entry(1, 1, "a"), entry(2, 2, "b"))
	expectViolation(t, "same place, other data",
		s{first, stored(2, 0, entry(1, 1, "a")), stored(2, 1, entry(2, 3, "c"))},
		s{first, stored(2, 0, entry(1, 1, "x"))}, "other data")
	expectViolation(t, "same place, other past", s{first, stored(2, 1, entry(2, 2, "b"))},
		s{first, stored(2, 2, entry(2, 2, "b"))}, "follows term 2 here and term 1 elsewhere")
	expectViolation(t, "term falls along a log",
		s{first}, s{stored(1, 3, entry(4, 2, "a"))}, "of term 2 follows one of term 3")
}

func machines(t *testing.T) {
	type s = []step[Machines]
	apply := func(n wire.NodeID, at int, i wire.Index, term wire.Term, command, result uint64) step[Machines] {
		return func(c *Machines) error {
			_, err := c.Apply(n, 1, at, Applied{Index: i, Term: term, Command: command, Result: result}, term)
			return err
		}
	}
	acked := func(i wire.Index, term wire.Term, command, result uint64) step[Machines] {
		return func(c *Machines) error {
			return c.Acknowledged(1, Applied{Index: i, Term: term, Command: command, Result: result})
		}
	}
	elected := func(term, has wire.Term) step[Machines] {
		return func(c *Machines) error { return c.Elected(3, 1, term, func(wire.Index) wire.Term { return has }) }
	}
	a, b := apply(1, 0, 2, 1, 7, 70), apply(1, 1, 3, 1, 8, 80)
	expectViolation(
		t,
		"another command",
		s{a, b, apply(2, 0, 2, 1, 7, 70)},
		s{a, b, apply(2, 0, 2, 2, 9, 70)},
		"another node had applied 2@1",
	)
	expectViolation(
		t,
		"a command left out",
		s{a, apply(2, 0, 2, 1, 7, 70)},
		s{a, b, apply(2, 0, 3, 1, 8, 80)},
		"another node had applied 2@1",
	)
	expectViolation(t, "a command applied twice", s{a, b}, s{a, b, apply(1, 2, 2, 1, 7, 70)}, "after 3@1")
	expectViolation(
		t,
		"another result",
		s{a, apply(2, 0, 2, 1, 7, 70)},
		s{a, apply(2, 0, 2, 1, 7, 71)},
		"another result",
	)
	expectViolation(t, "ahead of everybody", s{a, b}, s{a, apply(2, 2, 4, 1, 8, 80)}, "only 1 are known")
	expectViolation(t, "acknowledged and applied nowhere",
		s{a, b, acked(3, 1, 8, 80)}, s{a, acked(3, 1, 8, 80)}, "no machine has been given it")
	expectViolation(t, "acknowledged where another one is",
		s{a, b, acked(2, 1, 7, 70)}, s{a, b, acked(2, 1, 8, 70)}, "no machine has been given it")
	expectViolation(t, "acknowledged with another result",
		s{a, acked(2, 1, 7, 70)}, s{a, acked(2, 1, 7, 71)}, "with that result")
	expectViolation(t, "leader without what was applied",
		s{a, elected(2, 1), elected(1, 0)}, s{a, elected(2, 0)}, "has term 0 at 2")
}

func durability(t *testing.T) {
	type s = []step[Durability]
	synced := func(term wire.Term, vote wire.NodeID, last wire.Index) step[Durability] {
		return func(c *Durability) error {
			c.Synced(1, 1, wire.HardState{Term: term, Vote: vote}, last)
			return nil
		}
	}
	sent := func(m wire.Message) step[Durability] {
		m.Group, m.From = 1, 1
		return func(c *Durability) error { return c.Sent(&m) }
	}
	ack := sent(wire.Message{Type: wire.MsgAppendReply, To: 2, Term: 1, Index: 5})
	refusal := sent(wire.Message{Type: wire.MsgAppendReply, To: 2, Term: 1, Index: 5, Reject: true})
	expectViolation(t, "acknowledged before it is on disk",
		s{refusal, synced(1, 2, 5), ack}, s{synced(1, 2, 4), ack}, "has 4 on disk")
	offer := wire.Message{Type: wire.MsgAppend, To: 2, Term: 1}
	offer.SetOffer(5)
	expectViolation(t, "offered before it is on disk",
		s{synced(1, 1, 5), sent(offer)}, s{synced(1, 1, 4), sent(offer)}, "offers group 1 up to 5")
	vote := sent(wire.Message{Type: wire.MsgVoteReply, To: 2, Term: 3})
	expectViolation(t, "voted before it is on disk",
		s{synced(3, 2, 0), vote}, s{synced(2, 2, 0), vote}, "its disk says 2 in term 2")
	expectViolation(
		t,
		"voted for another one",
		s{synced(3, 2, 0), vote},
		s{synced(3, 1, 0), vote},
		"its disk says 1 in term 3",
	)
	ask := sent(wire.Message{Type: wire.MsgVote, To: 2, Term: 3})
	expectViolation(t, "stands before its own vote is on disk",
		s{synced(3, 1, 0), ask}, s{synced(2, 1, 0), ask}, "asks for votes in term 3")
}

func epochs(t *testing.T) {
	type s = []step[Epochs]
	applied := func(n wire.NodeID, e epoch.Epoch, term wire.Term) step[Epochs] {
		return func(c *Epochs) error { return c.Applied(n, e, term) }
	}
	stamped := func(observed, has epoch.Epoch) step[Epochs] {
		return func(c *Epochs) error { return c.Stamped(1, epoch.Stamp{Observed: observed, Applied: has}) }
	}
	expectViolation(
		t,
		"rises by two",
		s{applied(1, 0, 0), applied(1, 1, 2), applied(2, 1, 2), applied(1, 2, 5)},
		s{applied(1, 2, 2)},
		"the last one allocated is 0",
	)
	expectViolation(
		t,
		"two holders",
		s{applied(1, 1, 2), applied(2, 0, 0)},
		s{applied(1, 1, 2), applied(2, 1, 3)},
		"allocated in term 2",
	)
	expectViolation(
		t,
		"twice in a term",
		s{applied(1, 1, 2), applied(1, 2, 3)},
		s{applied(1, 1, 2), applied(1, 2, 2)},
		"epoch 1 was allocated in term 2",
	)
	expectViolation(
		t,
		"not allocated",
		s{applied(1, 1, 2), stamped(1, 1), stamped(1, 0)},
		s{applied(1, 1, 2), stamped(2, 1)},
		"the last one allocated is 1",
	)
	expectViolation(t, "applied above observed",
		s{applied(1, 1, 2), stamped(1, 1)}, s{applied(1, 1, 2), stamped(0, 1)}, "observed 0")

	type f = []step[Fence]
	reached := func(applied, observed, has epoch.Epoch, authority bool) step[Fence] {
		return func(c *Fence) error {
			return c.Reached(1, applied, epoch.Stamp{Observed: observed, Applied: has}, authority)
		}
	}
	expectViolation(
		t,
		"stale frame",
		f{reached(3, 3, 1, false), reached(3, 4, 4, true)},
		f{reached(3, 2, 2, false)},
		"a frame of epoch 2",
	)
	expectViolation(t, "without authority", f{reached(3, 3, 3, true)}, f{reached(3, 3, 2, true)}, "authority 2")
}

func nodes(t *testing.T) {
	type r = []step[Readiness]
	flipped := func(incarnation int, term, applied wire.Term) step[Readiness] {
		return func(c *Readiness) error { return c.BecameReady(2, incarnation, term, applied) }
	}
	expectViolation(t, "ready before its time", r{flipped(1, 4, 4)}, r{flipped(1, 4, 3)}, "applied an entry of term 3")
	expectViolation(
		t,
		"ready twice",
		r{flipped(1, 4, 4), flipped(2, 5, 5)},
		r{flipped(1, 4, 4), flipped(1, 5, 5)},
		"twice in incarnation 1",
	)

	type w = []step[Watchers]
	saw := func(incarnation int, applied, next wire.Index) step[Watchers] {
		return func(c *Watchers) error { return c.Saw(2, incarnation, 1, applied, next) }
	}
	expectViolation(
		t,
		"falls",
		w{saw(1, 5, 0), saw(1, 5, 6), saw(2, 0, 1)},
		w{saw(1, 5, 0), saw(1, 4, 0)},
		"from 5 to 4",
	)
	expectViolation(t, "moves before the machine has it",
		w{saw(1, 5, 6)}, w{saw(1, 6, 6)}, "before the machine has been given 6")
}

func callers(t *testing.T) {
	type s = []step[Callers]
	var key *int
	asked := func(c *Callers) error {
		key = c.Requested(func() string { return "a put" })
		return nil
	}
	answered := func(c *Callers) error { return c.Answered(key) }
	died := func(c *Callers) error {
		c.Died(key)
		return nil
	}
	over := (*Callers).CheckAllAnswered
	expectViolation(t, "answered twice", s{asked, answered, over}, s{asked, answered, answered}, "2 times")
	expectViolation(t, "never answered", s{asked, died, over}, s{asked, over}, "never answered, one of them: a put")
	expectViolation(t, "answered by the dead", s{asked, died}, s{asked, died, answered}, "after its process died")

	type o = []step[Outcomes]
	proposed := func(c *Outcomes) error { c.Proposed(1, 7); return nil }
	refused := func(c *Outcomes) error { return c.Refused(1, 7, wire.CodeTimeout) }
	applied := func(c *Outcomes) error { return c.Applied(1, 7, 5) }
	lost := func(c *Outcomes) error { c.Forget(1, 4); return nil }
	expectViolation(t, "refused and then applied",
		o{proposed, proposed, refused, applied}, o{proposed, refused, applied}, "1 were refused")
	expectViolation(t, "applied and then refused",
		o{proposed, proposed, applied, refused}, o{proposed, applied, refused}, "and is answered")
	expectViolation(t, "applied twice",
		o{proposed, applied, lost, applied}, o{proposed, applied, applied}, "is applied at [5 5]")
}

func sessions(t *testing.T) {
	type s = []step[Sessions]
	put := func(number kv.Sequence, status kv.Status, revision kv.Revision) step[Sessions] {
		return func(c *Sessions) error {
			_, err := c.Applied(
				&kv.Command{Op: kv.OpPut, Session: 1, Sequence: number},
				kv.Result{Status: status, Revision: revision},
			)
			return err
		}
	}
	first := put(1, kv.StatusOK, 1)
	expectViolation(
		t,
		"takes effect twice",
		s{first, put(1, kv.StatusOK, 1), put(2, kv.StatusOK, 2)},
		s{first, put(1, kv.StatusOK, 2)},
		"takes effect at revision 2, and had at 1",
	)
	expectViolation(
		t,
		"another answer",
		s{first, put(1, kv.StatusOK, 1)},
		s{first, put(1, kv.StatusConflict, 1)},
		"and was",
	)
	expectViolation(t, "answered without an effect", s{first}, s{first, put(2, kv.StatusOK, 1)}, "the old revision 1")
	expectViolation(t, "a revision left out", s{first}, s{first, put(2, kv.StatusOK, 3)}, "revision 3 follows 1")
}

func registers(t *testing.T) {
	type s = []step[Registers]
	k := []byte("k")
	put := func(value string, at kv.Revision) step[Registers] {
		return func(c *Registers) error {
			c.Put(k, []byte(value), at)
			return nil
		}
	}
	removed := func(at kv.Revision) step[Registers] {
		return func(c *Registers) error {
			c.Removed(k, at)
			return nil
		}
	}
	wrote := func(minIndex, at kv.Revision) step[Registers] {
		return func(c *Registers) error { return c.Wrote(k, minIndex, at) }
	}
	found := func(minIndex, at kv.Revision, value string) step[Registers] {
		return func(c *Registers) error { return c.Found(k, minIndex, at, []byte(value)) }
	}
	missed := func(minIndex kv.Revision) step[Registers] {
		return func(c *Registers) error { return c.NotFound(k, minIndex) }
	}
	stale := func(at kv.Revision, value string) step[Registers] {
		return func(c *Registers) error { return c.Stale(k, at, []byte(value)) }
	}
	a, b := put("a", 1), put("b", 2)
	expectViolation(
		t,
		"read from before",
		s{a, b, found(0, 1, "a"), found(1, 2, "b"), stale(1, "a")},
		s{a, b, found(2, 1, "a")},
		"after revision 2 was known",
	)
	expectViolation(t, "a value that was never there", s{a, found(0, 1, "a")}, s{a, found(0, 1, "b")}, "never written")
	expectViolation(t, "a value that was never there, stale", s{a, stale(1, "a")}, s{a, stale(1, "b")}, "never written")
	expectViolation(
		t,
		"missed what was there",
		s{missed(0), a, removed(2), missed(1)},
		s{a, b, missed(1)},
		"has always been there",
	)
	expectViolation(
		t,
		"removed and found",
		s{a, removed(2), found(0, 1, "a")},
		s{a, removed(2), found(0, 2, "a")},
		"never written",
	)
	expectViolation(
		t,
		"write lost its place",
		s{a, wrote(0, 1), b, wrote(1, 2)},
		s{a, b, wrote(2, 1)},
		"began after revision 2",
	)
	expectViolation(t, "write that nobody made", s{a, wrote(0, 1)}, s{a, wrote(0, 2)}, "nobody wrote it")
}

func members(t *testing.T) {
	type i = []step[Identities]
	reached := func(sent, known wire.Generation, removed bool) step[Identities] {
		return func(c *Identities) error { return c.Reached(1, 2, sent, known, removed) }
	}
	expectViolation(t, "accepted under a lost identity",
		i{reached(7, 0, false), reached(7, 7, false)}, i{reached(7, 8, false)}, "knows generation 8")
	expectViolation(t, "accepted after its removal", i{reached(7, 7, false)}, i{reached(7, 7, true)}, "was removed")

	type r = []step[Recreations]
	effect := func(index wire.Index, voters ...wire.NodeID) step[Recreations] {
		return func(c *Recreations) error {
			c.MembershipApplied(1, &wire.Membership{Index: index, Voters: voters})
			return nil
		}
	}
	lost := func(c *Recreations) error {
		c.Lost(2, 1)
		return nil
	}
	made := func(c *Recreations) error { return c.Made(2, 1) }
	expectViolation(t, "made again while it counts",
		r{effect(0, 1, 2, 3), made, lost, effect(5, 1, 3), effect(9, 1, 2, 3), made},
		r{effect(0, 1, 2, 3), lost, effect(5, 1, 2, 3, 4), made}, "has lost one")
	expectViolation(t, "made again by an old membership", r{effect(5, 1, 3), lost, effect(6, 2, 3), made},
		r{effect(5, 1, 2, 3), lost, effect(4, 1, 3), made}, "has lost one")

	type d = []step[Tombstones]
	served := func(n wire.NodeID) step[Tombstones] { return func(c *Tombstones) error { return c.Served(n, 1) } }
	ended := func(c *Tombstones) error {
		c.Ended(2, 1)
		return nil
	}
	expectViolation(
		t,
		"serves a tombstone",
		d{served(2), ended, served(3)},
		d{ended, served(2)},
		"node 2 serves group 1",
	)
}

func placed(t *testing.T) {
	type p = []step[Placement]
	nodes := func(a, b, c catalog.NodeState) catalog.Topology {
		return catalog.Topology{Nodes: []catalog.Node{{ID: 1, State: a}, {ID: 2, State: b}, {ID: 3, State: c}}}
	}
	group := func(id wire.GroupID, voters ...wire.NodeID) catalog.Group {
		return catalog.Group{ID: id, Voters: voters}.Founded()
	}
	healed := func(v catalog.View, two ...wire.GroupID) step[Placement] {
		v.Settings.Replication = 2
		return func(c *Placement) error { return c.Healed(&v, map[wire.NodeID][]wire.GroupID{2: two}) }
	}
	active, drained := catalog.NodeActive, catalog.NodeDraining
	all := nodes(active, active, active)
	meta := group(0, 1, 2, 3)
	good := healed(catalog.View{Topology: all, Groups: []catalog.Group{meta, group(1, 1, 2)}}, 0, 1)
	for _, c := range []struct {
		name string
		bad  step[Placement]
		says string
	}{
		{"a node that leaves for ever", healed(catalog.View{Topology: nodes(active, active, catalog.NodeLeaving), Groups: []catalog.Group{meta}}, 0), "leaving still"},
		{"too few voters", healed(catalog.View{Topology: all, Groups: []catalog.Group{meta, group(1, 2)}}, 0, 1), "1 voters"},
		{"on a drained node", healed(catalog.View{Topology: nodes(active, active, drained), Groups: []catalog.Group{group(0, 1, 2), group(1, 2, 3)}}, 0, 1), "to have nothing"},
		{"a member without a replica", healed(catalog.View{Topology: all, Groups: []catalog.Group{meta, group(1, 1, 2)}}, 0), "is a member: true"},
		{"a replica of a tombstone", healed(catalog.View{Topology: all, Groups: []catalog.Group{meta, {ID: 1, Deleted: true}}}, 0, 1), "is a member: false"},
		{"out of group 0", healed(catalog.View{Topology: all, Groups: []catalog.Group{group(0, 1, 2)}}, 0), "no member of group 0"},
		{"never settles", healed(catalog.View{Topology: all, Groups: []catalog.Group{meta, {ID: 1, Voters: []wire.NodeID{1, 2}, Members: wire.Membership{Voters: []wire.NodeID{1, 3}}}}}, 0), "is wanted on [1 2]"},
	} {
		expectViolation(t, c.name, p{good}, p{c.bad}, c.says)
	}
}

func snapshots(t *testing.T) {
	type s = []step[Snapshots]
	effect := func(index wire.Index, voters ...wire.NodeID) step[Snapshots] {
		return func(c *Snapshots) error {
			c.MembershipApplied(1, &wire.Membership{Index: index, Voters: voters})
			return nil
		}
	}
	made := func(
		n wire.NodeID,
		index, members wire.Index,
		sum uint64,
		commands int,
		voters ...wire.NodeID,
	) step[Snapshots] {
		at := wire.Snapshot{Index: index, Term: 2, Membership: wire.Membership{Index: members, Voters: voters}}
		return func(c *Snapshots) error { return c.Made(n, 1, &at, sum, commands, 9) }
	}
	restored := func(was, index wire.Index, sum uint64) step[Snapshots] {
		return func(c *Snapshots) error { return c.Restored(3, 1, was, index, sum) }
	}
	applies := func(was, index wire.Index) step[Snapshots] {
		return func(c *Snapshots) error { return c.Applies(3, 1, was, index) }
	}
	bounded := func(bytes int64) step[Snapshots] {
		return func(c *Snapshots) error { return c.Bounded(3, 1, bytes, 10) }
	}
	held := func(change, first wire.Index) step[Snapshots] {
		return func(c *Snapshots) error { return c.CheckStoredMembership(3, 1, change, first) }
	}
	begin, change, again := effect(0, 1, 2), effect(5, 1, 2, 3), effect(5, 1, 2, 3)
	good := s{
		change, begin, again, made(1, 4, 0, 7, 9, 1, 2), made(2, 4, 0, 7, 9, 1, 2), made(1, 8, 5, 8, 9, 1, 2, 3),
		restored(0, 4, 7), applies(4, 6), restored(6, 8, 8), applies(8, 9), bounded(10),
		held(0, 5), held(5, 6), held(5, 9),
	}
	for _, c := range []struct {
		name string
		bad  s
		says string
	}{
		{"two states at an index", s{begin, made(1, 4, 0, 7, 9, 1, 2), made(2, 4, 0, 8, 9, 1, 2)}, "is another one than node 1's"},
		{"a command is missing", s{begin, made(1, 4, 0, 7, 8, 1, 2)}, "holds 8 commands, the log has 9"},
		{"the membership of today", s{begin, change, made(1, 4, 5, 7, 9, 1, 2, 3)}, "in effect there was"},
		{"the membership before the last change", s{begin, change, made(1, 8, 0, 7, 9, 1, 2)}, "in effect there was"},
		{"a member left out", s{begin, change, made(1, 8, 5, 7, 9, 1, 2)}, "in effect there was"},
		{"a state that no log led to", s{begin, made(1, 4, 0, 7, 9, 1, 2), restored(0, 4, 8)}, "nobody has made"},
		{"back", s{begin, made(1, 4, 0, 7, 9, 1, 2), restored(5, 4, 7)}, "goes back from 5 to 4"},
		{"given again what is in the state", s{applies(3, 4), applies(4, 4)}, "is at 4 and is given 4"},
		{"a change gone with the log", s{begin, change, held(0, 6)}, "but that of 5 took effect"},
		{"a log without end", s{bounded(11)}, "11 bytes"},
	} {
		expectViolation(t, c.name, good, c.bad, c.says)
	}
}

func imports(t *testing.T) {
	type s = []step[Imports]
	begun := func(taken bool) step[Imports] { return func(c *Imports) error { return c.Begun(4, 2, 10, 7, taken) } }
	created := func(c *Imports) error { return c.Created(4) }
	adopted := func(voters ...wire.NodeID) step[Imports] {
		return func(c *Imports) error { return c.CheckMembers(2, 4, &wire.Membership{Voters: voters}) }
	}
	restored := func(n wire.NodeID, i wire.Index) step[Imports] {
		return func(c *Imports) error {
			c.Restored(n, 4, i)
			return nil
		}
	}
	made := func(first wire.Index) step[Imports] { return func(c *Imports) error { return c.Made(4, first) } }
	ended := func(working bool) step[Imports] { return func(c *Imports) error { return c.Ended(4, working) } }
	applies := func(n wire.NodeID, was wire.Index) step[Imports] {
		return func(c *Imports) error { return c.Applies(n, 4, was) }
	}
	acked := func(c *Imports) error { return c.Acknowledged(4) }
	refused := func(c *Imports) error { return c.Refused(4) }
	holds := func(sum uint64) step[Imports] { return func(c *Imports) error { return c.CheckValue(3, 4, sum) } }
	healed := func(v catalog.View, strays []wire.GroupID, staged ...string) step[Imports] {
		return func(c *Imports) error { return c.Healed(&v, strays, staged) }
	}
	begin, whole := begun(false), restored(2, 10)
	good := s{
		begin, adopted(2), whole, made(11), acked, applies(2, 10), restored(3, 12), applies(3, 12), holds(7),
		ended(false), acked, refused, healed(catalog.View{}, nil),
	}
	for _, c := range []struct {
		name string
		bad  s
		says string
	}{
		{"an id given out twice", s{begin, begin}, "was given out before"},
		{"a group's id given out", s{begun(true)}, "was given out before"},
		{"a tombstone's id given out", s{begin, ended(false), begin}, "was given out before"},
		{"a group under an id that is given out", s{begin, created}, "was given out for an import"},
		{"members from elsewhere", s{begin, adopted(97, 98)}, "with members"},
		{"announced without a machine that has it", s{begin, made(11)}, "is announced before"},
		{"announced without a log", s{begin, whole, made(0)}, "is announced before"},
		{"announced with a log from the beginning", s{begin, whole, made(1)}, "is announced before"},
		{"announced when another node has it", s{begin, restored(3, 10), made(11)}, "is announced before"},
		{"made after it was taken back", s{begin, whole, ended(false), made(11)}, "not under way"},
		{"made after it was refused", s{begin, whole, refused, made(11)}, "reported as failed"},
		{"refused after it was made", s{begin, whole, made(11), refused}, "but the group exists"},
		{"taken back by who works on it", s{begin, whole, ended(true)}, "on which it works"},
		{"an empty machine is given a command", s{begin, whole, made(11), applies(3, 0)}, "begins with a state at 10"},
		{"acknowledged before it is there", s{begin, whole, acked}, "no group yet"},
		{"acknowledged after it was taken back", s{begin, whole, ended(false), acked}, "no group yet"},
		{"another state", s{begin, whole, made(11), holds(8)}, "has not got the state"},
		{"under way for ever", s{healed(catalog.View{Imports: []catalog.Import{{ID: 4}}}, nil)}, "under way still"},
		{"a snapshot of nobody's", s{healed(catalog.View{}, []wire.GroupID{4})}, "without a replica"},
		{"a file of nobody's", s{healed(catalog.View{}, nil, "/recv/1.import")}, "1.import"},
	} {
		expectViolation(t, c.name, good, c.bad, c.says)
	}
}

// A key that a group begins with has never been absent, and later revisions are counted from there.
func TestBegin(t *testing.T) {
	var r Registers
	k := []byte("k")
	r.Begin(k, []byte("a"), 3)
	if err := r.Found(k, r.MinIndex(k), 3, []byte("a")); err != nil || r.MinIndex(k) != 3 {
		t.Errorf("at %d: %v", r.MinIndex(k), err)
	}
	if r.NotFound(k, 0) == nil {
		t.Error("it was found absent")
	}
	var s Sessions
	s.Begin(3)
	put := kv.Command{Op: kv.OpPut, Session: 1, Sequence: 1}
	if effect, err := s.Applied(&put, kv.Result{Status: kv.StatusOK, Revision: 4}); !effect || err != nil {
		t.Errorf("revision 4 after 3: %t, %v", effect, err)
	}
}

// A read must not return an older revision than an earlier answer.
func TestMinIndex(t *testing.T) {
	var c Registers
	k := []byte("k")
	c.Put(k, []byte("a"), 1)
	c.Put(k, []byte("b"), 2)
	if got := c.MinIndex(k); got != 0 {
		t.Errorf("before any notification: %d", got)
	}
	if err := c.Found(k, 0, 2, []byte("b")); err != nil || c.MinIndex(k) != 2 {
		t.Errorf("after a read of revision 2: %d, %v", c.MinIndex(k), err)
	}
	c.Removed(k, 3)
	if err := c.NotFound(k, 2); err != nil || c.MinIndex(k) != 3 {
		t.Errorf("after it was found absent: %d, %v", c.MinIndex(k), err)
	}
}
