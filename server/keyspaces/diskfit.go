package keyspaces

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/mvcc"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/voters"
)

// This file checks that commands which do not grow a keyspace fit on the disks. Such a command
// still takes disk space, and does harm if it does not fit:
//
//   - A leader whose log refuses an entry steps down. If the other logs are full too, the keyspace
//     has no leader from then on, and so serves neither reads nor keep-alives.
//   - If the changes of a committed delete do not fit in the file, the replica can apply neither
//     the delete nor any later command.
//
// Growth is refused early enough to keep space for both (diskspace.go), but other programs and
// groups can take that space. So the check has two stages:
//
//   1. The node consults its last survey, in which each node has reported its headroom (the space
//      left for growth) and the sizes of its keyspaces. A survey older than shortageAge is out of
//      date. If the space is ample, and this node's own log is not nearly full (logLow), the
//      command passes.
//   2. Otherwise the node asks the voters about the command itself before it proposes it. As for
//      growth, a majority decides.

const (
	// maxDeleteFactor is the most that a delete can write, as a multiple of the keyspace's size. In
	// the worst case it rewrites a leaf of the file's tree for each key, and each key is just long
	// enough that the history stores its hash. This bound needs only the size, which is all that a
	// survey reports. A node with a replica also has the closer estimate mvcc.Footprint.Delete.
	maxDeleteFactor = 24
	// fitTimeout is how long a command waits for the voters, which may have to scan all keys.
	fitTimeout = 3 * time.Second
	// A log refuses all entries if its disk has less than logReserve free. entryHeadroom is the
	// further free space with which it surely accepts one more entry. It also serves as the size up
	// to which a delete needs no reservation. Despite its name, it is a fixed allowance, and not
	// the headroom that a node reports in a survey.
	entryHeadroom = 2 << 20
	// The space for a delete stays reserved for deleteReservationTTL, plus the time that it takes
	// to write its bytes at minDeleteRate bytes per second. For example, 320 MiB stay reserved for
	// 13 seconds.
	deleteReservationTTL = 3 * time.Second
	minDeleteRate        = 32 << 20
)

// fitRequest asks a voter whether it has space for commands.
type fitRequest struct {
	Group    flotilla.GroupID
	Commands [][]byte
}

// fitReply is a voter's answer. LogFull says that its log has no space for any entry.
type fitReply struct {
	LogFull bool
	// TooLarge has the indexes in fitRequest.Commands of the commands for which the keyspace's file
	// has no space, after the earlier commands have taken theirs.
	TooLarge []int64
}

var (
	errLogsFull = &flotilla.Error{
		Code:   flotilla.CodeStorage,
		Detail: "the logs of the keyspace's voters are full: delete a keyspace, or enlarge the disks",
	}
	errDeleteTooBig = &flotilla.Error{
		Code: flotilla.CodeConflict,
		Detail: "the disks have too little space to delete so many keys " +
			"at once: delete a smaller range and compact, and repeat that",
	}
)

// AdmitEntry fails if the logs of the voters of keyspace g have no space for a command. The host
// calls it before it sets a quota.
func (n *Node) AdmitEntry(ctx context.Context, g flotilla.GroupID) error {
	// The node is still starting, so there is nobody to ask.
	if !n.hasHost.Load() {
		return nil
	}
	disk := &n.diskSpace
	ids := n.votersOf(g)
	var reports map[flotilla.NodeID]diskReport
	guard.Locked(&disk.mu, func() {
		if time.Since(disk.surveyedAt) > shortageAge {
			disk.beginSurvey()
		}
		reports = disk.reports
	})
	// logMargin is space that is kept for the log, and that growth may not use. A reported headroom
	// has it subtracted already, but an entry may use it. So the test is headroom+logMargin >
	// entryHeadroom, written with logMargin on the other side.
	//
	// quorumHasSpace takes off a part of the headroom that depends on the keyspace's size. That
	// rule is only for growth, so the call passes newKeyspace, which counts as empty, in place of
	// g.
	takesEntry := func(headroom int64) bool { return headroom > entryHeadroom-logMargin }
	if !disk.logLow.Load() && quorumHasSpace(reports, newKeyspace, ids, takesEntry) {
		return nil
	}
	// The last survey of the disks leaves doubt, so ask the voters. An empty command asks only
	// about their logs.
	return disk.askVoters(ctx, g, [][]byte{nil})[0]
}

