package hostsim

import (
	"fmt"
	"reflect"
	"strings"
	"time"

	"flotilla/integration/hostsim/replay"
	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

// trace hashes all events of a simulation and optionally prints them. A run is deterministic, so
// two runs with the same seed must end with the same hash. The embedded Hash takes numbers (Word)
// and strings (Text). Frequent events are hashed as numbers, so that no text is formatted unless it
// is printed.
type trace struct {
	replay.Hash
	lines func(at time.Duration, line string) // prints a line; nil if printing is off
}

func (t *trace) words(vs ...uint64) {
	for _, v := range vs {
		t.Word(v)
	}
}

// message adds the fields of a Raft message to the hash.
func (t *trace) message(m *wire.Message) {
	t.words(
		uint64(m.Type),
		uint64(m.Group),
		uint64(m.From)<<32|uint64(m.To),
		uint64(m.Term),
		uint64(m.LogTerm),
		uint64(m.Index),
		uint64(m.Commit),
		uint64(m.Hint),
		uint64(m.HintTerm),
		m.Context,
		uint64(len(m.Entries)),
	)
	if m.Reject {
		t.Word(1)
	}
	for i := range m.Entries {
		t.words(uint64(m.Entries[i].Index), uint64(m.Entries[i].Term), uint64(len(m.Entries[i].Data)))
	}
}

// tracef prints a line of the trace, without hashing it. It formats nothing if printing is off.
func (s *Sim) tracef(format string, args ...any) {
	if s.trace.lines != nil {
		s.trace.lines(s.now, fmt.Sprintf(format, args...))
	}
}

// traceAndHash is like tracef, but always formats and hashes the line. Use it for rare events.
func (s *Sim) traceAndHash(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	s.trace.Text(line)
	if s.trace.lines != nil {
		s.trace.lines(s.now, line)
	}
}

// String renders a frame, which is what one simulated node sends to another, for a line of the
// trace. The two epochs are the highest that the sender has observed and the one that it has
// applied.
func (f *frame) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v->%v epoch %d/%d", f.from.id, f.to.id, f.stamp.Observed, f.stamp.Applied)
	switch f.kind {
	case frameMessages:
		for i := range f.msgs {
			if beacon, ok := f.msgs[i].Beacon(); ok {
				fmt.Fprintf(&b, "; beacon %+v", beacon)
				continue
			}
			fmt.Fprintf(&b, "; g%d %s", f.msgs[i].Group, rafttest.FormatMessage(&f.msgs[i]))
		}
	case frameRefused:
		fmt.Fprintf(&b, "; refuses a frame of epoch %d", f.refused.stamp.Observed)
	case frameGoodbye:
		b.WriteString("; goodbye")
	case framePacket:
		fmt.Fprintf(&b, "; %v", f.packet)
	default:
		// The remaining kinds belong to a request that is forwarded to another node.
		fmt.Fprintf(&b, "; %s %d", frameNames[f.kind], f.forward.id)
		if f.err != nil {
			fmt.Fprintf(&b, ": %v", f.err)
		}
	}
	return b.String()
}

