package script

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"flotilla/raft"
	"flotilla/raft/rafttest"
	"flotilla/raft/wire"
)

// usualSchedules take about a second.
const usualSchedules = 100

var (
	firstSeed = flag.Uint64("seed", 1, "the first seed of TestRandomSchedules")
	schedules = flag.Uint64("schedules", usualSchedules, "how many schedules TestRandomSchedules plays")
	shrinks   = flag.Bool("shrink", true, "shorten a failing schedule, and print it as a transcript")
)

// TestRandomSchedules lets the checkers judge transcripts that nobody has written. A failing one is
// printed in the form of raft/testdata, without the commands that the failure does not need.
//
//	go test ./raft/rafttest/script -run RandomSchedules -v -seed 1 -schedules 100000
func TestRandomSchedules(t *testing.T) {
	seen := tally{}
	for seed := *firstSeed; seed < *firstSeed+*schedules; seed++ {
		lines, failure := playSchedule(seed, seen)
		if failure == "" {
			continue
		}
		t.Errorf("seed %d: %s", seed, failure)
		t.Logf("repeat it: go test ./raft/rafttest/script -run RandomSchedules -seed %d -schedules 1", seed)
		if *shrinks {
			t.Logf("as a transcript:\n%s", transcript(shrink(lines)))
		}
		return
	}

	// A short run from other seeds may miss a rare situation by chance. The rarest happen in about
	// one of 20 schedules.
	mustSeeAll := *schedules >= 1000 || *firstSeed == 1 && *schedules >= usualSchedules
	for _, name := range slices.Sorted(maps.Keys(situations)) {
		t.Logf("%8d times: %s", seen[name], name)
		if seen[name] == 0 && mustSeeAll {
			t.Errorf("in %d schedules this has never happened: %s", *schedules, name)
		}
	}
}

// A transcript that the search prints must show the same failure, also after shrinking.
func TestFailingScheduleIsShrunk(t *testing.T) {
	forged := []string{
		"nodes 3 disk=auto",
		"tick 2",
		"elect 1 by=()",
		"crash 3",
		"step type=pre-vote-reply from=2 to=1 term=1",
		"restart 3",
		"step type=vote-reply from=2 to=1 term=1",
	}
	got := shrink(forged)
	if want := []string{forged[0], forged[2], forged[4], forged[6]}; !slices.Equal(got, want) {
		t.Errorf("shrunk to %q, want %q", got, want)
	}
	if text := transcript(got); !strings.Contains(text, "VIOLATION I1 election quorum broken") {
		t.Errorf("the transcript shows no violation:\n%s", text)
	}
}

// tally counts how often each of the situations has happened.
type tally map[string]int

// situation reports whether the event e, which has happened at the replica r, is of a kind that the
// search must reach.
type situation func(e *rafttest.Event, r scene) bool

// scene is the replica at which an event has happened, and the schedule around it.
type scene struct {
	*rafttest.Replica
	s *schedule
}

// situations are what the search must reach. It would otherwise pass without having looked.
var situations = map[string]situation{
	"a crash loses a write": func(e *rafttest.Event, _ scene) bool {
		return e.Kind == rafttest.EventCrash && e.Count > 0
	},
	"a node starts from a snapshot": func(e *rafttest.Event, _ scene) bool {
		return e.Kind == rafttest.EventStart && e.Index > 0
	},
	"an election is won": wins,
	"an election is won in a joint configuration": func(e *rafttest.Event, r scene) bool {
		return wins(e, r) && e.Membership.Joint()
	},
	"a rescue begins": says("begins a rescue"),
	"a rescue changes the membership": func(e *rafttest.Event, _ scene) bool {
		return e.Kind == rafttest.EventApply && e.Entry.Kind == wire.EntryChange && e.Entry.Term >= firstRescueTerm
	},
	"a rescue loses committed entries": says("has won without"),
	"a replica is rebuilt":             says("is rebuilt"),
	"a pre-candidate gives way by rank": func(e *rafttest.Event, r scene) bool {
		givesWay := r.Was.Role == raft.PreCandidate && e.Role == raft.Follower
		return e.Kind == rafttest.EventState && givesWay && e.Term == r.Was.Term && e.Leader == wire.NoNode
	},
	"a follower is ordered to campaign":  delivers(wire.MsgTimeoutNow, nil),
	"an append is refused":               delivers(wire.MsgAppendReply, (*wire.Message).Refused),
	"a follower counts towards its read": delivers(wire.MsgReadIndex, (*wire.Message).SenderCounts),
	"a snapshot is relayed":              delivers(wire.MsgSnapshot, (*wire.Message).Relayed),
	"a read is answered": func(e *rafttest.Event, _ scene) bool {
		return e.Kind == rafttest.EventReadDone && e.Err == nil
	},
	"entries on a disk are overwritten": func(e *rafttest.Event, r scene) bool {
		written := e.Update.Entries
		return e.Kind == rafttest.EventWrite && len(written) > 0 && written[0].Index <= r.Durable.Last()
	},
	"an install is finished at a start": func(e *rafttest.Event, r scene) bool {
		return e.Kind == rafttest.EventDurable && !r.Alive
	},
	"a rescue asks for a vote during an install": func(e *rafttest.Event, r scene) bool {
		return arrives(e, wire.MsgVote) && e.Message.Term >= firstRescueTerm && r.s.installing[e.Node]
	},
	"a follower's read meets earlier ones at a deposed leader": func(e *rafttest.Event, r scene) bool {
		return arrives(e, wire.MsgReadIndex) && r.isDeposed() && r.s.script.cluster.Status(e.Node).WaitingReads > 0
	},
	"a follower is the first to commit": commitsFirst,
	"a follower is the first to commit, behind a change that it has not applied": func(e *rafttest.Event, r scene) bool {
		return commitsFirst(e, r) && r.Membership.Index < r.s.replica(e.Leader).Membership.Index
	},
	"a follower is the first to commit, after its leader has ceased to lead": func(e *rafttest.Event, r scene) bool {
		return commitsFirst(e, r) && r.s.ledTerm(e.Leader) != e.Term
	},
	"a read index is only offered": delivers(wire.MsgReadIndexReply, func(m *wire.Message) bool {
		return m.Offer() != 0
	}),
	"a message is lost":       is(rafttest.EventDrop),
	"a message is repeated":   is(rafttest.EventDuplicate),
	"a snapshot is installed": is(rafttest.EventInstalled),
	"an install is abandoned": is(rafttest.EventAbandoned),
	"a replica falls asleep":  is(rafttest.EventAsleep),
	"a replica wakes up":      is(rafttest.EventAwake),
}

