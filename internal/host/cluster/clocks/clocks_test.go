package clocks

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/format/level"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
)

// network has the handler of each node that runs.
type network map[wire.NodeID]peerrpc.Func

func (n network) Call(ctx context.Context, to wire.NodeID, _ string, request []byte) ([]byte, error) {
	return n[to](ctx, 0, request)
}

// node is a Memory whose wall clock is wrong by off.
type node struct {
	*Memory
	id    wire.NodeID
	net   network
	dir   string
	level level.Level
	off   time.Duration
}

func newNode(t *testing.T, net network, off time.Duration) *node {
	n := &node{id: wire.NodeID(len(net) + 1), net: net, dir: t.TempDir(), level: level.MinServing, off: off}
	n.start()
	return n
}

func (n *node) Handle(_ string, handler peerrpc.Func) { n.net[n.id] = handler }

// start starts the node from what it has saved, as after a crash.
func (n *node) start() {
	n.Memory = Load(Config{
		Dir:     n.dir,
		Level:   func() level.Level { return n.level },
		Wall:    func() time.Time { return time.Now().Add(n.off) },
		Peers:   n.net,
		Reached: func() []wire.NodeID { return slices.Collect(maps.Keys(n.net)) },
	})
	n.Serve(n)
	n.Now()
}

// expiresAfter returns how many hours pass until a deadline, which was set a day ahead, is over.
// each is called before every hour.
func (n *node) expiresAfter(t *testing.T, deadline time.Time, each func()) (hours int) {
	for ; hours < 100 && n.Slowest(t.Context(), day).Before(deadline); hours++ {
		each()
		time.Sleep(time.Hour)
		n.Now()
	}
	return hours
}

func TestADayLastsADayWhateverTheClocksDo(t *testing.T) {
	for name, tc := range map[string]struct {
		// off is the error of the clock that sets the deadline. then happens right afterwards, and
		// returns the node that judges the deadline.
		off  time.Duration
		then func(t *testing.T, n *node) *node
	}{
		"the clock is right":    {0, func(_ *testing.T, n *node) *node { return n }},
		"the clock steps ahead": {0, func(_ *testing.T, n *node) *node { n.off = year; return n }},
		"the clock was behind":  {-year, func(_ *testing.T, n *node) *node { n.off = 0; return n }},
		"the node starts with a clock that is ahead": {0, func(_ *testing.T, n *node) *node {
			n.off = year
			n.start()
			return n
		}},
		"the node is off for a month": {0, func(_ *testing.T, n *node) *node {
			time.Sleep(30 * day)
			n.start()
			return n
		}},
		"a new node joins after all clocks have stepped": {0, func(t *testing.T, n *node) *node {
			n.off = year
			return newNode(t, n.net, year)
		}},
		"a peer was behind, and is gone": {-year, func(t *testing.T, n *node) *node {
			judge := newNode(t, n.net, 0)
			judge.Slowest(t.Context(), day)
			delete(n.net, n.id)
			return judge
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(2 * year)
				n := newNode(t, network{}, tc.off)
				deadline := n.Now().Add(day)
				if hours := tc.then(t, n).expiresAfter(t, deadline, func() {}); hours != 24 {
					t.Errorf("a day is over after %d hours", hours)
				}
			})
		})
	}
}

func TestTimePassesForANodeThatKeepsRestarting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, network{}, 0)
		deadline := n.Now().Add(day)
		n.off = year
		if hours := n.expiresAfter(t, deadline, n.start); hours != 24 {
			t.Errorf("a day is over after %d hours", hours)
		}
	})
}

func TestAWrongClockIsForgottenAfterThePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, network{}, -year)
		n.off = 0
		time.Sleep(day + time.Second)
		if got := n.Slowest(t.Context(), day); !got.Equal(time.Now()) {
			t.Errorf("things expire by %v at %v", got, time.Now())
		}
	})
}

func TestBelowTheLevelOfTheFileAStepIsHeededAndNothingIsStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		needed, _ := level.OfFormat(File, 1)
		n := &node{id: 1, net: network{}, dir: t.TempDir(), level: needed - 1}
		n.start()
		deadline := n.Now().Add(day)
		n.off = year
		if hours := n.expiresAfter(t, deadline, func() {}); hours != 24 {
			t.Errorf("a day is over after %d hours", hours)
		}
		if _, err := os.Stat(filepath.Join(n.dir, File)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the file: %v", err)
		}
	})
}

func TestBoundedListIsNeverAheadOfAllSightings(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var list sightings
	var all []sighting
	for uptime := range int64(1000) {
		s := sighting{offset: uptime*1000 + random.Int64N(3000), at: uptime}
		all = append(all, s)
		list.add(s)

		period := random.Int64N(uptime + 1)
		for _, seen := range all[uptime-period:] {
			if got := list.slowest(uptime, period); got > uptime+seen.offset {
				t.Fatalf("%d at %d for the period %d, although %+v was seen", got, uptime, period, seen)
			}
		}
	}
	if len(list) > maxSightings {
		t.Errorf("%d clocks are remembered", len(list))
	}
}