// Stats counts the events of a run. The counts show whether the run has exercised much, since a run
// in which little happens proves little.
//
// Stats.String has a phrase for most of the fields.
type Stats struct {
	Simulated time.Duration
	// Frames counts what the nodes have sent each other, Lost the frames that the network has
	// dropped, and Refused what was refused for a stale epoch.
	Events, Frames, Lost, Refused int
	// Turns counts the passes of the engines' workers, and Commits the writes to the disks.
	Turns, Commits, Elections int
	// These count the injected faults, and the starts of hosts.
	Crashes, Stops, Pauses, Cuts int
	DiskFaults, Restarts         int
	// Writes and Reads count the clients' tries, and the fields beside them their outcomes.
	Writes, Acknowledged, Unknown int
	Reads, ReadsOK, Stale         int
	// Transfers counts transfers of leadership, and Metadata the metadata commands.
	Forwards, Applied, Transfers    int
	Epochs, Connections, Metadata   int
	Conflicts, Repeated, Unanswered int
	// These count the proposals with a tagged request whose answer was lost. ResolvedByLog got the
	// result from their node's own log. ResolvedByTerm and ResolvedByWithdrawal were proposed
	// again, and applied in a later term or in the same. Unresolved ended with an error.
	ResolvedByLog, ResolvedByTerm, ResolvedByWithdrawal, Unresolved int
	// These count such proposals apart if their node has no replica. RemoteResolved got the result
	// from a member, and RemoteSentAgain the permission to propose again.
	RemoteResolved, RemoteSentAgain int
	// EarlyAnswers counts the proposals that a follower has answered from its own machine, before
	// the leader's reply. Chased counts the linearizable reads that followed a write at once, at
	// another node.
	EarlyAnswers, Chased int
	// LateRequests counts the requests that reached an engine after their connection had ended.
	LateRequests int
	// Followed counts reads of a client's own write at another node, and Changes the changes
	// of membership.
	Followed, Quarantined, Changes int
	// These count changes of the nodes and groups, as the stewards manage them. StaleDirs counts
	// lost data directories that came back, and WrongGeneration the frames that were refused
	// because their sender's directory was replaced or removed. Made and Ended count replicas.
	// Reports counts the reports of a group's members to the catalog. Created and Deleted
	// count groups.
	Joined, Left, Replaced, StaleDirs      int
	Made, Ended, Reports, WrongGeneration  int
	BulkPlaced, MovedForLoad, DeadReplaced int
	Created, Deleted                       int
	// These count imports. Damaged counts those that were refused because their file was damaged,
	// and Imported those that became a group. ImportsFailed counts those whose caller got an error,
	// and ImportsInterrupted those that a crash has cut off.
	Damaged, Begun, Imported, Cancelled, ImportsFailed, ImportsInterrupted int
	// These count snapshots. SnapshotsSent, Resumed and Received count the transfers that were
	// begun, resumed and completed. Restored counts the snapshots that a state machine has loaded,
	// and Installed those that have replaced a log. Finished counts the installs that a crash has
	// interrupted and the next start has completed. RecoveredAtStart counts the snapshots that the
	// store has recovered at a start.
	SnapshotsMade, SnapshotsSent, Resumed, Received                     int
	Restored, Installed, Finished, RecoveredAtStart, SnapshotsRequested int
	// These count faults of snapshots. CorruptOnDisk counts those that were damaged on a disk, and
	// Broken the replicas that have failed because of that. Flipped counts the chunks that were
	// damaged in transit, Corrupt how often that was detected, and CorruptTwice how often it was
	// detected twice. Superseded counts the transfers that a newer snapshot has replaced.
	CorruptOnDisk, Broken, Flipped, Corrupt, CorruptTwice, Superseded, DiskFull, PowerCuts int
	SnapshotBytes                                                                          int64
	// Reverted counts disks that went back in time, and were detected.
	Reverted int
	// Forked counts the nodes that were given up as lost in a disaster, but kept running and went
	// on to create a group.
	Forked int
	// Rescued counts the data groups that were recovered from their surviving replicas, and GivenUp
	// the committed commands that none of those had. A recovery raises (bumps) a keyspace's
	// revision. Rebumped counts how often it has done so again after an interruption.
	Rescued, GivenUp, Rebumped int
	// Sleeps counts how often a replica has fallen asleep. Sampled counts the looks at a replica of
	// a data group, and Asleep those at which it was sleeping.
	Sleeps, Sampled, Asleep int
	// These are about the keyspace. Unflushed counts the starts at which its file lacked the last
	// commands. Expired counts the leases that have expired, OutlivedExpiry those that were renewed
	// although their expiry was proposed, and Extended the renewals in memory. Delivered counts the
	// events that watches have received.
	Revisions, Unflushed, Expired, OutlivedExpiry, Extended int
	Delivered, WatchesResumed, WatchesCompacted             int
}

// Plus adds s and t field by field.
func (s Stats) Plus(t Stats) Stats {
	sum := reflect.ValueOf(&s).Elem()
	add := reflect.ValueOf(t)
	for i := range sum.NumField() {
		sum.Field(i).SetInt(sum.Field(i).Int() + add.Field(i).Int())
	}
	return s
}

