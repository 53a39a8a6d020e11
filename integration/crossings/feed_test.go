//go:build integration

package crossings

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla"
)

// subscriber is a reader of the change feed, which keeps a copy of one of the embedder's groups. It
// runs during the steps, and keeps its copy and its cursor through all of them. After a deletion it
// waits for the next group with the same name.
type subscriber struct {
	group *ownGroup
	// pauses says that it sometimes closes its iterator. It then sits out the next absentFor checks
	// at which its group works, so that the log may be compacted, or its index be used again.
	pauses    bool
	absentFor int
	// needsState says that it must call QueryAt before it can follow.
	needsState bool
	// mayBeLost says that a restore or a recovery has not had to keep the entry of its cursor.
	mayBeLost bool

	// host is where its iterator was opened, or nil if it has none. stop closes that.
	host *flotilla.Host
	stop func()

	// The iterator's goroutine changes these, and sets err last.
	mu       sync.Mutex
	commands []string
	cursor   flotilla.Cursor
	err      error
}

func (s *subscriber) state() ([]string, flotilla.Cursor, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.commands), s.cursor, s.err
}

// open follows the feed at a node. The cursor goes through its text form, as if it had been stored.
func (s *subscriber) open(ctx context.Context, host *flotilla.Host) {
	s.close()
	var after flotilla.Cursor
	if err := after.UnmarshalText(mustValue(s.cursor.MarshalText())); err != nil {
		panic(err)
	}
	s.err = nil
	ctx, cancel := context.WithCancel(ctx)
	changes := host.Group(s.group.id).Changes(ctx, after)
	ended := inBackground(func() {
		for change, err := range changes {
			s.mu.Lock()
			if err == nil {
				for _, c := range change.Commands {
					s.commands = append(s.commands, string(c.Data))
				}
				s.cursor = change.Cursor
			} else if ctx.Err() == nil {
				s.err = err
			}
			s.mu.Unlock()
		}
	})
	s.host = host
	s.stop = func() {
		cancel()
		<-ended
	}
}

func (s *subscriber) close() {
	if s.host != nil {
		s.stop()
		s.host = nil
	}
}

// subscribe gives a new group two readers. One begins at the zero cursor, and one with a query.
func (w *crossing) subscribe(g *ownGroup) {
	// The readers of the name's last group go on to this one.
	if g.name != "" && slices.ContainsFunc(w.subscribers, func(s *subscriber) bool { return s.group.name == g.name }) {
		return
	}
	queries := oneOf(w, false, true)
	w.subscribers = append(w.subscribers,
		&subscriber{group: g, needsState: queries},
		&subscriber{group: g, needsState: !queries, pauses: true},
	)
}

// pauseSubscribers is for a loss of nodes. The readers that pause stay away beyond the recovery.
func (w *crossing) pauseSubscribers() {
	time.Sleep(applyDelay) // they get the last commands
	for _, s := range filtered(w.subscribers, func(s *subscriber) bool { return s.pauses }) {
		s.close()
		s.absentFor = oneOf(w, 1, 2, 3)
	}
}

// checkSubscribers judges each reader, and then lets some pause or move to another node.
func (w *crossing) checkSubscribers() {
	for _, s := range w.subscribers {
		if s.absentFor > 0 {
			s.absentFor -= weightIf(w.feeds(s.group) || w.ownGroups[s.group.id] == nil, 1)
			continue
		}
		w.overtake(s)
		w.eventually(crossingHeartbeat, func() error { return w.checkSubscriber(s) })

		switch n := w.random.IntN(6); {
		case s.host == nil:
		case n == 0 && s.pauses:
			s.close()
			s.absentFor = oneOf(w, 1, 2, 4)
		case n == 1:
			w.seenOfEmbedder[readerMoved]++
			s.close()
			w.eventually(crossingHeartbeat, func() error { return w.checkSubscriber(s) })
		}
	}
}

// recallSubscribers ends all pauses, so that no seed ends with a cursor that nobody has tried.
func (w *crossing) recallSubscribers() {
	for _, s := range w.subscribers {
		w.overtake(s)
		w.eventually(crossingHeartbeat, func() error { return w.checkSubscriber(s) })
	}
}

