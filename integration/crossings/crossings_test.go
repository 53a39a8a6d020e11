//go:build integration

package crossings

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/textutil"
)

var (
	firstCrossingSeed = flag.Uint64("crossing-seed", 1, "first seed of each test that has seeds")
	crossingSeeds     = flag.Uint64("crossing-seeds", 0, "how many seeds they run; 0 means a few, and more with the tag long")
	crossingLength    = flag.Int("crossing-steps", 12, "how many steps a seed of TestCrossings draws")
	crossingSites     = flag.Int("crossing-sites", 0, "how many sites each seed of TestCrossings has; 0 means two in every fifth seed")
	crossingAdvice    = flag.Int("crossing-advice", 1, "how often a seed of TestCrossings follows the advice of the status at its end")
	crossingLog       = flag.Bool("crossing-log", false, "print the steps and the logs of the nodes")
	rightsRounds      = flag.Int("rights-rounds", 1, "how often a seed of TestClientsKeepTheirKeyspaceAndRights goes through all its steps")
)

// notDrawn has the reason for each operation that no step carries out.
var notDrawn = map[*ops.Op]string{
	ops.JoinToken:           "it needs the CA's key at a node, and only obtains the certificate with which a node then joins",
	ops.ReviewBackupAt.Op:   "only TestAccidents recovers from a former location of the backup",
	ops.RepeatRevocation.Op: "only a revocation that the cluster has lost is repeated, and its effect is that of ops.Revoke at an earlier time",
}

// crossingStep is one thing that an operator or a fault does to the cluster.
type crossingStep struct {
	name string
	// ops are the rows of the table that the step carries out.
	ops []*ops.Op
	// weight says how likely the step is now, for a keyspace. It is 0 if the step does not apply.
	weight func(*crossing, *tenant) int
	// do carries the step out, and changes the model as its documentation promises.
	do func(*crossing, *tenant)
}

func crossingSteps() []crossingStep {
	return slices.Concat(
		keyspaceSteps,
		rightsSteps,
		settingSteps,
		linkSteps,
		siteSteps,
		declarationSteps,
		memberSteps,
		faultSteps,
		recoverySteps,
		mistakeSteps,
		orderSteps,
		adviceSteps,
		bucketSteps,
		embedderSteps,
		namedSteps,
		asideSteps,
		reuseSteps,
	)
}

func rows(all ...*ops.Op) []*ops.Op { return all }

// weightIf returns weight if the condition holds, and otherwise 0.
func weightIf(condition bool, weight int) int {
	if condition {
		return weight
	}
	return 0
}

func TestEveryOperationIsInTheCrossings(t *testing.T) {
	var drawn []*ops.Op
	for _, s := range crossingSteps() {
		drawn = append(drawn, s.ops...)
	}
	for _, r := range crossingReads {
		drawn = append(drawn, r.op)
	}
	for op := range ops.All() {
		if is := slices.Contains(drawn, op); is == (notDrawn[op] != "") {
			t.Errorf("%q: drawn is %t, and the reason not to is %q; give it either a step in TestCrossings or a row in notDrawn",
				op.Name, is, notDrawn[op])
		}
	}
}

// eachSeed runs the seeds that the flags name, or else the default number of this tier. It returns
// how many those are.
func eachSeed(t *testing.T, quick, long uint64, run func(*testing.T, uint64)) uint64 {
	seeds := *crossingSeeds
	if seeds == 0 {
		seeds = map[bool]uint64{true: quick, false: long}[testenv.Quick()]
		if testenv.Race() { // a seed takes ten times as long
			seeds = 1
		}
	}
	for seed := *firstCrossingSeed; seed < *firstCrossingSeed+seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { run(t, seed) }) })
	}
	return seeds
}

