package logstoretest

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"flotilla/raft/wire"
)

// Model is a naive implementation of the log store, with which tests compare the real one. Each
// group's log is a map from index to entry. A test calls Batch for a random batch of updates,
// commits that batch to the real store, and then calls Diff. The batches depend only on the seed.
//
// An update (wire.LogUpdate) concerns one group. It drops the group, or does any of the following,
// in this order:
//
//  1. Create makes an empty log.
//  2. SetHardState stores the term, the vote and the commit index, which never falls.
//  3. ResetTo discards the log, which then begins after that index, as after a snapshot.
//  4. Entries are appended. They replace all entries from their first index on.
//  5. SetMembership stores the membership.
//  6. CompactTo discards the entries up to that index.
type Model struct {
	rng    *rand.Rand
	groups map[wire.GroupID]*modelGroup
	// term is the latest term, which all groups share. It only rises, and it rises whenever entries
	// are replaced. So an index and a term identify one entry, as Raft guarantees.
	term wire.Term
}

// modelGroup is one group's log. It has the entries from first to last, and is empty if last is
// below first. prevTerm is the term of the entry before first.
type modelGroup struct {
	hard        wire.HardState
	membership  wire.Membership
	first, last wire.Index
	prevTerm    wire.Term
	entries     map[wire.Index]wire.Entry
}

// NewModel returns the model of an empty store.
func NewModel(seed uint64) *Model {
	return &Model{
		rng:    rand.New(rand.NewPCG(seed, 1)),
		groups: map[wire.GroupID]*modelGroup{},
		term:   1,
	}
}

// Apply makes u part of the model.
func (m *Model) Apply(u wire.LogUpdate) {
	if u.Drop {
		delete(m.groups, u.Group)
		return
	}
	if u.Create {
		m.groups[u.Group] = &modelGroup{
			membership: u.Membership,
			first:      1,
			entries:    map[wire.Index]wire.Entry{},
		}
	}

	g := m.groups[u.Group]
	if u.SetHardState {
		commit := g.hard.Commit
		g.hard = u.HardState
		g.hard.Commit = max(g.hard.Commit, commit)
	}
	if u.ResetTo != 0 {
		g.entries = map[wire.Index]wire.Entry{}
		g.first = u.ResetTo + 1
		g.last = u.ResetTo
		g.prevTerm = u.ResetTerm
	}

	for n, e := range u.Entries {
		if n == 0 {
			for i := e.Index; i <= g.last; i++ {
				delete(g.entries, i)
			}
		}
		g.entries[e.Index] = e
		g.last = e.Index
	}
	if u.SetMembership {
		g.membership = u.Membership
	}

	for g.first <= u.CompactTo {
		g.prevTerm = g.entries[g.first].Term
		delete(g.entries, g.first)
		g.first++
	}
}

// Batch returns a random, legal batch of updates, and applies it to the model. The ids of its
// groups are below groups.
func (m *Model) Batch(groups int) []wire.LogUpdate {
	var batch []wire.LogUpdate
	for range 1 + m.rng.IntN(groups) {
		u := m.update(wire.GroupID(m.rng.IntN(groups)))
		m.Apply(u)
		batch = append(batch, u)
	}
	return batch
}

// update returns a random, legal update of group id, without applying it. Each part of an update
// has a probability of its own; IntN(n) == 0 stands for one time in n.
func (m *Model) update(id wire.GroupID) wire.LogUpdate {
	u := wire.LogUpdate{Group: id}
	g := m.groups[id]
	switch {
	case g == nil:
		u.Create, u.Membership = true, m.membership(0)
		return u
	case m.rng.IntN(60) == 0:
		u.Drop = true
		return u
	}

	// Work on a copy of the group, because the model must not change yet. m.reset and m.entries
	// update the copy's first and last index, so that the later parts of the update fit the
	// earlier ones.
	g = &modelGroup{hard: g.hard, first: g.first, last: g.last}
	if m.rng.IntN(60) == 0 {
		m.reset(&u, g)
	}
	if m.rng.IntN(2) == 0 || m.rng.IntN(20) == 0 {
		m.entries(&u, g)
	}
	if !u.SetHardState && m.rng.IntN(3) == 0 {
		u.SetHardState, u.HardState = true, g.hard
		u.HardState.Commit = min(g.last, g.hard.Commit+1)
	}
	if u.SetHardState && u.HardState.Vote == 0 && u.HardState.Term > 0 && m.rng.IntN(3) == 0 {
		u.HardState.Vote = wire.NodeID(1 + m.rng.IntN(5))
	}

	if !u.SetMembership && m.rng.IntN(10) == 0 {
		u.SetMembership, u.Membership = true, m.membership(wire.Index(m.rng.IntN(1000)))
	}
	if g.last >= g.first && m.rng.IntN(8) == 0 {
		u.CompactTo = g.first + wire.Index(m.rng.IntN(int(g.last-g.first)+1))
	}
	return u
}