// overtake writes to the group of a reader that has paused, until the log goes beyond its cursor.
// If that is from a lost history, its index then belongs to another entry.
func (w *crossing) overtake(s *subscriber) {
	if _, cursor, _ := s.state(); s.host == nil {
		w.writeBeyond(s.group, cursor.Index())
	}
}

func (w *crossing) writeBeyond(g *ownGroup, index flotilla.Index) {
	const mostCommands = 50 // an index from another restore is out of reach
	for range mostCommands {
		if _, r := w.furthest(g.id); !w.feeds(g) || r.Applied > index {
			return
		}
		w.eventually(time.Second, func() error { return w.checkOwnGroup(g) })
	}
}

// feeds reports whether a reader of the group must make progress at every node that is up.
func (w *crossing) feeds(g *ownGroup) bool {
	return w.ownGroups[g.id] != nil && w.administrable() && w.hasQuorum(g.id)
}

// checkSubscriber does for a reader what its program would, and judges the errors that it has got.
// It returns an error as long as the reader has yet to get something.
func (w *crossing) checkSubscriber(s *subscriber) error {
	if err := w.resume(s); err != nil {
		return err
	}
	time.Sleep(applyDelay)
	commands, cursor, err := s.state()
	g, isLive := s.group, w.ownGroups[s.group.id] != nil
	w.checkOrder(g, commands, "a reader")

	switch {
	case s.host == nil:
		return nil
	case err != nil:
		w.judgeFeedError(s, cursor, err)
		return fmt.Errorf("a reader of %v ends at %v with: %w", g, cursor, err)
	case w.nodes[s.host.NodeID()] != up || !w.administrable() || isLive && !w.feeds(g):
		return nil
	case !isLive:
		return fmt.Errorf("a reader at node %d is not told that %v is gone", s.host.NodeID(), g)
	case !slices.Equal(commands, g.history):
		// A command with an unknown outcome may have come late.
		return errors.Join(w.readHistory(g), fmt.Errorf("a reader at node %d has %v at %v, and no error, but %v has %v",
			s.host.NodeID(), commands, cursor, g, g.history))
	}
	s.mayBeLost = false
	w.seenOfEmbedder[readerEqual]++
	return nil
}

// resume gives a reader that has no iterator a new one at a drawn node, if it has a group to read.
func (w *crossing) resume(s *subscriber) error {
	if _, _, err := s.state(); s.host != nil {
		return nil
	} else if w.ownGroups[s.group.id] == nil && (s.needsState || flotilla.CodeOf(err) == flotilla.CodeUnknownGroup) {
		next := w.groupCalled(s.group.name)
		if next == nil || !w.feeds(next) {
			return nil
		}
		w.checkCursorIsRefused(s.cursor, next)
		s.group, s.needsState = next, true
		s.commands, s.cursor = nil, flotilla.Cursor{}
	}

	if s.needsState {
		if !w.feeds(s.group) {
			return nil
		}
		if err := w.loadState(s); err != nil {
			return err
		}
	}
	s.open(w.t.Context(), w.anyHost())
	return nil
}

// checkCursorIsRefused tries the cursor of a name's earlier group on its present one.
func (w *crossing) checkCursorIsRefused(cursor flotilla.Cursor, g *ownGroup) {
	if cursor == (flotilla.Cursor{}) {
		return
	}
	w.seenOfEmbedder[readerOfNextGroup]++
	for _, err := range w.anyHost().Group(g.id).Changes(w.ctx(), cursor) {
		// A cursor from before a restore is refused for its cluster, whichever group it names.
		mayBeOfLostCluster := w.hasRestoredIDs && errors.Is(err, flotilla.ErrCompacted)
		if flotilla.CodeOf(err) != flotilla.CodeBadRequest && !mayBeOfLostCluster {
			w.failf("%v answers the cursor %v of an earlier group with %v", g, cursor, err)
		}
	}
}

