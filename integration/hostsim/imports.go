package hostsim

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/integration/hostsim/check"
	"flotilla/kv"
	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Imports is the part of a simulation's plan about Admin.ImportGroup
// (internal/host/steward/DESIGN.md#importing-a-group).
//
// An import makes a new group from the export of another cluster's group. Group 0 first reserves an
// id (BeginImport), and the simulation records the group's state as groupImporting. The importing
// node makes the group's only replica, and announces that to group 0 (EndImport). The group is then
// live. An import that fails or is interrupted is cancelled, and its id counts as deleted.
//
// An importCall (importing.go) performs these steps.
//
// This file makes the exports, and reports each stage to the checkers (s.checks), which verify the
// run. s.failIf fails the run if its error is not nil.
type Imports struct {
	// Imported is the maximum number of imports in a run. Each takes a group id.
	Imported int
	// ImportInterval is the mean time between two imports.
	ImportInterval time.Duration
	// StepMax is the longest delay between two steps of an import. TimeoutMax is the longest
	// timeout that a caller sets.
	StepMax, TimeoutMax time.Duration
	// Damaged is the chance that an export is damaged. Leave is the chance that the caller gives up
	// at a step. Both are in thousandths.
	Damaged, Leave int
}

// drawImports draws the plan's imports. It has its own random source, so that changing it does not
// change the rest of a seed's plan.
func (p *Plan) drawImports() {
	r := rand.New(rand.NewPCG(p.Seed, 0x589965cc75374cc3))
	// Imports need a cluster in which stewards place the groups (p.Managed) and snapshots are
	// taken. Even then, three runs in ten have no imports: chance takes a probability in
	// thousandths.
	if !p.Managed || p.SnapshotBytes == 0 || chance(r, 300) {
		return
	}
	p.Imported = 4 + r.IntN(8)
	p.ImportInterval = between(r, 2*time.Second, 40*time.Second)
	p.StepMax = span(r, time.Millisecond, 5*time.Second)
	p.TimeoutMax = span(r, 200*time.Millisecond, 30*time.Second)
	p.Damaged, p.Leave = pick(r, 0, 200), pick(r, 0, 50)
}

// constantKey is a key that no client writes, so its imported value must stay.
var constantKey = []byte("lasting")

// export is an exported group of another cluster.
type export struct {
	bytes   []byte // as Group.Export writes it
	damaged bool
	// at is where the exported group's log ends. state is the encoded state that bytes contains.
	// items are the keys and values of that state, and last is its latest revision.
	at    wire.Snapshot
	state []byte
	items []kv.Item
	last  kv.Revision
}

// newExport makes a random export. Its members are nodes that this cluster does not have. Its keys
// are constantKey and up to three of the keys that clients use.
func (s *Sim) newExport() *export {
	exported := &export{
		at: wire.Snapshot{
			Index:      wire.Index(10 + s.rng.IntN(200)),
			Term:       wire.Term(1 + s.rng.IntN(9)),
			Membership: wire.Membership{Voters: []wire.NodeID{97, 98, 99}},
		},
	}
	m := s.fillExport(exported)
	s.encodeExport(exported, m)
	exported.damaged = chance(s.rng, s.plan.Damaged)
	if exported.damaged {
		s.damageExport(exported)
	}
	return exported
}

// fillExport returns a machine with a few keys, and records them in exported.
func (s *Sim) fillExport(exported *export) *kv.Machine {
	m := kv.New()
	for i, key := range slices.Concat([][]byte{constantKey}, [][]byte{s.randomKey(), s.randomKey(), s.randomKey()}) {
		put := kv.Command{
			Op:    kv.OpPut,
			Key:   key,
			Value: fmt.Appendf(nil, "import %d item %d", len(s.imports), i),
		}
		results, err := m.Apply([]multiraft.Command{{
			Index: wire.Index(i + 1),
			Term:  1,
			Data:  kv.AppendCommand(nil, &put),
		}})
		s.failIf("imports", err)
		r, err := kv.DecodeResult(results[0])
		s.failIf("imports", err)
		exported.items = slices.DeleteFunc(exported.items, func(item kv.Item) bool {
			return bytes.Equal(item.Key, key)
		})
		exported.items = append(exported.items, kv.Item{Key: key, Value: put.Value, Revision: r.Revision})
		exported.last = r.Revision
	}
	return m
}

// encodeExport sets the state and the bytes of exported from the machine m.
func (s *Sim) encodeExport(exported *export, m *kv.Machine) {
	f, err := m.Freeze()
	s.failIf("imports", err)
	var state, out bytes.Buffer
	// s.freeze adds the simulation's header, which has the number of commands that were applied to
	// the state. That number is 0, because no command of this cluster has led to the state.
	_, err = s.freeze(0, f.WriteTo, f.Close).WriteTo(&state)
	s.failIf("imports", errors.Join(err, f.Close()))
	exported.state = state.Bytes()
	from := snapshotstream.State{
		Group:      7,
		Index:      exported.at.Index,
		Term:       exported.at.Term,
		Membership: exported.at.Membership,
	}
	header, err := snapshotstream.HeaderOf(from, bytes.NewReader(exported.state), snapshotstream.MinChunk)
	s.failIf("imports", err)
	enc, err := snapshotstream.NewEncoder(&out, header)
	s.failIf("imports", err)
	_, err = enc.Write(exported.state)
	s.failIf("imports", errors.Join(err, enc.Close()))
	exported.bytes = out.Bytes()
}