// A seed fixes what is drawn. The nodes choose their own election timeouts, and some steps apply
// only to what has a quorum, so a repetition can take another way.
func TestCrossings(t *testing.T) {
	taken, advice, orders := map[string]int{}, newAdviceTally(), map[string]int{}
	disturbed, atTheBucket, judged := map[string]int{}, map[string]int{}, keyTally{}
	atSeals, reused, embedded := sealTally{}, reuseTally{}, embedderTally{}
	seeds := eachSeed(t, 3, 80, func(t *testing.T, seed uint64) {
		w := newCrossing(t, seed, cmp.Or(*crossingSites, 1+weightIf(seed%5 == 3, 1)), false)
		w.tally, w.disturbed, w.judged, w.atSeals = advice, disturbed, judged, atSeals
		w.reused, w.seenOfEmbedder = reused, embedded
		w.beginWithReaders(atTheBucket)
		for range *crossingLength {
			site, step, k := w.draw()
			taken[step.name]++
			site.take(step, k)
		}
		w.windDown()
		w.endAtTheBucket()
		w.orders.countInto(orders)
		t.Log(strings.Join(w.history, "; "))
	})
	t.Log("steps taken:", taken)
	t.Log("commands disturbed:", disturbed)
	atSeals.report(t, seeds)
	reused.report(t, seeds, 300)
	if isFullRun(seeds) {
		embedded.report(t, namedRecovered+memoryKind, namedRecovered+directoryKind, recoveryLostSeen, restoredWithReader)
	} else {
		embedded.report(t)
	}
	checkBucketWasTried(t, seeds, atTheBucket)
	advice.report(t, seeds)
	judged.report(t, inKeyspace)
	checkAllOrdersWereLate(t, seeds, orders)
	for _, s := range crossingSteps() {
		if isFullRun(seeds) && taken[s.name] == 0 && s.name != "inherit" {
			t.Errorf("no seed has taken the step %q", s.name)
		}
	}
}

// isFullRun reports whether a run is so long that even rare things must have happened in it.
func isFullRun(seeds uint64) bool { return seeds >= 1000 && *crossingSites == 0 }

// The model gives each client one keyspace name when the client is made. What the client may do
// follows from that keyspace alone, so any influence of another keyspace fails the test. Only
// --move-clients may give a client another name. Odd seeds run at the level of the last release.
func TestClientsKeepTheirKeyspaceAndRights(t *testing.T) {
	eachSeed(t, 1, 5, func(t *testing.T, seed uint64) {
		w := newCrossing(t, seed, 1, true)
		deck := slices.Repeat([]string{
			"create", "delete", "delete", "delete --revoke", "copy", "restore a file", "trust", "trust",
			"trust", "move clients", "distrust", "open",
			"close", "suspend", "resume", "revoke one", "revoke all", "unrevoke", "auth on", "auth on",
			"auth off", "reboot", "inherit", "create",
		}, *rightsRounds)
		w.random.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		// a step that applies to no keyspace waits until it does
		for waiting := 0; waiting < len(deck); waiting++ {
			if w.takeIfApplies(deck[waiting]) {
				deck, waiting = slices.Delete(deck, waiting, waiting+1), -1
			}
		}
	})
}

// candidates returns the keyspaces that a step applies to, and its weight.
func (w *crossing) candidates(s crossingStep) (all []*tenant, weight int) {
	if !w.runs() && !slices.Contains(whileLost, s.name) {
		return nil, 0
	}
	for _, k := range w.tenants {
		n := s.weight(w, k)
		if k.hasLink() || w.twin(k).hasLink() {
			n *= cmp.Or(crossesLinks[s.name], 1)
		}
		if n > 0 {
			all, weight = append(all, k), max(weight, n)
		}
	}
	return all, weight
}

// draw chooses the next step among those of all sites.
func (w *crossing) draw() (*crossing, crossingStep, *tenant) {
	type choice struct {
		site *crossing
		step crossingStep
	}
	var pool []*choice
	for _, site := range w.sites {
		for _, s := range slices.Concat(crossingSteps(), w.extraSteps) {
			if w.drawsOnly != nil && !slices.Contains(w.drawsOnly, s.name) {
				continue
			}
			_, weight := site.candidates(s)
			pool = append(pool, slices.Repeat([]*choice{{site, s}}, weight)...)
		}
	}
	drawn := oneOf(w, pool...)
	all, _ := drawn.site.candidates(drawn.step)
	return drawn.site, drawn.step, oneOf(w, all...)
}