// reset makes u reset the log to a snapshot, which lies beyond the log's end or replaces some of
// its uncommitted entries.
func (m *Model) reset(u *wire.LogUpdate, g *modelGroup) {
	m.term++
	u.ResetTo = max(g.first, g.hard.Commit+1) + wire.Index(m.rng.IntN(20))
	u.ResetTerm = m.term
	u.SetHardState = true
	u.HardState = wire.HardState{Term: m.term, Commit: u.ResetTo}
	u.SetMembership = true
	u.Membership = m.membership(wire.Index(m.rng.IntN(int(u.ResetTo))))
	g.hard = u.HardState
	g.first = u.ResetTo + 1
	g.last = u.ResetTo
}

// entries adds random entries to u. They mostly follow the last entry, but sometimes replace
// entries that are not committed.
func (m *Model) entries(u *wire.LogUpdate, g *modelGroup) {
	from := g.last + 1
	// lo is the first entry that is not committed. Replacing entries takes a new term.
	if lo := max(g.first, g.hard.Commit+1); lo <= g.last && m.rng.IntN(4) == 0 {
		from = lo + wire.Index(m.rng.IntN(int(g.last-lo)+1))
		m.term++
	}
	if m.rng.IntN(10) == 0 {
		m.term++
	}

	u.SetHardState = true
	u.HardState = wire.HardState{Term: m.term, Commit: min(g.hard.Commit, from-1)}
	if g.hard.Term == m.term {
		u.HardState.Vote = g.hard.Vote
	}

	for i := range 1 + m.rng.IntN(6) {
		e := wire.Entry{Term: m.term, Index: from + wire.Index(i), Kind: wire.EntryData}
		switch m.rng.IntN(10) {
		case 0:
			e.Kind = wire.EntryEmpty
		case 1:
			e.Data = make([]byte, m.rng.IntN(20_000))
		default:
			e.Data = make([]byte, m.rng.IntN(200))
		}
		for k := range e.Data {
			e.Data[k] = byte(m.rng.Uint32())
		}
		u.Entries = append(u.Entries, e)
	}
	g.last = u.Entries[len(u.Entries)-1].Index
}

// These are the roles that Model.membership draws for a node. The last three are those of an old
// (Outgoing) voter, and occur only in a joint configuration.
const (
	roleVoter = iota
	roleLearner
	roleNoMember
	roleStaysVoter
	roleLeaves
	roleDemoted

	plainRoles = roleNoMember + 1
	jointRoles = roleDemoted + 1
)

// membership returns a random, well-formed membership of the nodes 1 to 8.
func (m *Model) membership(index wire.Index) wire.Membership {
	var ms wire.Membership
	ms.Index = index
	// Node 1 always votes. Each other node gets a random role, a number below kinds.
	kinds := plainRoles
	ms.Voters = []wire.NodeID{1}
	if m.rng.IntN(2) == 0 {
		kinds = jointRoles
	}

	for id := wire.NodeID(2); id < 9; id++ {
		switch m.rng.IntN(kinds) {
		case roleVoter:
			ms.Voters = append(ms.Voters, id)
		case roleLearner:
			ms.Learners = append(ms.Learners, id)
		case roleStaysVoter:
			ms.Voters = append(ms.Voters, id)
			ms.Outgoing = append(ms.Outgoing, id)
		case roleLeaves:
			ms.Outgoing = append(ms.Outgoing, id)
		case roleDemoted:
			ms.Outgoing = append(ms.Outgoing, id)
			ms.Demoted = append(ms.Demoted, id)
		}
	}
	return ms
}

