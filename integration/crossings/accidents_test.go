//go:build integration

package crossings

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/mutant/active"
	"flotilla/server/etcd/etcdtest"
)

const (
	// accidentLength is how many steps a seed draws after its opening.
	accidentLength = 10
	// accidentPatience bounds a command, and the start of a node. Many of them cannot succeed.
	accidentPatience = 12 * time.Second
)

// accidentNames are the keyspaces to which the clients write.
var accidentNames = []string{"default", "prod"}

// accidentSite is a site whose disks vanish, return, revert and rot. It may lose its availability
// for good, so it has no model, any command may fail, and only the ledger judges. Of crossing it
// uses the cluster, the states of the nodes and the connections.
type accidentSite struct {
	*crossing
	// peer is the other site, or nil.
	peer  *accidentSite
	disks map[flotilla.NodeID]*disk
	// isolated are the nodes beyond the partition, whether they run or not.
	isolated []flotilla.NodeID
	// refusals has the error with which each node has stopped itself, or has refused to start.
	refusals map[flotilla.NodeID]error
	// oldStates has an earlier state of each keyspace, as a file of it would.
	oldStates map[string][]byte
	// files has the path of each file that the operator has saved, by the name in the advice.
	files map[string]string
	// happened counts the steps, commands and refusals of all seeds.
	happened map[string]int
}

// accident is one step of TestAccidents.
type accident struct {
	name string
	// weight says how likely the step is now. It is 0 if the step does not apply.
	weight func(*accidentSite) int
	do     func(*accidentSite)
}

func accidents() []accident {
	return slices.Concat(
		nodeAccidents, diskAccidents, volumeAccidents, oldCatalogAccidents,
		backupAccidents, operatorAccidents, siteAccidents,
	)
}

// Half of the seeds open with one of the sequences that lead to a last copy, which single steps
// seldom do. `scripts/mutants.sh -lies N` runs this test with proofs that lie.
func TestAccidents(t *testing.T) {
	judged, happened := keyTally{}, map[string]int{}
	seeds := eachSeed(t, 1, 60, func(t *testing.T, seed uint64) {
		run := newRun(t, seed)
		run.judged = judged
		o := opening{sites: 1 + weightIf(seed%8 == 7, 1)}
		if seed%2 == 0 {
			o = openings[seed/2%uint64(len(openings))]
		}
		a := run.beginAccidents(o, happened)
		for range accidentLength {
			site, step := a.drawAccident()
			site.suffer(step.name, func() { step.do(site) })
		}
		a.clearUp()
		t.Log(strings.Join(a.history, "; "))
	})
	t.Log("steps, commands and refusals:", happened)

	const enoughSeeds = 40
	if seeds < enoughSeeds {
		judged.report(t, inKeyspace)
		return
	}
	judged.report(t, inKeyspace, inStoppedNode)
	if name, reached := active.Reached(); name != "" && !reached {
		t.Errorf("no seed has reached the planted fault %s", name)
	}
	for _, step := range accidents() {
		if isFullRun(seeds) && happened[step.name] == 0 {
			t.Errorf("no seed has taken the step %q", step.name)
		}
	}
}

// impatientContext is programContext for nodes that may never be admitted.
type impatientContext struct{ programContext }

func (c impatientContext) Context() context.Context {
	ctx, cancel := context.WithTimeout(c.programContext.Context(), accidentPatience)
	c.Cleanup(cancel)
	return ctx
}