func (w *crossing) takeIfApplies(name string) bool {
	step := stepIn(crossingSteps(), name)
	all, _ := w.candidates(step)
	if len(all) > 0 {
		w.take(step, oneOf(w, all...))
	}
	return len(all) > 0
}

// take carries out a step, and checks all sites. Each step has random numbers of its own, so one
// that needs more of them in a repetition does not change the rest.
func (w *crossing) take(step crossingStep, k *tenant) {
	w.history = append(w.history, w.prefix()+step.name)
	w.note("")
	if len(w.history)%2 == 1 && !w.noKeyspaces {
		w.addAnyClient()
	}
	beside := w.beginReaders(step)
	w.drawDisturbance(step, k)
	step.do(w, k)
	beside.afterStep()
	w.deliverLateOrders()
	w.check()
	beside.judge()
	w.checkAdviceHasWorked()
	if !w.noKeyspaces {
		w.checkRecoverable()
	}
	w.random = rand.New(rand.NewPCG(w.seed, uint64(len(w.history))))
}

// windDown ends the faults, so that no seed ends with a loss that nothing has looked at. It
// then follows the advice for something that they have left behind.
func (w *crossing) windDown() {
	for _, name := range []string{
		"the site returns", "heal", "bucket returns", "cluster recover", "reconnect the sites",
	} {
		for _, site := range w.sites {
			if name != "cluster recover" || site.lacksQuorum() {
				site.takeIfApplies(name)
			}
		}
	}
	for _, site := range filtered(w.sites, (*crossing).runs) {
		site.recallSubscribers()
	}
	for range *crossingAdvice {
		oneOf(w, w.sites...).takeIfApplies(followAdvice)
	}
}

// prefix names the site in a message, if there are two.
func (w *crossing) prefix() string {
	if w.other == nil {
		return ""
	}
	return w.name + ": "
}

// note adds details to the history of the present step.
func (w *crossing) note(format string, args ...any) {
	last := &w.history[len(w.history)-1]
	*last = strings.TrimSpace(*last + " " + fmt.Sprintf(format, args...))
	if *crossingLog {
		w.t.Logf("STEP %d: %s", len(w.history)-1, *last)
	}
}

// must ends the seed if err is not nil, and says how to repeat it.
func (w *crossing) must(err error) {
	w.t.Helper()
	if err == nil {
		return
	}
	var steps strings.Builder
	for i, s := range w.history {
		fmt.Fprintf(&steps, "\n%3d %s", i, s)
	}
	w.t.Fatalf("%s%v\nseed %d, after:%s\nrepeat it: %s", w.prefix(), err, w.seed, &steps, w.repetition())
}

// repetition returns the command that runs the present seed or story again, with the same flags.
func (w *crossing) repetition() string {
	test, story, _ := strings.Cut(w.t.Name(), "/")
	words := textutil.Command{"go", "test", "-tags", "integration", "./integration/crossings", "-run"}
	if !strings.HasPrefix(story, "seed_") {
		return append(words, test+"$/"+story+"$", "-crossing-log").String()
	}

	words = append(words, test+"$", fmt.Sprint("-crossing-seed=", w.seed), "-crossing-seeds=1", "-crossing-log")
	flag.Visit(func(f *flag.Flag) {
		isReplaced := slices.Contains([]string{"crossing-seed", "crossing-seeds", "crossing-log"}, f.Name)
		if !isReplaced && !strings.HasPrefix(f.Name, "test.") {
			words = append(words, fmt.Sprintf("-%s=%s", f.Name, f.Value))
		}
	})
	return words.String()
}

func (w *crossing) failf(format string, args ...any) {
	w.t.Helper()
	w.must(fmt.Errorf(format, args...))
}

func oneOf[T any](w *crossing, all ...T) T { return all[w.random.IntN(len(all))] }

// someOf returns n of all, sorted as they were.
func someOf[T any](w *crossing, n int, all []T) (some []T) {
	for _, i := range slices.Sorted(slices.Values(w.random.Perm(len(all))[:n])) {
		some = append(some, all[i])
	}
	return some
}

func filtered[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !keep(v) })
}
