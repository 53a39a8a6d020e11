package heartbeat

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

const second Millis = 1000

// play gives w one look a second, each with a leader. A word is a token, or "-" for no beat, or "!"
// for a read that fails. Its suffix may be "=" for Own, "<" for Earlier, "." for a beat that is
// marked as stopped, "?" for a look without a leader, and "*" for looks during a whole lapse.
func play(words string) Watch {
	var w Watch
	var now Millis
	for word := range strings.FieldsSeq(words) {
		token := strings.TrimRight(word, "=<.?*")
		has := func(suffix string) bool { return strings.Contains(word[len(token):], suffix) }
		look := Look{Token: strings.Trim(token, "-"), IsStopped: has("."), HasLeader: !has("?")}
		if has("=") {
			look.Origin = Own
		} else if has("<") {
			look.Origin = Earlier
		}
		looks := Millis(1)
		if has("*") {
			looks += Lapse / second
		}
		for range looks {
			now += second
			look.Began, look.Ended = now, now
			if token == "!" {
				w = w.Fail()
			} else {
				w = w.Next(look)
			}
		}
	}
	return w
}

func (w Watch) mayWrite() bool { return w.IsFree() && w.Exclusion() == NotExcluded }

func (w Watch) describe() string {
	switch {
	case w.mayWrite():
		return "writes"
	case w.IsWaiting():
		return "waits"
	case w.Exclusion() == AsCutOff:
		return "is cut off"
	}
	return "is excluded"
}

func TestRules(t *testing.T) {
	for words, want := range map[string]string{
		"-":              "writes",
		"a=":             "writes",
		"a.":             "writes",
		"a":              "waits",
		"a<":             "waits",
		"a*":             "writes",
		"a !* a":         "waits",
		"a a.":           "waits",
		"a -":            "waits",
		"a a.*":          "writes",
		"a b*":           "writes",
		"a b a b a*":     "writes",
		"a b c.*":        "writes",
		"a< b< c< d<*":   "writes",
		"a= b<":          "writes",
		"a= b":           "waits",
		"a= b c":         "is excluded",
		"a b c*":         "is excluded",
		"a b c c.":       "is excluded",
		"a b c d=":       "writes",
		"a b c= d*":      "writes",
		"a? b? c?*":      "is cut off",
		"a? b? c? c":     "waits",
		"a? b? c?* c":    "writes",
		"a? b? c? c d e": "is excluded",
	} {
		if got := play(words).describe(); got != want {
			t.Errorf("after %q the node %s, want that it %s", words, got, want)
		}
	}
}

func TestBeatsUnderEarlierKeysAreOld(t *testing.T) {
	w := Watch{}.Next(Look{Token: "c", Generation: 7, Origin: Own})
	w = w.Next(Look{Token: "b", Generation: 6, HasLeader: true})
	w = w.Next(Look{Token: "a", HasLeader: true})
	if !w.IsWaiting() {
		t.Errorf("the node %s", w.describe())
	}
}

// An operator's command must go by what happens during it, also at a node that is excluded.
func TestAwaitNeedsItsOwnProof(t *testing.T) {
	errEnd := errors.New("no more looks")
	for words, want := range map[string]string{"c": "ends", "c d": "ends", "c d e": "runs", "c d d*": "is free"} {
		before, rest := "a b c", strings.Fields(words)
		look := func() (Watch, error) {
			if len(rest) == 0 {
				return Watch{}, errEnd
			}
			before, rest = before+" "+rest[0], rest[1:]
			return play(before), nil
		}
		got := "is free"
		if _, runs, err := Await(look, func() error { return nil }, Watch.IsFree); runs {
			got = "runs"
		} else if errors.Is(err, errEnd) {
			got = "ends"
		}
		if got != want {
			t.Errorf("%q: %s, want %s", words, got, want)
		}
	}
}

// world is a bucket with one heartbeat, on a clock that goes in seconds.
type world struct {
	dice   *rand.Rand
	now    Millis
	stored Look
	// underWay has the uploads by the time at which the bucket stores them.
	underWay map[Millis][]Look
	tokens   int
}

// process is one run of a cluster. disk has the tokens that its disks know.
type process struct {
	Watch
	own, disk map[string]bool
	last      string
	sentAt    Millis
}

func eachSeed(t *testing.T, test func(*world) error) {
	for seed := range uint64(300) {
		w := &world{dice: rand.New(rand.NewPCG(seed, 0)), now: Interval, underWay: map[Millis][]Look{}}
		if err := test(w); err != nil {
			t.Fatalf("seed %d, after %d s: %v", seed, w.now/second, err)
		}
	}
}

func start(disk map[string]bool) *process {
	p := &process{own: map[string]bool{}, disk: map[string]bool{}}
	maps.Copy(p.disk, disk)
	return p
}

func (w *world) oneIn(n int) bool { return w.dice.IntN(n) == 0 }

// tick lets a second pass, in which the bucket stores the uploads that are due in any order.
func (w *world) tick() {
	w.now += second
	if due := w.underWay[w.now]; len(due) > 0 {
		w.stored = due[w.dice.IntN(len(due))]
	}
}