// firstRescueTerm is the least term of a rescue. No schedule gets that far by ordinary elections.
const firstRescueTerm = 1 << 20

func wins(e *rafttest.Event, r scene) bool {
	return e.Kind == rafttest.EventState && e.Role == raft.Leader && r.Was.Role != raft.Leader
}

func commitsFirst(e *rafttest.Event, r scene) bool {
	return e.Kind == rafttest.EventState && e.Role == raft.Follower && r.s.script.cluster.Model().NewlyCommitted > 0
}

// isDeposed reports whether r believes that it leads, while another node leads a later term.
func (r scene) isDeposed() bool {
	leadsLater := func(n wire.NodeID) bool { return r.s.ledTerm(n) > r.Now.Term }
	return r.Now.Role == raft.Leader && slices.ContainsFunc(r.s.nodes, leadsLater)
}

func arrives(e *rafttest.Event, kind wire.MessageType) bool {
	return e.Kind == rafttest.EventDeliver && e.Message.Type == kind
}

func is(kind rafttest.EventKind) situation {
	return func(e *rafttest.Event, _ scene) bool { return e.Kind == kind }
}

// says matches the events about losses, whose kinds rafttest does not export, by their text.
func says(text string) situation {
	return func(e *rafttest.Event, _ scene) bool {
		return e.Kind > rafttest.EventAwake && strings.Contains(e.String(), text)
	}
}

// delivers matches the arrival of a message of that type. If flag is not nil, it must hold too.
func delivers(kind wire.MessageType, flag func(*wire.Message) bool) situation {
	return func(e *rafttest.Event, _ scene) bool {
		return arrives(e, kind) && (flag == nil || flag(&e.Message))
	}
}

// watchFor returns a Script.watch that counts the situations of s.
func (seen tally) watchFor(s *schedule) func(*rafttest.Event) {
	names := slices.Collect(maps.Keys(situations))
	var matchers []situation
	for _, name := range names {
		matchers = append(matchers, situations[name])
	}
	return func(e *rafttest.Event) {
		r := scene{s.replica(e.Node), s}
		for i, matches := range matchers {
			if matches(e, r) {
				seen[names[i]]++
			}
		}
	}
}

// runLine runs one line of a transcript, and returns its output.
func runLine(s *Script, line string, more ...Arg) string {
	name, rest, _ := strings.Cut(line, " ")
	return s.Run(name, append(words(rest), more...))
}

// runQuietly runs one line, and returns what has failed, or "". A command that does not apply is no
// failure, because shrinking makes many of those. A message that a core refuses is one, since no
// node lies here. So is a group that never comes to rest.
func runQuietly(s *Script, line string) (failure string) {
	defer func() {
		if p := recover(); p != nil {
			failure = fmt.Sprint("panic: ", p)
		}
	}()
	out := runLine(s, line, Arg{Key: "quiet"})
	if err := s.Violation(); err != nil {
		return err.Error()
	}
	for _, sign := range []string{"answers: message of type", "no rest after", "unknown "} {
		if strings.Contains(out, sign) {
			return sign + ": " + out
		}
	}
	return ""
}

// replay runs lines until one fails. It returns the lines up to that one, and the kind of the
// failure, which is "" if none fails.
func replay(lines []string) (played []string, kind string) {
	s := New()
	for i, line := range lines {
		if failure := runQuietly(s, line); failure != "" {
			kind, _, _ = strings.Cut(failure, ":")
			return lines[:i+1], kind
		}
	}
	return lines, ""
}

// shrink leaves out as many lines of a failing schedule as it can, while the same kind of failure
// remains. It tries long runs of lines first. The first line makes the cluster, and so stays.
func shrink(lines []string) []string {
	lines, kind := replay(lines)
	for before := 0; len(lines) != before; {
		before = len(lines)
		for size := len(lines) / 2; size > 0; size /= 2 {
			for at := len(lines) - size; at > 0; at = min(at, len(lines)) - size {
				if shorter, got := replay(slices.Concat(lines[:at], lines[at+size:])); got == kind {
					lines = shorter
				}
			}
		}
	}
	return lines
}

// transcript returns the lines with their output, in the form of the files in raft/testdata.
func transcript(lines []string) string {
	var text strings.Builder
	s := New()
	for _, line := range lines {
		fmt.Fprintf(&text, "%s\n----\n%s\n", line, runLine(s, line))
	}
	return text.String()
}