// loadState calls QueryAt while a command is under way, which the reader must then get once.
func (w *crossing) loadState(s *subscriber) error {
	g := s.group
	finish := w.beginProposal(g)
	time.Sleep(time.Duration(w.random.IntN(6)) * time.Millisecond)
	answer, cursor, err := w.anyHost().Group(g.id).QueryAt(w.within(crossingElection), nil)
	if err := errors.Join(err, finish(), w.readHistory(g)); err != nil {
		return fmt.Errorf("a reader loads %v: %w", g, err)
	}
	s.commands, s.cursor = strings.Fields(string(answer)), cursor
	s.needsState, s.mayBeLost = false, false
	return nil
}

// judgeFeedError ends the seed unless the error of a reader's iterator has a cause.
func (w *crossing) judgeFeedError(s *subscriber, cursor flotilla.Cursor, err error) {
	g, node := s.group, s.host.NodeID()
	hasStopped := w.cluster.Node(node) == nil || w.cluster.Node(node).Host != s.host || s.host.Err() != nil
	s.close()

	switch code := flotilla.CodeOf(err); {
	case errors.Is(err, flotilla.ErrCompacted):
		if at := w.nodeWithEntriesAfter(g, cursor); at != 0 && !s.mayBeLost {
			w.failf("a reader at node %d gets %q, but node %d has the entries after %v", node, err, at, cursor)
		}
		w.seenOfEmbedder[readerCompacted]++
		s.needsState = true
	case code == flotilla.CodeStopped && hasStopped:
	case code == flotilla.CodeUnknownGroup && w.ownGroups[g.id] == nil:
	default:
		w.failf("a reader of %v at node %d ends at %v with: %v", g, node, cursor, err)
	}
}

// nodeWithEntriesAfter returns a voter whose log goes on from a cursor's index, or 0. Logs lose
// only their beginnings, so that voter, or the one from which it has its log, had the entries
// earlier too.
func (w *crossing) nodeWithEntriesAfter(g *ownGroup, cursor flotilla.Cursor) flotilla.NodeID {
	_, furthest := w.furthest(g.id)
	for _, node := range filtered(w.in(up), furthest.Members.IsVoter) {
		_, last, err := w.cluster.Node(node).Host.Group(g.id).Commands(cursor.Index(), cursor.Index()+1, 1)
		if err == nil && last > cursor.Index() {
			return node
		}
	}
	return 0
}

// checkIndexIsRefused tries an index from before a restore on Group.Commands. That call knows of no
// term, so only the leap of the indexes keeps its caller from skipping commands.
func (w *crossing) checkIndexIsRefused(g *ownGroup, after flotilla.Index) {
	w.writeBeyond(g, after)
	at, _ := w.furthest(g.id)
	commands, _, err := at.Host.Group(g.id).Commands(after, math.MaxInt64, 1)
	if !errors.Is(err, flotilla.ErrCompacted) {
		w.failf("after a restore, %v goes on from the old index %d with %v and the error %v", g, after, commands, err)
	}
}

// accountSubscribers notes what a recovery or a restore means for the readers of a group, whose
// history has just been read again.
func (w *crossing) accountSubscribers(g *ownGroup, left remains, isRestore bool) {
	for _, s := range filtered(w.subscribers, func(s *subscriber) bool { return s.group == g && !s.needsState }) {
		commands, cursor, _ := s.state()
		if isRestore || !left.keptQuorum[g.id] && int64(cursor.Index()) > left.applied[g.id] {
			s.mayBeLost = true
		}
		hasLost := !hasPrefix(g.history, commands)
		if isRestore {
			if hasLost {
				w.checkIndexIsRefused(g, cursor.Index())
			}
			w.seenOfEmbedder[restoredWithReader]++
			w.seenOfEmbedder[restoreLostSeen] += weightIf(hasLost, 1)
		} else if !left.keptQuorum[g.id] {
			w.seenOfEmbedder[recoveredWithReader]++
			w.seenOfEmbedder[recoveryLostSeen] += weightIf(hasLost, 1)
		}
	}
}
