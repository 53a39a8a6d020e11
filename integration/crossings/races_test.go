//go:build integration

package crossings

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
)

var raceCommands = flag.String("race-commands", "",
	"the commands of the two operators in each race of TestRaces, as in restore/delete,create; they must suit the seed")

// raceKind is what the races of a seed are about.
type raceKind struct {
	name         string
	sites, races int
	commands     []string
}

// raceKinds has the kind of each seed, by the remainder of its number.
var raceKinds = []raceKind{
	{"keyspaces", 1, 8, forKeyspaces},
	{"keyspaces", 1, 8, forKeyspaces},
	{"members", 1, 6, forMembers},
	{"links", 2, 4, forLinks},
}

// TestRaces lets two operators give commands at once, in some races beside a mishap. Some order of
// the commands must explain the result, and the backup must have it.
func TestRaces(t *testing.T) {
	tally, atSeals := map[string]int{}, sealTally{}
	seeds := eachSeed(t, 3, 80, func(t *testing.T, seed uint64) {
		track := newRaceTrack(t, seed, raceKinds[seed%uint64(len(raceKinds))])
		track.atSeals = atSeals
		var races []*race
		for range track.kind.races {
			r := track.prepare()
			r.run()
			r.judge()
			r.countInto(tally)
			races = append(races, r)
		}
		track.checkAftermath(races)
	})
	t.Log("races:", tally)
	atSeals.report(t, seeds)
}

// raceTrack is the cluster on which the races of a seed take place, one after the other. It uses
// the crossing's connections, and none of its model. With two sites, the other has the sources.
type raceTrack struct {
	*crossing
	kind raceKind
	// exports and states have the files of two keyspaces, by the letter of their one key.
	exports, states map[string][]byte
}

func originalOf(letter string) string { return "original-" + letter }

func newRaceTrack(t *testing.T, seed uint64, kind raceKind) *raceTrack {
	w := newRun(t, seed).newSite("")
	w.program, w.history = level.Top, []string{"races of " + kind.name}
	w.adopt(etcdtest.Simulate(programContext{t, w}, w.options(3, nil)))
	w.wan.connect = w.cluster.DialTCP
	w.reachLevel()
	if kind.sites == 2 {
		w.addSite()
		w = w.other
		w.reachLevel()
	}
	w.must(w.operator().ConfigureBackup(w.ctx(), catalog.Backup{To: w.bucket}))

	track := &raceTrack{w, kind, map[string][]byte{}, map[string][]byte{}}
	for _, letter := range []string{"a", "b"} {
		w.cluster.Create(originalOf(letter))
	}
	for _, letter := range []string{"a", "b"} {
		var export, state bytes.Buffer
		group := w.createWithKey(originalOf(letter), letter)
		w.must(errOf(w.operator().ExportKeyspace(w.ctx(), originalOf(letter), &export)))
		w.must(w.machine(group).WriteState(&state))
		track.exports[letter], track.states[letter] = export.Bytes(), state.Bytes()
	}
	return track
}

func (w *crossing) dialKeyspace(id flotilla.NodeID, name string) *grpc.ClientConn {
	return w.cluster.Dial(id, name, etcdtest.WithTLS(cheapTLS(w.cluster.ClientTLS(pki.AllRights()))))
}

func (w *crossing) createWithKey(name, letter string) flotilla.GroupID {
	group := w.cluster.Create(name)
	conn := w.dialKeyspace(w.anyNode(), name)
	defer conn.Close()
	w.eventually(100*time.Millisecond, func() error { return putLetter(w.ctx(), conn, letter) })
	w.awaitCatalog()
	return group
}

// putLetter writes a key. etcd's errors do not say whether it was written.
func putLetter(ctx context.Context, conn *grpc.ClientConn, letter string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*putTimeout)
	defer cancel()
	key := []byte(writePrefix + letter)
	if _, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key, Value: key}); err != nil {
		return errors.Join(client.ErrOutcomeUnknown, err)
	}
	return nil
}

func (s storedState) letters() string {
	return strings.ReplaceAll(strings.Join(slices.Sorted(maps.Keys(s.keys)), ""), writePrefix, "")
}

