package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

const (
	// writersPerGroup is above one, so that the commands of several origins meet in one log.
	writersPerGroup = 2
	// writesAroundFault is how many writes each writer makes just before a fault, and during it. One
	// would not show that there is a new leader: it may have been committed before the fault.
	writesAroundFault = 2
	// longestBlip is one and a half election timeouts. So some leaders return before an election,
	// and some in the middle of one.
	longestBlip = 1500 * time.Millisecond
)

// lastPlace is the highest number of a node in the fabric.
var lastPlace atomic.Int32

// trial is one cluster, its writers, and a series of faults. One node has a fault at a time.
type trial struct {
	t      *testing.T
	places []rig.Place
	nodes  []*node // node i is at index i-1
	groups []*group
	tally  tally
	// anyNode stands for a client that has the endpoints of all nodes. It is nil for the counter,
	// which has no such client.
	anyNode *node
	// rolling says that the rolling restarts have begun. They come after all other faults.
	rolling atomic.Bool
}

type node struct {
	*testbed.Node
	place int // its number in the fabric
	// inUse is held for reading by each write at this node, and for writing during its fault.
	inUse sync.RWMutex
}

func (n *node) String() string {
	if n.Node == nil {
		return "any node"
	}
	return fmt.Sprint("node ", n.ID)
}

// group is a keyspace, or a group with a counter.
type group struct {
	id wire.GroupID
	// voters are the nodes with a replica, as of the last time that the cluster had settled.
	voters  atomic.Pointer[[]wire.NodeID]
	ledger  ledger
	writers []*writer
	// round makes one series of writes, each through writer.write.
	round func(*writer)
	// latest reads the last number that the group has given to a write (see ledger).
	latest func(context.Context, *node) (int64, error)
}

// lacksReplica reports whether n is a particular node that is no voter of g.
func (g *group) lacksReplica(n *node) bool {
	return n.Node != nil && !slices.Contains(*g.voters.Load(), wire.NodeID(n.ID))
}

func newTrial(t *testing.T) *trial {
	testenv.Require(t, fabric.LeftOut() == "", "partitions: %s", fabric.LeftOut())
	tr := &trial{t: t}
	for range *nodeCount {
		number := int(lastPlace.Add(1))
		place, err := fabric.Add(number)
		must(t, err)
		tr.places = append(tr.places, place)
		tr.nodes = append(tr.nodes, &node{place: number})
	}
	return tr
}

// fault is a way to lose a node.
type fault struct {
	name  string
	begin func(*trial, *node) (end func() error)
	// brief says that the fault ends at a random time. Otherwise it lasts until all writers have
	// gone on without the node.
	brief bool
}

func (tr *trial) kill(n *node) (end func() error) {
	must(tr.t, n.Kill())
	return func() error { return tr.startAgain(n) }
}

// stop ends n with SIGTERM.
func (tr *trial) stop(n *node) (end func() error) {
	ctx, cancel := context.WithTimeout(tr.t.Context(), rig.Timeout)
	defer cancel()
	must(tr.t, n.Stop(ctx))
	return func() error { return tr.startAgain(n) }
}

