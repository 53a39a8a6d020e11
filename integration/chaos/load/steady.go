package load

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"flotilla/integration/chaos/judge"
	"flotilla/internal/testutil/history"
)

const (
	// steadyInterval is the time between the writes of a steady writer (see steady) while they
	// succeed.
	steadyInterval = 100 * time.Millisecond
	// nextNodeAfter is how long the writer waits for a node before it sends its next write to the
	// next node. The earlier write is not cancelled. So a cluster that is only slow still
	// acknowledges writes regularly, and shows no gap.
	nextNodeAfter = 50 * time.Millisecond
	// steadyTimeout bounds most writes of a steady writer. One write in requireLeaderEvery instead
	// uses etcd's option to require a leader, and the longer refusalTimeout. That gives a node
	// without a leader the time to refuse the write.
	steadyTimeout      = time.Second
	requireLeaderEvery = 8

	// probeInterval is the time between two probes of all nodes while writes succeed.
	probeInterval = 500 * time.Millisecond
	// A gap is a long time without an acknowledged write. The first probesAfterGap writes that are
	// acknowledged after a gap are each followed by a probe of all nodes.
	probesAfterGap = 3

	// auditInterval is the time between two audits, which read all keys. It is well below the time
	// in which every hot key is rewritten, so that a lost write is seen before a newer one
	// hides it.
	auditInterval = 10 * time.Second
	// Most writes cycle through the hot keys. One in coldWriteEvery goes to one of the cold keys. A
	// cold key stays unchanged for hours, which tests that old files and snapshots keep their data.
	hotKeys, coldKeys, coldWriteEvery = 512, 2048, 50
)

// store is one group as its steady writer sees it.
type store interface {
	// key returns the name of the i-th key.
	key(i int) string
	// put and get ask node n only. get is linearizable.
	put(ctx context.Context, n Node, key, value string) (revision int64, err error)
	get(ctx context.Context, n Node, key string) (history.Item, error)
	// all reads every key linearizably. It may ask node n, or another node.
	all(ctx context.Context, n Node) (map[string]history.Item, error)
}

// steady is a client of the chaos test that writes to one group at a fixed rate. So a long time
// between two acknowledgements shows a gap in the service.
//
// Two checkers, called judges, examine the answers. writeLog compares each read with the writes so
// far, and revisions checks that the group's revision never falls. There are two kinds of reads:
//   - An audit reads all keys, to find lost writes.
//   - A probe reads the key that was just written, to find stale reads.
//
// A follower may acknowledge a write that the leader has not committed yet. So each acknowledgement
// is followed at once by a probe of at least one other node.
//
// A stale answer could also come from an old leader that was cut off or paused, and still believes
// that it leads. That lasts only for a moment after its successor has begun. So each late
// acknowledgement, and the first few after a gap, get a probe of all nodes. No probe waits for
// another, so a paused node finds some probes in its queue when it resumes.
type steady struct {
	load      *Load
	workload  Workload
	group     string
	store     store
	nodes     func() []Node
	writeLog  *judge.WriteLog
	revisions *judge.Monotonic

	mu struct {
		sync.Mutex
		// acknowledged and probed are the times of the latest acknowledgement and the latest probe
		// of all nodes. probesDue is how many of the next acknowledgements must get such a probe,
		// because of a gap.
		acknowledged, probed time.Time
		probesDue            int
	}
}

// newSteady returns a writer that is not started yet. It arranges that Load.Finish reads the
// writer's keys back at the end of the run.
func (l *Load) newSteady(w Workload, group string, st store) *steady {
	s := &steady{
		load:      l,
		workload:  w,
		group:     group,
		store:     st,
		nodes:     l.cfg.Nodes,
		writeLog:  l.board.NewWriteLog(group),
		revisions: l.board.NewMonotonic(judge.Fresh, "the revision of "+group),
	}
	l.finalChecks = append(l.finalChecks, s.readBack)
	return s
}

func (s *steady) start() {
	s.load.tasks.Go(s.keepWriting)
	s.load.tasks.Go(s.keepAuditing)
}

// keepWriting writes until the load stops. It stays at one node while that node acknowledges each
// write within nextNodeAfter, and otherwise moves to the next.
func (s *steady) keepWriting() {
	l := s.load
	node := pick(l.random("steady", s.group), s.nodes())
	var pause time.Duration
	// pace sleeps for pause, and returns false when the load is to stop.
	for i := 1; l.pace(l.running, pause); i++ {
		began := time.Now()
		n := node
		succeeded := make(chan struct{})
		l.tasks.Go(func() {
			if key, ok := s.write(n, i); ok {
				close(succeeded)
				s.probeAfter(n, i, key)
			}
		})
		select {
		case <-succeeded:
			pause = steadyInterval - time.Since(began)
		case <-time.After(nextNodeAfter):
			pause, node = 0, nodeAfter(s.nodes(), node)
		}
	}
}