// race is the commands of two operators for one name, which no other race has.
type race struct {
	*raceTrack
	dice *rand.Rand
	name string
	// members are the nodes that raceState.members describes.
	members [4]flotilla.NodeID
	source  ops.Source
	// here and there are the connections for a put to the keyspace, and to its source.
	here, there *grpc.ClientConn

	begin, end raceState
	operators  [2][]*given
	// overlapped says that the second operator has begun before the first was done.
	overlapped, hadMishap bool
	// warnedOfSilence is set by a restore whose notes say that no majority has answered.
	warnedOfSilence atomic.Bool
}

func (r *race) copyName() string { return r.name + "-copy" }

func (r *race) commands() []*given { return slices.Concat(r.operators[:]...) }

// prepare draws the beginning of the next race, and its commands.
func (track *raceTrack) prepare() *race {
	name := fmt.Sprint("race", len(track.history), "x")
	track.history = append(track.history, name)
	r := &race{raceTrack: track, dice: track.dice('r'), name: name}
	copy(r.members[:], r.in(up))
	r.members[newcomer] = flotilla.NodeID(100 + len(r.history))
	r.here = r.dialKeyspace(pick(r.dice, r.in(up)...), name)

	switch {
	case r.other != nil:
		r.prepareLink()
	case r.dice.IntN(3) > 0:
		r.createWithKey(name, "o")
	}
	if r.kind.name == "members" {
		r.giveFirst(pick(r.dice, nil, steps("add"), steps("drain 2"), steps("drain 2", "add"))...)
	}
	r.eventually(time.Second, func() (err error) {
		r.begin, err = r.observe()
		return err
	})
	r.begin.ofSource = r.begin.follows || r.begin.switched
	r.note("from %v:", r.begin)
	r.drawCommands()
	return r
}

// prepareLink makes a source. The name is then free, follows the source, or has switched.
func (r *race) prepareLink() {
	r.other.createWithKey(r.name, "o")
	r.there = r.other.dialKeyspace(pick(r.dice, r.other.in(up)...), r.name)
	r.source = ops.Source{Endpoints: r.other.urls(), Credentials: r.credentialsFor(r.name)}
	r.giveFirst(pick(r.dice, nil, steps("follow"), steps("follow"), steps("follow", "switch"))...)
}

// giveFirst gives commands before the race.
func (r *race) giveFirst(names ...string) {
	for _, name := range names {
		r.eventually(time.Second, func() error { return raceCommandCalled(name).give(r.ctx(), r, r.operator()) })
		r.awaitCatalog()
	}
}

// drawCommands gives each operator one or two. Each operator's commands would mostly succeed if the
// other did nothing, since those that are refused at once race with nothing.
func (r *race) drawCommands() {
	fixed := strings.Split(*raceCommands, "/")
	for i := range r.operators {
		var names []string
		if len(fixed) == len(r.operators) {
			names = strings.Split(fixed[i], ",")
		}
		for s, wanted := r.begin, pick(r.dice, 1, 1+i, 2); len(fixed) == 1 && len(names) < wanted; {
			name, next := pick(r.dice, r.kind.commands...), s
			if raceCommandCalled(name).apply(&next) {
				names, s = append(names, name), next
			} else if r.dice.IntN(4) == 0 {
				names = append(names, name)
			}
		}
		for _, name := range names {
			r.operators[i] = append(r.operators[i], &given{raceCommand: raceCommandCalled(name)})
		}
	}
	// The second operator begins in the course of the first one's first command.
	if len(fixed) == 1 && r.operators[0][0].span < r.operators[1][0].span {
		slices.Reverse(r.operators[:])
	}
}