// String formats the counts in a few lines.
func (s Stats) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v simulated; %d events, %d turns, %d commits; ",
		s.Simulated.Round(time.Second), s.Events, s.Turns, s.Commits)
	fmt.Fprintf(&b, "%d frames (%d lost, %d refused by the fence), %d connections, %d forwards\n",
		s.Frames, s.Lost, s.Refused, s.Connections, s.Forwards)

	fmt.Fprintf(&b, "%d elections, %d epochs, %d transfers, %d changes of membership; ",
		s.Elections, s.Epochs, s.Transfers, s.Changes)
	fmt.Fprintf(&b, "%d crashes, %d stops, %d pauses, %d cuts, %d disk faults, %d quarantined, %d starts\n",
		s.Crashes, s.Stops, s.Pauses, s.Cuts, s.DiskFaults, s.Quarantined, s.Restarts)

	fmt.Fprintf(&b, "%d writes tried (%d acknowledged, %d unknown, %d repeated, %d conflicts), ",
		s.Writes, s.Acknowledged, s.Unknown, s.Repeated, s.Conflicts)
	fmt.Fprintf(&b, "%d commands applied first; ", s.Applied)
	fmt.Fprintf(&b, "%d reads (%d answered, %d stale, %d of one's own write elsewhere); %d metadata commands\n",
		s.Reads, s.ReadsOK, s.Stale, s.Followed, s.Metadata)

	fmt.Fprintf(&b, "%d writes answered before the leader's reply, %d read at once at another node\n",
		s.EarlyAnswers, s.Chased)

	fmt.Fprintf(&b, "lost answers: %d read from the own log, %d proposed in a later term, %d after a withdrawal, ",
		s.ResolvedByLog, s.ResolvedByTerm, s.ResolvedByWithdrawal)
	fmt.Fprintf(&b, "without a replica %d answered and %d sent again, ", s.RemoteResolved, s.RemoteSentAgain)
	fmt.Fprintf(&b, "%d failed; %d late requests\n", s.Unresolved, s.LateRequests)

	fmt.Fprintf(&b, "%d joined, %d removed, %d disks replaced, %d went back in time, ",
		s.Joined, s.Left, s.Replaced, s.Reverted)
	fmt.Fprintf(&b, "%d lost ones came back (%d frames disowned); ", s.StaleDirs, s.WrongGeneration)
	fmt.Fprintf(&b, "%d replicas made, %d ended, %d reports, %d placed in bulk; %d groups created, %d deleted\n",
		s.Made, s.Ended, s.Reports, s.BulkPlaced, s.Created, s.Deleted)

	fmt.Fprintf(&b, "%d moves for load, %d nodes down until they were replaced\n", s.MovedForLoad, s.DeadReplaced)

	fmt.Fprintf(&b, "%d exports damaged, %d imports begun, %d made, %d cancelled, %d given up, %d cut off\n",
		s.Damaged, s.Begun, s.Imported, s.Cancelled, s.ImportsFailed, s.ImportsInterrupted)

	fmt.Fprintf(&b, "%d snapshots made (%d asked for), %d sent (%d bytes; %d resumed, %d complete, %d superseded), ",
		s.SnapshotsMade, s.SnapshotsRequested, s.SnapshotsSent, s.SnapshotBytes, s.Resumed, s.Received, s.Superseded)
	fmt.Fprintf(&b, "%d restored by machines, %d by logs (%d at a start, %d named there)\n",
		s.Restored, s.Installed, s.Finished, s.RecoveredAtStart)

	fmt.Fprintf(&b, "%d corrupt on disk, %d replicas broken by it, %d damaged on the way (%d found, %d twice), ",
		s.CorruptOnDisk, s.Broken, s.Flipped, s.Corrupt, s.CorruptTwice)
	fmt.Fprintf(&b, "%d without space, %d power cuts\n", s.DiskFull, s.PowerCuts)

	fmt.Fprintf(&b, "%d replicas fell asleep, and slept %d%% of the time\n", s.Sleeps, 100*s.Asleep/max(s.Sampled, 1))

	fmt.Fprintf(&b, "keyspace: %d revisions, %d starts without the last commands, ", s.Revisions, s.Unflushed)
	fmt.Fprintf(&b, "%d leases expired (%d renewed in time), %d renewed in memory; ",
		s.Expired, s.OutlivedExpiry, s.Extended)
	fmt.Fprintf(&b, "%d events, %d watches resumed, %d compacted", s.Delivered, s.WatchesResumed, s.WatchesCompacted)
	return b.String()
}