// write makes the i-th write, and reports whether it was acknowledged.
func (s *steady) write(n Node, i int) (key string, ok bool) {
	// slot is the number of the key. The cold keys are numbered after the hot ones.
	slot, timeout := i%hotKeys, steadyTimeout
	if i%coldWriteEvery == 0 {
		slot = hotKeys + i/coldWriteEvery%coldKeys
	}
	requiresLeader := i%requireLeaderEvery == 0
	if requiresLeader {
		timeout = refusalTimeout
	}

	key, value := s.store.key(slot), s.load.uniqueValue()
	// Tell both judges of the write before it is sent. Each returns a function that takes
	// its result.
	ended := s.writeLog.Put(key, value)
	onResponse := s.revisions.BeginRequest(n.ID)
	var revision int64
	sample := Sample{Workload: s.workload, Group: s.group, Node: n.ID, Write: true}
	outcome, _ := s.load.request(sample, timeout, func(ctx context.Context) (err error) {
		if requiresLeader {
			ctx = clientv3.WithRequireLeader(ctx)
		}
		revision, err = s.store.put(ctx, n, key, value)
		return err
	})
	ended(outcome, revision)
	if outcome == history.OK {
		// A write must raise the revision by at least 1.
		onResponse(revision, 1)
	}
	return key, outcome == history.OK
}

// probeAfter follows the i-th write, which the node writer has just acknowledged. It reads the
// write's key at all nodes if that is due, and otherwise at one of the others in turn.
func (s *steady) probeAfter(writer Node, i int, key string) {
	now, nodes := time.Now(), s.nodes()
	others := slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return n == writer })
	if !s.noteAcknowledgement(now) && len(others) > 0 {
		nodes = []Node{others[i%len(others)]}
	}
	s.probe(nodes, key, now)
}

// noteAcknowledgement records that a write was acknowledged at now, and reports whether a probe of
// all nodes must follow it.
func (s *steady) noteAcknowledgement(now time.Time) (probeIsDue bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	waited := now.Sub(s.mu.acknowledged)
	// Three intervals without an acknowledgement count as a gap.
	if waited > 3*steadyInterval {
		s.mu.probesDue = probesAfterGap
	}

	// A transfer of leadership is too short to make a gap, but delays a write. So a write that is
	// only a little late gets a probe too.
	late := waited > steadyInterval+nextNodeAfter/2
	due := late || s.mu.probesDue > 0 || now.Sub(s.mu.probed) >= probeInterval
	s.mu.acknowledged = now
	if due {
		s.mu.probed = now
		s.mu.probesDue = max(0, s.mu.probesDue-1)
	}
	return due
}

// probe reads key at the nodes concurrently. The answers must include every write that was
// acknowledged before began.
func (s *steady) probe(nodes []Node, key string, began time.Time) {
	for _, n := range nodes {
		s.load.tasks.Go(func() {
			var found history.Item
			sample := Sample{Workload: s.workload, Group: s.group, Node: n.ID}
			_, err := s.load.request(sample, requestTimeout, func(ctx context.Context) (err error) {
				found, err = s.store.get(ctx, n, key)
				return err
			})
			if err == nil {
				s.writeLog.Read(n.ID, began, key, found)
			}
		})
	}
}

// keepAuditing runs an audit at a random node about every auditInterval, or a second after one
// has failed.
func (s *steady) keepAuditing() {
	l := s.load
	r := l.random("audit", s.group)
	for pause := auditInterval; l.pace(l.running, jitter(r, pause)); {
		n := pick(r, s.nodes())
		_, err := l.request(
			Sample{Workload: s.workload, Group: s.group, Node: n.ID},
			requestTimeout,
			func(ctx context.Context) error {
				return s.audit(ctx, n)
			},
		)
		pause = auditInterval
		if err != nil {
			pause = time.Second
		}
	}
}

func (s *steady) audit(ctx context.Context, n Node) error {
	began := time.Now()
	found, err := s.store.all(ctx, n)
	if err != nil {
		return fmt.Errorf("read %s back at node %d: %w", s.group, n.ID, err)
	}
	s.writeLog.ReadAll(began, found)
	return nil
}

// readBack runs a last audit at every node. If a node does not answer, the run fails, because it
// cannot be shown that nothing was lost.
func (s *steady) readBack() {
	for _, n := range s.nodes() {
		err := retry(s.load.ctx, refusalTimeout, func(ctx context.Context) error {
			return s.audit(ctx, n)
		})
		if err != nil {
			s.load.board.Reject(judge.NothingLost, "undecided: %v", err)
		}
	}
}