// admitDeletes checks commands that may delete many keys. For each command it returns the reason
// why it must not be proposed, or nil.
func (disk *diskSpace) admitDeletes(ctx context.Context, g flotilla.GroupID, commands [][]byte) []error {
	if len(commands) == 0 || (!disk.logLow.Load() && disk.fitsAnyDelete(g)) {
		return make([]error, len(commands))
	}
	return disk.askVoters(ctx, g, commands)
}

// fitsAnyDelete reports whether even the largest delete in g surely fits. That is so if g is tiny,
// or if a recent survey of the disks has found ample space. It may begin a new survey, but does not
// wait for it.
func (disk *diskSpace) fitsAnyDelete(g flotilla.GroupID) bool {
	if m := disk.node.store.Lookup(g); m != nil && maxDeleteFactor*m.Summary().Size < logMargin {
		// A replica that is still at revision 1 is empty. Its small size proves nothing, because it
		// may be waiting to receive the keyspace's state.
		if _, revision := m.Latest(); revision > 1 {
			return true
		}
	}
	ids := disk.node.votersOf(g)
	disk.mu.Lock()
	defer disk.mu.Unlock()
	if time.Since(disk.surveyedAt) > surveyTTL {
		disk.beginSurvey()
	}
	mayLackSpace := func(id flotilla.NodeID) bool {
		report, known := disk.reports[id]
		return known && report.headroom <= maxDeleteFactor*report.sizes[g]
	}
	return time.Since(disk.surveyedAt) < shortageAge && !slices.ContainsFunc(ids, mayLackSpace)
}

// askVoters asks the voters of g whether the commands fit, and returns a refusal or nil for each
// command. It refuses a command if some voter lacks space for it, and no majority is known to
// have space.
func (disk *diskSpace) askVoters(ctx context.Context, g flotilla.GroupID, commands [][]byte) []error {
	ids := disk.node.votersOf(g)
	poll := fitPoll{voters: ids, replies: map[flotilla.NodeID]fitReply{}}
	// Collect replies until a majority has space for all commands, or the time is up.
	collect := func(id flotilla.NodeID, reply fitReply) (done bool) {
		poll.replies[id] = reply
		return poll.majorityFits(fitReply.lacksAnySpace)
	}
	askUntil(ctx, disk.node.host, fitService, ids, fitRequest{g, commands}, fitTimeout, collect)

	if poll.refuses(func(f fitReply) bool { return f.LogFull }) {
		return slices.Repeat([]error{errLogsFull}, len(commands))
	}
	refusals := make([]error, len(commands))
	for i := range commands {
		if poll.refuses(func(f fitReply) bool { return f.lacksSpaceFor(i) }) {
			refusals[i] = errDeleteTooBig
		}
	}
	return refusals
}

func (f fitReply) lacksAnySpace() bool { return f.LogFull || len(f.TooLarge) > 0 }

// lacksSpaceFor reports whether the voter has no space for the command with the index i.
func (f fitReply) lacksSpaceFor(i int) bool {
	return f.LogFull || slices.Contains(f.TooLarge, int64(i))
}

// fitPoll has the replies that a keyspace's voters have given to one fitRequest so far. In its
// methods, the function lacks says whether a reply shows a lack of space.
type fitPoll struct {
	voters  []flotilla.NodeID
	replies map[flotilla.NodeID]fitReply
}

// majorityFits reports whether a majority of the voters has replied that it has space.
func (p fitPoll) majorityFits(lacks func(fitReply) bool) bool {
	// SureOfQuorum counts only the voters that are neither Down nor Uncertain.
	return voters.Count(p.voters, func(id flotilla.NodeID) voters.Facts {
		reply, known := p.replies[id]
		return voters.Facts{Down: !known, Uncertain: lacks(reply)}
	}).SureOfQuorum()
}

// refuses reports whether some voter lacks space, and no majority is known to have space.
func (p fitPoll) refuses(lacks func(fitReply) bool) bool {
	someLack := slices.ContainsFunc(p.voters, func(id flotilla.NodeID) bool { return lacks(p.replies[id]) })
	return someLack && !p.majorityFits(lacks)
}