// run gives the commands.
func (r *race) run() {
	seats := [2]seat{r.drawSeat(r.dice), r.drawSeat(r.dice)}
	var clients [2]*client.Client
	for i, s := range seats {
		c, err := r.dialAt(s)
		r.must(err)
		defer c.Close()
		clients[i] = c
	}

	var clock atomic.Int64
	operate := func(ctx context.Context, i int) <-chan struct{} {
		return inBackground(func() {
			for _, g := range r.operators[i] {
				ctx, cancel := context.WithTimeout(ctx, lengthy.timeout())
				g.began = clock.Add(1)
				g.err = g.give(ctx, r, clients[i])
				g.ended, g.outcome = clock.Add(1), outcomeOf(g.err)
				cancel()
			}
		})
	}

	var watching *witness
	// A standby may answer as its source.
	if r.other == nil && slices.ContainsFunc(r.commands(), func(g *given) bool { return g.replaces }) {
		watching = r.callWitness(r.name)
	}
	old := r.sealed(r.name)

	ctx, interrupt := context.WithCancel(r.t.Context())
	defer interrupt()
	within := r.operators[0][0].span
	start := drawMoment(r.dice, within)
	first := operate(ctx, 0)
	r.overlapped = r.await(start, first)
	second := operate(r.t.Context(), 1)
	r.note("one operator %v, another %v, %v", seats[0], seats[1], start)

	both := inBackground(func() {
		<-first
		<-second
	})

	r.hadMishap = r.dice.IntN(3) == 0
	seals := func(g *given) bool { return g.replaces || g.deletes }
	isAtSeal := old != 0 && slices.ContainsFunc(r.commands(), seals) && r.dice.IntN(3) == 0
	r.hadMishap = r.hadMishap || isAtSeal
	hadFault := false
	if r.hadMishap {
		m, ended := r.drawMishap(r.dice, max(brief, within-span(start.events)), seats[0].node), first
		if isAtSeal {
			asked := seats[weightIf(!slices.ContainsFunc(r.operators[0], seals), 1)].node
			m, ended = r.drawSealMishap(r.dice, sealFault(r.dice.IntN(int(sealFaults))), old, asked), both
		}
		r.note("{%v}", m)
		r.await(m.at, ended)
		m.strike(interrupt)
		watching.ask(volley...) // a node that is back may have missed the swap
		hadFault = m.site == r.crossing
	}
	<-both
	for i, commands := range r.operators {
		for _, g := range commands {
			g.besideFault, g.warnedOfSilence = hadFault, r.warnedOfSilence.Load()
			r.note("\n      operator %d, from %d to %d: %s: %v", i, g.began, g.ended, g.name, g.err)
		}
	}
	watching.judge()
}

// judge demands an order that explains the result.
func (r *race) judge() {
	for _, g := range r.commands() {
		r.checkIsNoBug(g.err)
		if g.outcome == declined && r.hadMishap { // the mishap may be the reason
			g.outcome = failed
		}
	}
	if r.hadMishap || r.kind.name == "members" {
		r.awaitQuiet()
	}
	r.eventually(time.Second, func() (err error) {
		r.noteRemovals()
		r.end, err = r.observe()
		if err == nil && !explains(r.commands(), r.begin, r.end) {
			err = fmt.Errorf("no order of the commands for %s gives %v", r.name, r.end)
		}
		return err
	})
	r.note("\n      to %v", r.end)

	_ = r.here.Close()
	if r.there != nil {
		_ = r.there.Close()
	}
	r.restoreMembers()
}

// noteRemovals stops the nodes that a race has removed.
func (track *raceTrack) noteRemovals() {
	for _, id := range track.in(up, down) {
		if track.member(id).State == catalog.NodeRemoved {
			track.awaitRemoval(id)
		}
	}
}

// restoreMembers gives the cluster three active members again, and no other.
func (r *race) restoreMembers() {
	r.eventually(time.Second, func() (err error) {
		r.noteRemovals()
		for _, id := range r.in(up) {
			if r.member(id).State != catalog.NodeActive {
				err = errors.Join(err, r.operator().UndrainNode(r.within(commandTimeout), id))
			}
		}
		return err
	})
	if r.member(r.members[newcomer]).State == catalog.NodeListed {
		r.giveFirst("remove the newcomer")
	}
	for len(r.in(up)) < newcomer {
		r.started(r.cluster.Join())
	}
	r.awaitCatalog()
}

// observe returns the present state. The error says that the cluster has not settled yet.
func (r *race) observe() (s raceState, mayPass error) {
	view := r.view()
	for i, id := range r.members {
		s.members[i] = r.member(id).State
	}
	if s.members[newcomer] == catalog.NodeListed {
		s.address = r.member(r.members[newcomer]).Addr
	}
	if r.other != nil {
		group, _ := r.other.view().Keyspace(r.name)
		if !r.other.hasQuorum(group) {
			return s, errors.New("the source has no quorum")
		}
		source := r.other.stored(group)
		s.sourceKeys, s.sourceFenced = source.letters(), source.head.Fenced()
	}

	for g := range view.Live() {
		if !strings.HasPrefix(g.Name, r.name) {
			continue
		}
		// The backup of a race works, so each deletion must end.
		if g.Stage() == stage.Deleting {
			return s, fmt.Errorf("the deletion of %s has not ended", g.Name)
		}
		if !r.hasQuorum(g.ID) {
			return s, fmt.Errorf("%s has no quorum", g.Name)
		}
		switch got := r.stored(g.ID); {
		case g.Name == r.name:
			s.exists, s.keys, s.quota = true, got.letters(), got.head.Quota == raceQuota
			s.suspended, s.open, s.audits = g.Access.Suspended, g.Access.Open, view.AuditsWrites(g.ID)
			s.follows, s.switched = got.link.Follows(), got.content().switched
		case g.Name == r.copyName():
			s.copied = withKeyspace("", got.letters())
		case g.Stage().HasLostName():
			s.replaced = withKeyspace(s.replaced, got.letters())
		case !r.wasCutShort(): // the successor of a restore that was killed stays for a day
			mayPass = fmt.Errorf("%s is left over", g.Name)
		}
	}
	if s.follows {
		if s.keys != s.sourceKeys && !s.suspended {
			mayPass = fmt.Errorf("the standby %s has the keys %q, and its source %q", r.name, s.keys, s.sourceKeys)
		}
		s.keys = ""
	}
	return s, mayPass
}