func (g *modelGroup) state(id wire.GroupID) wire.GroupState {
	return wire.GroupState{
		Group:      id,
		HardState:  g.hard,
		Membership: g.membership,
		First:      g.first,
		Last:       g.last,
		PrevTerm:   g.prevTerm,
	}
}

// read returns what Store.Entries should return: the entries in [lo, hi) that fit into maxBytes,
// but always the first.
func (g *modelGroup) read(lo, hi wire.Index, maxBytes int) []wire.Entry {
	var es []wire.Entry
	sum := 0
	for i := lo; i < hi; i++ {
		e := g.entries[i]
		sum += e.Size()
		if len(es) > 0 && sum > maxBytes {
			break
		}
		es = append(es, e)
	}
	return es
}

var equateEmpty = cmpopts.EquateEmpty()

// Diff compares the whole store with the model. It skips the groups for which skip returns true.
func (m *Model) Diff(s Store, skip func(wire.GroupState) bool) error {
	got := map[wire.GroupID]wire.GroupState{}
	for _, st := range s.Groups() {
		got[st.Group] = st
		if m.groups[st.Group] == nil && !skip(st) {
			return fmt.Errorf("group %d should not be there", st.Group)
		}
	}

	for _, id := range slices.Sorted(maps.Keys(m.groups)) {
		g := m.groups[id]
		st, ok := got[id]
		if !ok {
			return fmt.Errorf("group %d is missing", id)
		}
		if skip(st) {
			continue
		}
		if diff := cmp.Diff(g.state(id), st, equateEmpty, cmpopts.EquateErrors()); diff != "" {
			return fmt.Errorf("group %d differs (-model +store):\n%s", id, diff)
		}
		if err := m.compareLog(s, id, g); err != nil {
			return fmt.Errorf("group %d: %w", id, err)
		}
	}
	return nil
}

// Strict is the argument for Diff that skips no group.
func Strict(wire.GroupState) bool { return false }

// compare is like Diff, but fails the test on a difference.
func (m *Model) compare(t testing.TB, s Store) {
	t.Helper()
	must(t, m.Diff(s, Strict))
}

func (m *Model) compareLog(s Store, id wire.GroupID, g *modelGroup) error {
	got, err := s.Entries(id, nil, g.first, g.last+1, 1<<30)
	if err != nil {
		return err
	}
	if err := sameEntries(g.read(g.first, g.last+1, 1<<30), got); err != nil {
		return err
	}
	for i := g.first; i <= g.last; i++ {
		if term, err := s.Term(id, i); err != nil || term != g.entries[i].Term {
			return fmt.Errorf("term of %d is %d (%v), want %d", i, term, err, g.entries[i].Term)
		}
	}
	return nil
}

// compareSome compares a random range of a random group's log with the model.
func (m *Model) compareSome(t testing.TB, s Store) {
	t.Helper()
	ids := slices.Sorted(maps.Keys(m.groups))
	if len(ids) == 0 {
		return
	}

	id := ids[m.rng.IntN(len(ids))]
	g := m.groups[id]
	if g.last < g.first {
		return
	}

	lo := g.first + wire.Index(m.rng.IntN(int(g.last-g.first)+1))
	hi := lo + wire.Index(m.rng.IntN(int(g.last+1-lo)+1))
	maxBytes := m.rng.IntN(30_000)
	got, err := s.Entries(id, nil, lo, hi, maxBytes)
	must(t, err)
	if err := sameEntries(g.read(lo, hi, maxBytes), got); err != nil {
		t.Fatalf("group %d [%d,%d) within %d bytes: %v", id, lo, hi, maxBytes, err)
	}
}

// sameEntries returns an error for the first difference. It does not use go-cmp, which takes
// minutes for two long slices of large entries.
func sameEntries(want, got []wire.Entry) error {
	if len(got) != len(want) {
		return fmt.Errorf("%d entries, want %d", len(got), len(want))
	}
	for i := range want {
		w, g := &want[i], &got[i]
		if g.Index != w.Index || g.Term != w.Term || g.Kind != w.Kind || !bytes.Equal(g.Data, w.Data) {
			return fmt.Errorf("entry %d@%d of kind %d with %d bytes where %d@%d of kind %d with %d bytes should be (or other bytes)",
				g.Index, g.Term, g.Kind, len(g.Data), w.Index, w.Term, w.Kind, len(w.Data))
		}
	}
	return nil
}
