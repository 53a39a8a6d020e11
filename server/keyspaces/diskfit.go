package keyspaces

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/cluster/voters"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc"
)

// A command that adds nothing to a keyspace still takes space, and one that does not fit does harm:
//
//   - A leader whose log refuses an entry steps down. If the other logs are full too, the keyspace
//     has no leader from then on, and so neither reads nor keep-alives.
//   - A committed delete whose changes do not fit in the file cannot be applied, and nothing
//     after it.
//
// The low-space threshold keeps space for both, but other programs and groups can take that. So
// whenever a command may not fit, the voters are asked before such a command is proposed. As for
// growth, a majority decides.

const (
	// maxDeleteFactor is the maximum that a delete writes, as a multiple of the keyspace's size: a
	// leaf for each key that is just long enough to be hashed.
	maxDeleteFactor = 24
	// fitTimeout is how long a command waits for the voters, which may have to scan all keys.
	fitTimeout = 3 * time.Second
	// entryHeadroom is what a log must have above its reserve to be sure to take an entry.
	entryHeadroom = 2 << 20
	// The space for a delete stays reserved for deleteReservationTTL, and a second for each
	// minDeleteRate bytes.
	deleteReservationTTL = 3 * time.Second
	minDeleteRate        = 32 << 20
)

// fitRequest asks a voter whether it has space for commands.
type fitRequest struct {
	Group    flotilla.GroupID
	Commands [][]byte
}

type fitReply struct {
	LogFull bool
	// TooLarge has the positions of the commands that the file has no space for, after the others
	// before them.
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
	if !n.hasHost.Load() {
		return nil
	}
	r, ids := &n.leases.diskSpace, n.votersOf(g)
	var reports map[flotilla.NodeID]diskReport
	guard.Locked(&r.mu, func() {
		if time.Since(r.surveyedAt) > shortageAge {
			r.beginSurvey()
		}
		reports = r.reports
	})
	if !r.logLow.Load() &&
		quorumHasSpace(reports, newKeyspace, ids, func(headroom int64) bool {
			return headroom > entryHeadroom-logMargin
		}) {
		return nil
	}
	return r.askVoters(ctx, g, [][]byte{nil})[0]
}

// admitDeletes returns for each command, which may delete many keys, why it must not be proposed,
// or nil.
func (r *diskSpace) admitDeletes(ctx context.Context, g flotilla.GroupID, commands [][]byte) []error {
	if len(commands) == 0 || !r.logLow.Load() && r.fitsAnyDelete(g) {
		return make([]error, len(commands))
	}
	return r.askVoters(ctx, g, commands)
}

// fitsAnyDelete reports whether g is tiny, or a recent survey has found ample space. It does
// not wait.
func (r *diskSpace) fitsAnyDelete(g flotilla.GroupID) bool {
	if m := r.node.store.Lookup(g); m != nil && maxDeleteFactor*m.Summary().Size < logMargin {
		// an empty replica may be waiting for its state
		if _, revision := m.Latest(); revision > 1 {
			return true
		}
	}
	ids := r.node.votersOf(g)
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.surveyedAt) > surveyTTL {
		r.beginSurvey()
	}
	return time.Since(r.surveyedAt) < shortageAge && !slices.ContainsFunc(ids, func(id flotilla.NodeID) bool {
		o, known := r.reports[id]
		return known && o.headroom <= maxDeleteFactor*o.sizes[g]
	})
}

func (r *diskSpace) askVoters(ctx context.Context, g flotilla.GroupID, commands [][]byte) []error {
	ids := r.node.votersOf(g)
	replies := map[flotilla.NodeID]fitReply{}
	// tally reports whether a majority is known to have space, and whether any voter is known to
	// lack it.
	tally := func(lacks func(fitReply) bool) (sure, uncertain bool) {
		sure = voters.Count(ids, func(id flotilla.NodeID) voters.Facts {
			reply, known := replies[id]
			uncertain = uncertain || lacks(reply)
			return voters.Facts{Down: !known, Uncertain: lacks(reply)}
		}).SureOfQuorum()
		return sure, uncertain
	}
	askUntil(
		ctx,
		r.node.host,
		fitService,
		ids,
		fitRequest{g, commands},
		fitTimeout,
		func(id flotilla.NodeID, reply fitReply) bool {
			replies[id] = reply
			sure, _ := tally(func(f fitReply) bool { return f.LogFull || len(f.TooLarge) > 0 })
			return sure
		},
	)
	if sure, uncertain := tally(func(f fitReply) bool { return f.LogFull }); uncertain && !sure {
		return slices.Repeat([]error{errLogsFull}, len(commands))
	}

	refusals := make([]error, len(commands))
	for i := range commands {
		sure, uncertain := tally(func(f fitReply) bool {
			return f.LogFull || slices.Contains(f.TooLarge, int64(i))
		})
		if uncertain && !sure {
			refusals[i] = errDeleteTooBig
		}
	}
	return refusals
}

// askUntil passes the replies of nodes to done until that returns true. It ends after timeout even
// if this node's own call hangs on its disk.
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

func (r *diskSpace) serveFit(ctx context.Context, _ flotilla.NodeID, q fitRequest) (reply fitReply, _ error) {
	volumes, err := r.volumes()
	if err != nil {
		return reply, fmt.Errorf("measure the disks: %w", err)
	}
	if volumes[0].free < logReserve+entryHeadroom {
		return fitReply{LogFull: true}, nil
	}

	m, err := r.node.localMachine(ctx, q.Group)
	if err != nil {
		return reply, err
	}

	available := volumes[slices.IndexFunc(volumes, func(v volume) bool {
		return v.files
	})].free - logReserve - entryHeadroom
	if !slices.ContainsFunc(q.Commands, func(command []byte) bool { return len(command) > 0 }) {
		return reply, nil // only the log's space was uncertain
	}

	f := m.Footprint()
	// the other half is for exact costs
	if available > maxDeleteFactor*f.Size && r.deleteReservations.reserve(f.Delete, available/2) {
		return reply, nil
	}

	// A missing response would let the command pass, so the response must come in time.
	ctx, cancel := context.WithTimeout(ctx, fitTimeout*2/3)
	defer cancel()
	for i, command := range q.Commands {
		if !mvcc.DemandOf(command).DeletesMany {
			continue
		}
		cost, err := m.DeleteCost(ctx, command, max(available, entryHeadroom))
		if ctx.Err() != nil {
			cost = max(cost, m.Footprint().Delete)
		} else if err != nil {
			return reply, err
		}
		if !r.deleteReservations.reserve(cost, available) {
			reply.TooLarge = append(reply.TooLarge, int64(i))
		}
	}
	return reply, nil
}

// deleteReservations has the space that is reserved for deletes which may not be applied yet.
// Several tenants may follow the same advice at once.
type deleteReservations struct {
	mu       sync.Mutex
	reserved []reservedBytes
}

type reservedBytes struct {
	bytes int64
	until time.Time
}

// reserve reserves cost bytes if they fit in available beside the others. Up to entryHeadroom
// always fit, because they can wait in memory.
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

	d.reserved = append(d.reserved, reservedBytes{
		cost,
		now.Add(deleteReservationTTL + time.Duration(cost/minDeleteRate)*time.Second),
	})
	return true
}