// damageExport truncates the export, or flips one of its bits.
func (s *Sim) damageExport(exported *export) {
	at := s.rng.IntN(len(exported.bytes))
	if chance(s.rng, 500) {
		exported.bytes = exported.bytes[:at]
	} else {
		exported.bytes[at] ^= 1 << s.rng.IntN(8)
	}
}

// importBegun gives the checkers the initial state of an import whose id was just reserved.
func (s *Sim) importBegun(im *importCall, g wire.GroupID) {
	s.stats.Begun++
	s.traceAndHash("group %d is being imported by node %d, from a state at %d of term %d",
		g, im.h.id, im.export.at.Index, im.export.at.Term)
	exported := im.export
	constant := slices.IndexFunc(exported.items, func(item kv.Item) bool {
		return bytes.Equal(item.Key, constantKey)
	})
	sum := check.Sum(exported.items[constant].Value)
	// The checker remembers the checksum of constantKey's value for checkImportedValue. The last
	// argument tells it whether the id was in use already, which is a fault.
	s.failIf("imports", s.checks.imports.Begun(g, im.h.id, exported.at.Index, sum, s.groupStates[g] != groupNotCreated))
	im.reservedID = g
	s.groupStates[g] = groupImporting
	// The new group begins where the export ends, with the importing node as its only voter.
	at := exported.at
	at.Membership = wire.Membership{Voters: []wire.NodeID{im.h.id}}
	s.memberships[g] = at.Membership
	s.membershipApplied(g, &at.Membership)
	// Register the export as a snapshot. The two zeros are the numbers of commands in the state and
	// in the log before it. Then give the checkers of the clients' operations the initial revision
	// and values.
	s.failIf("snapshots", s.checks.snapshots.Made(im.h.id, g, &at, check.Sum(exported.state), 0, 0))
	s.checks.sessions[g].Begin(exported.last)
	for _, item := range exported.items {
		s.checks.registers[g].Begin(item.Key, item.Value, item.Revision)
	}
}

// importEnded records that group 0 has applied an EndImport. made is true if the group now exists,
// and false if the import was cancelled.
func (s *Sim) importEnded(im *importCall, made bool) {
	g := im.reservedID
	if !made {
		stillRunning := im.h.up && im.h.incarnation == im.incarnation && !im.returned
		s.importCancelled(im, stillRunning)
		return
	}
	s.stats.Imported++
	s.traceAndHash("group %d is there, imported by node %d", g, im.h.id)
	s.groupStates[g] = groupLive
	s.startClients(g)
	// im.firstLogIndex is the first index of the new replica's log, which must lie after the
	// imported state.
	s.failIf("imports", s.checks.imports.Made(g, im.firstLogIndex))
}

// importCancelled records a cancelled import. stillRunning is true if the import's node was still
// running it. The checker reports that as a fault, because only an abandoned import may be
// cancelled.
func (s *Sim) importCancelled(im *importCall, stillRunning bool) {
	s.stats.Cancelled++
	s.traceAndHash("the import of group %d by node %d is cancelled", im.reservedID, im.h.id)
	s.groupStates[im.reservedID] = groupDeleted
	s.failIf("imports", s.checks.imports.Ended(im.reservedID, stillRunning))
}

// endImports records that the imports of node n were cancelled, because it was removed or lost
// its disk.
func (s *Sim) endImports(n wire.NodeID) {
	for _, im := range s.imports {
		if im.h.id == n && im.reservedID != 0 && s.groupStates[im.reservedID] == groupImporting {
			s.importCancelled(im, false)
		}
	}
}

// countInterruptedImports counts the imports that are running in the current process of h, which is
// about to end.
func (s *Sim) countInterruptedImports(h *host) {
	for _, im := range s.imports {
		if im.h == h && im.incarnation == h.incarnation && !im.returned {
			s.stats.ImportsInterrupted++
		}
	}
}

// announcing reports whether h has proposed an EndImport that is not applied yet. That import may
// become a group at any moment, with its only replica on h.
func (s *Sim) announcing(h *host) bool {
	return slices.ContainsFunc(s.imports, func(im *importCall) bool {
		return im.h == h && im.announced && s.groupStates[im.reservedID] == groupImporting
	})
}

// quarantineExpected reports whether err is a legitimate reason to take the replica of g on h out
// of service. There are two such reasons:
//   - The disk was full, and the group is not live, for example because it is being imported.
//   - The group is deleted, and its snapshot is already gone, so that the replica's log and
//     snapshot no longer fit together (ErrInconsistent).
func (s *Sim) quarantineExpected(h *host, g wire.GroupID, err error) bool {
	known, _ := h.catalog.FindGroup(g)
	return (s.groupStates[g] != groupLive && errors.Is(err, wire.ErrNoSpace)) ||
		(known.Deleted && errors.Is(err, raft.ErrInconsistent))
}

// orphanedSnapshots returns the groups that have snapshots on h but no replica.
func (h *host) orphanedSnapshots() []wire.GroupID {
	return slices.DeleteFunc(h.snapDisk.Groups(), func(g wire.GroupID) bool {
		_, here := h.engine().GroupStatus(g)
		return here
	})
}

// checkImportedValue checks that a machine still has the imported value of constantKey.
func (s *Sim) checkImportedValue(m *machine) {
	if s.plan.Imported == 0 || s.isKeyspace(m.group) {
		return
	}
	value, err := m.state.Query(kv.AppendGet(nil, constantKey))
	s.failIf("imports", err)
	item, _, err := kv.DecodeValue(value)
	s.failIf("imports", err)
	s.failIf("imports", s.checks.imports.CheckValue(m.h.id, m.group, check.Sum(item.Value)))
}