// wasCutShort reports whether a node may have ended in the middle of a command.
func (r *race) wasCutShort() bool { return r.hadMishap || len(r.in(removed)) > 0 }

// String leaves out the fields that are zero.
func (s raceState) String() string {
	var words []string
	for word, isSet := range map[string]bool{
		"exists": s.exists, "suspended": s.suspended, "open": s.open, "audits": s.audits, "quota": s.quota,
		"follows": s.follows, "switched": s.switched, "source fenced": s.sourceFenced,
		"keys=" + s.keys: s.keys != "", "replaced=" + s.replaced: s.replaced != "",
		"copied=" + s.copied: s.copied != "", "source keys=" + s.sourceKeys: s.sourceKeys != "",
		"address=" + s.address: s.address != "",
	} {
		if isSet {
			words = append(words, word)
		}
	}
	slices.Sort(words)
	return fmt.Sprintf("{%s}, members %v", strings.Join(words, ", "), s.members)
}

func (r *race) countInto(tally map[string]int) {
	tally[r.kind.name]++
	tally["overlapped"] += weightIf(r.overlapped, 1)
	tally["with a mishap"] += weightIf(r.hadMishap, 1)
}

// checkAftermath looks at all races again when the backup has had its time. The backup must give
// each name's keyspace, also after that was deleted.
func (track *raceTrack) checkAftermath(races []*race) {
	time.Sleep(shipRound)
	last := map[string]savedKeyspace{}
	for _, r := range races {
		track.eventually(time.Second, func() error {
			got, err := r.observe()
			// Later races have changed the members.
			got.members, got.address = r.end.members, r.end.address
			if err == nil && !explains(r.commands(), r.begin, got) {
				err = fmt.Errorf("no order of the commands for %s gives %v, as it is later", r.name, got)
			}
			return err
		})
		if group, exists := track.view().Keyspace(r.name); exists {
			last[r.name] = savedKeyspace{group, track.stored(group).letters()}
		}
	}
	track.eventually(shipRound, func() error { return track.checkSaved(last) })

	track.history = append(track.history, "all are deleted")
	for _, name := range slices.Sorted(maps.Keys(last)) {
		track.must(track.operator().DeleteKeyspace(track.ctx(), name))
	}
	time.Sleep(shipRound)
	track.eventually(shipRound, func() error { return track.checkSaved(last) })
}

// savedKeyspace is what the backup must give for a name.
type savedKeyspace struct {
	group flotilla.GroupID
	keys  string
}

// checkSaved fails unless the backup is sound, and gives these keyspaces.
func (track *raceTrack) checkSaved(want map[string]savedKeyspace) (mayPass error) {
	reader, err := backup.Open(track.ctx(), track.backupSource())
	if err != nil {
		return err
	}
	defer reader.Close()

	for _, name := range slices.Sorted(maps.Keys(want)) {
		s, err := reader.Restore(track.ctx(), name, backup.Moment{})
		if err != nil {
			return fmt.Errorf("the backup does not give %s: %w", name, err)
		}
		stored, err := readStored(writerOf(s))
		_ = s.Close()
		if got := (savedKeyspace{s.Group, stored.letters()}); err != nil || got != want[name] {
			return fmt.Errorf("the backup gives %+v for %s, want %+v (%v)", got, name, want[name], err)
		}
	}
	err = reader.Verify(track.ctx(), "", nil, func(v backup.Verdict) { mayPass = errors.Join(mayPass, v.Err) })
	return errors.Join(mayPass, err)
}