// storeLate stores the beat up to three times within five minutes, or never.
func (w *world) storeLate(beat Look) {
	for range w.dice.IntN(4) {
		limit := []int{5, 40, 300}[w.dice.IntN(3)]
		at := w.now + second*Millis(1+w.dice.IntN(limit))
		w.underWay[at] = append(w.underWay[at], beat)
	}
}

func (w *world) storeNow(beat Look) { w.stored = beat }

func (w *world) look(p *process) {
	look := w.stored
	look.HasLeader, look.Began, look.Ended = true, w.now, w.now
	if p.own[look.Token] {
		look.Origin = Own
	} else if p.disk[look.Token] {
		look.Origin = Earlier
	}
	p.Watch = p.Next(look)
}

// lookAndBeat is a second in the life of p. It gives a beat that is due to upload.
func (w *world) lookAndBeat(p *process, upload func(Look)) {
	w.look(p)
	if p.mayWrite() && w.now-p.sentAt >= Interval {
		w.tokens++
		p.last, p.sentAt = fmt.Sprint(w.tokens), w.now
		p.own[p.last], p.disk[p.last] = true, true
		upload(Look{Token: p.last})
	}
}

// The cluster crashes and stops at random, while any of its uploads is late, lost or repeated.
func TestClusterThatIsAloneIsNeverExcluded(t *testing.T) {
	mostLate := 0
	eachSeed(t, func(w *world) error {
		p, late := start(nil), map[string]bool{}
		for range 900 {
			w.tick()
			switch {
			case w.oneIn(60):
				if p.last != "" && w.oneIn(2) {
					w.storeLate(Look{Token: p.last, IsStopped: true})
				}
				p, late = start(p.disk), map[string]bool{}
			case w.oneIn(40):
				p.Watch = p.Fail()
			default:
				wrote := p.mayWrite()
				w.lookAndBeat(p, w.storeLate)
				if p.Exclusion() != NotExcluded || (wrote && !p.mayWrite()) {
					return fmt.Errorf("the cluster %s", p.describe())
				}
				if p.IsWaiting() {
					late[w.stored.Token] = true
					mostLate = max(mostLate, len(late))
				}
			}
		}

		lastUpload := slices.Max(slices.Collect(maps.Keys(w.underWay)))
		for end := max(w.now, lastUpload) + Lapse + second; w.now < end; {
			w.tick()
			w.lookAndBeat(p, w.storeNow)
		}
		if !p.mayWrite() {
			return fmt.Errorf("with a quick bucket, the cluster %s", p.describe())
		}
		return nil
	})
	if mostLate < 5 {
		t.Errorf("no process has waited through more than %d beats", mostLate)
	}
}

// The disks may lack the tokens. One stalled beat and its mark still prove nothing.
func TestOneLateUploadExcludesNobody(t *testing.T) {
	eachSeed(t, func(w *world) error {
		w.storeNow(Look{Token: "stored"})
		for _, beat := range []Look{{Token: "stored"}, {Token: "stalled"}} {
			w.storeLate(beat)
			beat.IsStopped = true
			w.storeLate(beat)
		}
		p := start(nil)
		for range 400 {
			w.lookAndBeat(p, w.storeLate)
			w.tick()
		}
		if !p.mayWrite() {
			return fmt.Errorf("the cluster %s", p.describe())
		}
		return nil
	})
}

// The original stores at least every other beat in time, which is what the lapse allows for. Its
// other uploads are late, lost or repeated, and it restarts cleanly. The clone is copied at any
// time, and its reads fail at random.
func TestCloneBesideItsOriginalIsKeptOut(t *testing.T) {
	eachSeed(t, func(w *world) error {
		original, wasLate := start(nil), true
		upload := func(beat Look) {
			w.storeLate(beat)
			wasLate = !wasLate && w.oneIn(2)
			if !wasLate {
				w.storeNow(beat)
			}
		}
		run := func() {
			w.tick()
			if !wasLate && w.stored.Token == original.last && w.oneIn(30) {
				mark := Look{Token: original.last, IsStopped: true}
				w.storeLate(mark)
				w.storeNow(mark)
				original = start(original.disk)
			}
			w.lookAndBeat(original, upload)
		}

		for range 1 + w.dice.IntN(100) {
			run()
		}
		clone := start(original.disk)
		// A clone whose first look finds the mark of a shutdown cannot know that it is one.
		for wait := w.dice.IntN(100); wait > 0 || w.stored.IsStopped; wait-- {
			run()
		}
		for range 300 {
			w.look(clone)
			if w.oneIn(20) {
				clone.Watch = clone.Fail()
			}
			if clone.mayWrite() || !original.mayWrite() {
				return fmt.Errorf("the clone %s, and the original %s", clone.describe(), original.describe())
			}
			run()
		}

		for range 400 {
			w.tick()
			w.look(clone)
			if clone.Exclusion() != ByCluster {
				return fmt.Errorf("after the end of its original, the clone %s", clone.describe())
			}
		}
		return nil
	})
}