func (tr *trial) startAgain(n *node) error {
	if err := n.Start(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(tr.t.Context(), rig.Timeout)
	defer cancel()
	return n.WaitReady(ctx)
}

func (tr *trial) freeze(n *node) (end func() error) {
	must(tr.t, n.Signal(syscall.SIGSTOP))
	return func() error { return n.Signal(syscall.SIGCONT) }
}

func (tr *trial) cutOff(n *node) (end func() error) {
	all := testbed.Map(tr.nodes, func(n *node) int { return n.place })
	end, err := fabric.Inject(network.Fault{Cut: true}, network.Between([]int{n.place}, all))
	must(tr.t, err)
	return end
}

// plannedFaults returns the faults that the flags ask for, in a random order.
func plannedFaults() []fault {
	faults := slices.Concat(
		slices.Repeat([]fault{{"kill", (*trial).kill, false}}, *kills),
		slices.Repeat([]fault{{"freeze", (*trial).freeze, false}}, *freezes),
		slices.Repeat([]fault{{"partition", (*trial).cutOff, false}}, *partitions),
		slices.Repeat([]fault{{"brief freeze", (*trial).freeze, true}}, *blips/2),
		slices.Repeat([]fault{{"brief partition", (*trial).cutOff, true}}, *blips-*blips/2),
	)
	rand.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	return faults
}

// run injects the faults under the writers, and judges the outcome.
func (tr *trial) run() {
	leaders := tr.settle()
	stopWriters := tr.startWriters()
	defer stopWriters()

	for i, f := range plannedFaults() {
		leaders = tr.inject(f, tr.chooseVictim(i, leaders))
	}
	tr.rolling.Store(true)
	for i := range *restarts {
		tr.inject(fault{name: "restart", begin: (*trial).stop}, tr.nodes[i%len(tr.nodes)])
	}

	stopWriters()
	tr.judge()
}

// chooseVictim returns the node for the fault with the given number. A group's leader, a group's
// follower and the leader of group 0 take turns. The loss of the last also changes the epoch, which
// all requests carry.
func (tr *trial) chooseVictim(number int, leaders map[wire.GroupID]wire.NodeID) *node {
	g := tr.groups[rand.N(len(tr.groups))]
	victim := leaders[g.id]
	switch number % 3 {
	case 1:
		isLeader := func(id wire.NodeID) bool { return id == victim }
		followers := slices.DeleteFunc(slices.Clone(*g.voters.Load()), isLeader)
		victim = followers[rand.N(len(followers))]
	case 2:
		victim = leaders[wire.MetadataGroup]
	}
	return tr.nodes[victim-1]
}

// inject takes victim through the fault f, and returns the leaders after it.
func (tr *trial) inject(f fault, victim *node) map[wire.GroupID]wire.NodeID {
	// The promise does not cover a client that has only the failing node. The writes at anyNode
	// still reach it.
	victim.inUse.Lock()
	defer victim.inUse.Unlock()

	// The victim's groups get writes without a pause, so that the fault meets them at every stage.
	led, followed := tr.groupsAt(victim)
	hurried := writersOf(slices.Concat(led, followed))
	for _, w := range hurried {
		w.hurry(math.MaxInt32)
	}
	tr.await(expectWrites(hurried))
	tr.tally.beginFault(fmt.Sprintf("a %s of %v", f.name, victim), len(led), len(followed))
	end := f.begin(tr, victim)
	wentOn := expectWrites(hurried)
	for _, w := range hurried {
		w.hurry(writesAroundFault)
	}

	began := time.Now()
	if f.brief {
		time.Sleep(rand.N(longestBlip))
	} else {
		tr.await(wentOn)
	}
	must(tr.t, end())
	if f.brief {
		// The victim may still close its connections for the silence, and look settled until then.
		time.Sleep(time.Until(began.Add(longestBlip)))
	}
	return tr.settle()
}

func writersOf(groups []*group) (writers []*writer) {
	for _, g := range groups {
		writers = append(writers, g.writers...)
	}
	return writers
}

// expectWrites returns a check that passes once each of the writers has ended writesAroundFault
// more writes.
func expectWrites(writers []*writer) func(context.Context) error {
	before := testbed.Map(writers, func(w *writer) int64 { return w.ended.Load() })
	return func(context.Context) error {
		for i, w := range writers {
			if w.ended.Load() < before[i]+writesAroundFault {
				return fmt.Errorf("a writer of group %d makes no progress", w.group.id)
			}
		}
		return nil
	}
}

func (tr *trial) await(check func(context.Context) error) {
	tr.t.Helper()
	must(tr.t, rig.Eventually(tr.t.Context(), check))
}

// groupsAt returns the groups with writers that n leads now, and those that it follows.
func (tr *trial) groupsAt(n *node) (led, followed []*group) {
	replicas, err := n.groups(tr.t.Context())
	must(tr.t, err)
	for _, g := range tr.groups {
		if int(replicas[g.id].Leader) == n.ID {
			led = append(led, g)
		} else if !g.lacksReplica(n) {
			followed = append(followed, g)
		}
	}
	return led, followed
}

// groups returns what n itself knows about each group.
func (n *node) groups(ctx context.Context) (map[wire.GroupID]protocol.GroupStatus, error) {
	status, err := n.status(ctx, "?local")
	groups := map[wire.GroupID]protocol.GroupStatus{}
	for _, g := range status.Groups {
		groups[g.ID] = g
	}
	return groups, err
}

func (n *node) status(ctx context.Context, query string) (status protocol.Status, err error) {
	body, err := n.Get(ctx, "/v1/status"+query)
	if err != nil {
		return status, err
	}
	err = json.Unmarshal(body, &status)
	return status, err
}

// settle waits until the voters of each group have agreed on a leader, and returns the leaders.
// From then on, any one node may fail.
func (tr *trial) settle() map[wire.GroupID]wire.NodeID {
	ids := append(testbed.Map(tr.groups, func(g *group) wire.GroupID { return g.id }), wire.MetadataGroup)
	agreed := map[wire.GroupID]protocol.GroupStatus{}
	must(tr.t, poll.Every(100*time.Millisecond).For(rig.Timeout).Retry(tr.t.Context(), func(ctx context.Context) error {
		views := map[wire.NodeID]map[wire.GroupID]protocol.GroupStatus{}
		for _, n := range tr.nodes {
			groups, err := n.groups(ctx)
			if err != nil {
				return err
			}
			views[wire.NodeID(n.ID)] = groups
		}
		for _, id := range ids {
			if g, ok := tr.agreement(views, id); ok {
				agreed[id] = g
			}
		}
		if len(agreed) < len(ids) {
			return fmt.Errorf("only %d of %d groups have settled", len(agreed), len(ids))
		}
		return nil
	}))

	leaders := map[wire.GroupID]wire.NodeID{}
	for id, g := range agreed {
		leaders[id] = g.Leader
	}
	for _, g := range tr.groups {
		g.voters.Store(new(agreed[g.id].Voters))
	}
	return leaders
}

// agreement returns the status of a group at its leader, if all its voters follow that leader and
// no replica is moving.
func (tr *trial) agreement(
	views map[wire.NodeID]map[wire.GroupID]protocol.GroupStatus,
	id wire.GroupID,
) (protocol.GroupStatus, bool) {
	for self, view := range views {
		g := view[id]
		disagrees := func(voter wire.NodeID) bool { return views[voter][id].Leader != self }
		complete := len(g.Voters) >= *replicaCount && !g.Moving
		if g.Leader == self && complete && !slices.ContainsFunc(g.Voters, disagrees) {
			return g, true
		}
	}
	return protocol.GroupStatus{}, false
}

// judge holds the acknowledged writes against the data at every replica.
func (tr *trial) judge() {
	var lost, doubled int
	for _, g := range tr.groups {
		var latest []int64
		for _, id := range *g.voters.Load() {
			tr.await(func(ctx context.Context) error {
				number, err := g.latest(ctx, tr.nodes[id-1])
				if err == nil {
					latest = append(latest, number)
				}
				return err
			})
		}
		if slices.Min(latest) != slices.Max(latest) {
			tr.t.Errorf("the replicas of group %d end at %v", g.id, latest)
		}
		missing, surplus := g.ledger.balance(latest[0])
		if missing+surplus > 0 {
			tr.t.Errorf("group %d has lost %d writes, and applied %d too many", g.id, missing, surplus)
		}
		lost += missing
		doubled += surplus
	}
	tr.t.Logf("%d kills, %d freezes, %d partitions, %d blips, %d restarts: %v; %d lost, %d doubled",
		*kills, *freezes, *partitions, *blips, *restarts, &tr.tally, lost, doubled)
}