// askUntil sends request to all nodes, and passes their replies to done until that returns true. It
// returns after timeout at the latest. The calls run in another goroutine, because the call to this
// node itself may hang on its disk.
func askUntil[Q, R any](
	ctx context.Context,
	via peerrpc.Caller,
	service peerrpc.Service[Q, R],
	nodes []flotilla.NodeID,
	request Q,
	timeout time.Duration,
	done func(flotilla.NodeID, R) bool,
) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	replies := make(chan peerrpc.Answer[R], len(nodes))
	go func() {
		for a := range service.Each(ctx, via, nodes, request) {
			replies <- a
		}
	}()
	for range nodes {
		select {
		case a := <-replies:
			if a.Err == nil && done(a.Node, a.Reply) {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// serveFit answers fitService for this node's disks, and reserves the space for the deletes
// that fit.
func (disk *diskSpace) serveFit(ctx context.Context, _ flotilla.NodeID, q fitRequest) (reply fitReply, _ error) {
	volumes, err := disk.volumes()
	if err != nil {
		return reply, fmt.Errorf("measure the disks: %w", err)
	}
	// volumes are the file systems that the node uses. The first holds the log, and the one marked
	// with holdsFiles has the keyspaces' files.
	if volumes[0].free < logReserve+entryHeadroom {
		return fitReply{LogFull: true}, nil
	}

	m, err := disk.node.localMachine(ctx, q.Group)
	if err != nil {
		return reply, err
	}

	fileVolume := slices.IndexFunc(volumes, func(v volume) bool { return v.holdsFiles })
	available := volumes[fileVolume].free - logReserve - entryHeadroom
	if !slices.ContainsFunc(q.Commands, func(command []byte) bool { return len(command) > 0 }) {
		return reply, nil // the caller asks only about the log
	}

	footprint := m.Footprint()
	// Space is ample if it exceeds the worst case, which maxDeleteFactor gives. The node then skips
	// the exact calculation, and reserves footprint.Delete, the smaller estimate for deleting all
	// keys. Such rough reservations may use only half of the space, so that the other half is left
	// for deletes whose exact cost is computed below.
	if available > maxDeleteFactor*footprint.Size && disk.deleteReservations.reserve(footprint.Delete, available/2) {
		return reply, nil
	}

	return disk.reserveExactCosts(ctx, m, q.Commands, available)
}

// reserveExactCosts computes what each delete among commands writes to the file of m, and reserves
// that out of the available bytes. The reply lists the commands that do not fit.
func (disk *diskSpace) reserveExactCosts(
	ctx context.Context,
	m *mvcc.Machine,
	commands [][]byte,
	available int64,
) (reply fitReply, _ error) {
	// The asking node lets a command pass if it gets no response within fitTimeout, so stop after
	// two thirds of that time.
	ctx, cancel := context.WithTimeout(ctx, fitTimeout*2/3)
	defer cancel()
	for i, command := range commands {
		if !mvcc.DemandOf(command).DeletesMany {
			continue
		}
		cost, err := m.DeleteCost(ctx, command, max(available, entryHeadroom))
		if ctx.Err() != nil {
			// The time is up, so assume that the command deletes all keys.
			cost = max(cost, m.Footprint().Delete)
		} else if err != nil {
			return reply, err
		}
		if !disk.deleteReservations.reserve(cost, available) {
			reply.TooLarge = append(reply.TooLarge, int64(i))
		}
	}
	return reply, nil
}

// deleteReservations has the space that is reserved for deletes which may not be applied yet.
// Without it, several tenants that delete at the same time could each be promised the same space.
type deleteReservations struct {
	mu       sync.Mutex
	reserved []reservedBytes
}

type reservedBytes struct {
	bytes int64
	until time.Time
}

// reserve reserves cost bytes if they fit in available together with the earlier reservations, and
// reports whether they do. Up to entryHeadroom bytes always fit and are not recorded, because so
// small a change can stay in memory until there is space.
func (d *deleteReservations) reserve(cost, available int64) bool {
	if cost <= entryHeadroom {
		return true
	}
	d.mu.Lock()
	defer d.mu.Unlock()

	now := time.Now()
	d.reserved = slices.DeleteFunc(d.reserved, func(p reservedBytes) bool {
		return now.After(p.until)
	})
	for _, p := range d.reserved {
		available -= p.bytes
	}
	if cost > available {
		return false
	}

	ttl := deleteReservationTTL + time.Duration(cost/minDeleteRate)*time.Second
	d.reserved = append(d.reserved, reservedBytes{bytes: cost, until: now.Add(ttl)})
	return true
}