// beginAccidents starts the sites, and plays the opening. It returns the first site.
func (r *crossingRun) beginAccidents(o opening, happened map[string]int) *accidentSite {
	r.program, r.history = level.Top, []string{"begin with"}
	a := r.newAccidentSite("", happened)
	nodes := cmp.Or(o.nodes, oneOf(a.crossing, 3, 3, 5))
	if o.sites == 2 {
		nodes = oneOf(a.crossing, 1, 3)
	}
	a.note("%d nodes", nodes)
	a.adoptDisks(etcdtest.Simulate(impatientContext{programContext{r.t, a.crossing}}, a.options(nodes, a.addFlags)))
	r.wan.connect = a.cluster.DialTCP
	a.reachLevel()
	for _, name := range accidentNames {
		a.cluster.Create(name)
	}
	a.awaitCatalog()
	if o.sites == 2 {
		a.addStandby()
	}

	// A backup has nearly every key, and would hide most losses.
	if o.backup || o.play == nil && oneOf(a.crossing, false, false, true) {
		a.note("and a backup")
		a.must(a.moveBackupTo(a.bucket))
		time.Sleep(shipRound)
	}
	a.write()
	a.saveStates()
	if o.play != nil {
		a.note("[%s]", o.name)
		o.play(a)
	}
	return a
}

func (r *crossingRun) newAccidentSite(name string, happened map[string]int) *accidentSite {
	return &accidentSite{
		crossing:  r.newSite(name),
		oldStates: map[string][]byte{},
		files:     map[string]string{},
		happened:  happened,
	}
}

func (a *accidentSite) bothSites() []*accidentSite {
	return filtered([]*accidentSite{a, a.peer}, func(site *accidentSite) bool { return site != nil })
}

// drawAccident chooses the next step among those of all sites.
func (a *accidentSite) drawAccident() (*accidentSite, accident) {
	type choice struct {
		site *accidentSite
		step accident
	}
	var pool []*choice
	for _, site := range a.bothSites() {
		for _, step := range accidents() {
			pool = append(pool, slices.Repeat([]*choice{{site, step}}, step.weight(site))...)
		}
	}
	drawn := oneOf(a.crossing, pool...)
	a.happened[drawn.step.name]++
	return drawn.site, drawn.step
}

// suffer takes a step, lets the nodes act on it and the clients write, and judges.
func (a *accidentSite) suffer(name string, step func()) {
	a.history = append(a.history, a.prefix()+name)
	a.note("")
	step()
	for _, site := range a.bothSites() {
		site.supervise()
		site.write()
		site.readStatus()
	}
	a.checkRecoverable()
	a.random = rand.New(rand.NewPCG(a.seed, uint64(len(a.history))))
}

// clearUp ends a seed as an operator ends a bad day. Most of what destroys data happens only once
// the cluster works again.
func (a *accidentSite) clearUp() {
	for _, site := range a.bothSites() {
		site.suffer("all that is left starts", func() {
			site.reconnect()
			site.endOutage()
			site.start(site.in(down)...)
		})
		for range 2 {
			site.suffer(followAdvice, func() {
				site.followRefusals()
				site.followStatus()
			})
		}
	}
	a.suffer("wait", func() { a.wait(accidentPatience) })
}

// write tries a new key in each keyspace, at a node on each side of a partition.
func (a *accidentSite) write() {
	for _, side := range [][]flotilla.NodeID{a.in(up), a.in(cutOff)} {
		for _, name := range accidentNames {
			if len(side) > 0 {
				a.writeTo(oneOf(a.crossing, side...), name)
			}
		}
	}
}

func (a *accidentSite) writeTo(id flotilla.NodeID, name string) {
	key, kv := a.nextKey(), pb.NewKVClient(a.owner(id, &tenant{name: name}))
	_, err := kv.Put(a.within(putTimeout), &pb.PutRequest{Key: []byte(key), Value: []byte(key)})
	if err == nil {
		group, _ := a.cluster.Node(id).Host.View().Keyspace(name)
		a.acknowledged(key, name, group)
	}
}

// stop kills those of the nodes that run.
func (a *accidentSite) stop(ids ...flotilla.NodeID) {
	for _, id := range ids {
		if a.cluster.Node(id) != nil {
			a.kill(id)
		}
	}
}

// start starts nodes as `flotilla serve` does, which opens a superseded directory once more.
func (a *accidentSite) start(ids ...flotilla.NodeID) {
	for _, id := range ids {
		err := a.cluster.TryRestart(id)
		if errors.Is(err, flotilla.ErrSuperseded) {
			err = a.cluster.TryRestart(id)
		}
		if err != nil {
			a.refused(id, err)
			continue
		}
		delete(a.refusals, id)
		a.started(id)
		if slices.Contains(a.isolated, id) {
			a.nodes[id] = cutOff
		}
	}
	a.dropOperators()
}

func (a *accidentSite) refused(id flotilla.NodeID, err error) {
	a.refusals[id] = err
	if a.isWaiting(id) {
		a.note("(node %d waits)", id)
		return
	}
	a.note("(node %d: %.200s)", id, strings.NewReplacer(a.disks[id].dir, "DIR", "\n", "; ").Replace(err.Error()))
	a.happened["a node refuses"]++
}

// isWaiting reports whether a node's last start has ended only because the test could wait no
// longer for its admission. A real node would still be asking.
func (a *accidentSite) isWaiting(id flotilla.NodeID) bool {
	return errors.Is(a.refusals[id], context.DeadlineExceeded)
}

// supervise lets an election pass. It then does for each node that has failed what `flotilla serve`
// does: it starts a superseded one again, and ends any other.
func (a *accidentSite) supervise() {
	a.awaitElections()
	for _, id := range a.cluster.Running() {
		err := a.cluster.Node(id).Host.Err()
		if err == nil {
			continue
		}
		a.kill(id)
		if errors.Is(err, flotilla.ErrSuperseded) {
			a.note("(node %d rejoins)", id)
			a.happened["a node rejoins"]++
			a.start(id)
		} else {
			a.refused(id, err)
		}
	}
}

// wait supervises the nodes for some time.
func (a *accidentSite) wait(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		a.supervise()
	}
}

func (a *accidentSite) isolate(side ...flotilla.NodeID) {
	a.isolated = side
	a.cutOff(side)
}

// reconnect ends the site's partition, if it has one.
func (a *accidentSite) reconnect() {
	if a.partitioned() {
		a.isolated = nil
		a.endPartition()
	}
}

// drawSome returns one, several or all of the nodes.
func (a *accidentSite) drawSome(among []flotilla.NodeID) []flotilla.NodeID {
	n := oneOf(a.crossing, 1, 1, 1+a.random.IntN(len(among)), len(among))
	ids := someOf(a.crossing, n, among)
	a.note("%v", ids)
	return ids
}

func (a *accidentSite) members() []flotilla.NodeID { return a.in(up, cutOff, down) }

// whenever returns the weight function of an accident.
func whenever(weight int, applies func(*accidentSite) bool) func(*accidentSite) int {
	return func(a *accidentSite) int { return weightIf(applies(a), weight) }
}

func anyTime(*accidentSite) bool { return true }

var nodeAccidents = []accident{
	{"crash", whenever(6, func(a *accidentSite) bool { return len(a.in(up)) > 1 }), func(a *accidentSite) {
		a.stop(a.drawNode(a.in(up)))
	}},
	{
		"start",
		func(a *accidentSite) int { return weightIf(len(a.in(down)) > 0, 8+weightIf(!a.runs(), 40)) },
		func(a *accidentSite) { a.start(a.drawSome(a.in(down))...) },
	},
	// Those that start have missed the writes since they stopped.
	{"the nodes change places", whenever(12, func(a *accidentSite) bool {
		return a.runs() && len(a.in(down)) > 0
	}), func(a *accidentSite) {
		behind := a.in(down)
		a.stop(a.drawSome(a.in(up))...)
		a.start(behind...)
	}},
	{"partition", whenever(4, func(a *accidentSite) bool {
		return !slices.ContainsFunc(a.sites, (*crossing).partitioned) && len(a.in(up)) > 2
	}), func(a *accidentSite) {
		a.isolate(someOf(a.crossing, 1+a.random.IntN(len(a.in(up))-1), a.in(up))...)
	}},
	{"heal", whenever(10, (*accidentSite).partitioned), (*accidentSite).reconnect},
	{"wait", whenever(4, anyTime), func(a *accidentSite) { a.wait(2 * accidentPatience) }},
}
