package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/cluster/voters"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// historyService tells a node that the folder has another history, and answers with what that node knows of the folder.
var historyService = peerrpc.NewService("backup.history", peerrpc.Record[historyNews](&codec), peerrpc.Record[historyNews](&codec))

// longestLeap is by how much the time of day may outrun the node's own timers. A machine that is reverted with its memory sees more.
const longestLeap = 10 * time.Second

// historyNews is a call of historyService, and its answer.
type historyNews struct {
	Series uint64
	// Followed has the series that the node has followed since it started, and the last one before.
	Followed []uint64
	Listed   bool
	Doubts   []doubt
	Fork     string `cut:"text"`
}

// history keeps a cluster whose disks were all reverted from shipping into the future that it has lost. Nothing on such disks looks
// wrong, so the folder is the only witness.
//
//  1. A node ships and tidies nothing until it has listed the folder, or has taken over the result from a running peer.
//  2. A group of which the folder has more than any node remembers is in doubt. It waits until its log proves to have that too.
//     A group that the catalog here cannot have had is in doubt until group 0 confirms that catalog.
//  3. Once a node has found a fork, it ships nothing more to that folder. It leaves a mark there, because the logs show the fork only for a while.
type history struct {
	mu sync.Mutex
	of place
	// woke is when the node began to follow that place, or last saw the time leap. pulse is when it last looked for a leap.
	woke, pulse time.Time
	listed      time.Time
	doubts      map[flotilla.GroupID]doubt
	// fork says what shows that the folder has another history.
	fork string
}

// lockHistory returns the present settings, and the history of their folder. The caller unlocks that.
func (s *Shipper) lockHistory() (*history, catalog.Backup) {
	h := &s.history
	h.mu.Lock()
	b, now := s.host.View().Backup(), time.Now()
	if placeOf(b) != h.of {
		h.of, h.fork, h.pulse = placeOf(b), "", time.Time{}
	}
	if h.pulse.IsZero() || now.Round(0).Sub(h.pulse)-now.Sub(h.pulse) > longestLeap {
		h.woke, h.listed, h.doubts = now, time.Time{}, map[flotilla.GroupID]doubt{}
	}
	h.pulse = now
	return h, b
}

// learn takes what is news of the present series, and returns all that this node knows.
func (s *Shipper) learn(news historyNews) historyNews {
	h, b := s.lockHistory()
	defer h.mu.Unlock()
	if news.Series == b.Series {
		if h.fork = cmp.Or(h.fork, news.Fork); news.Listed && h.listed.IsZero() {
			h.listed = time.Now()
			for _, d := range news.Doubts {
				if was, twice := h.doubts[d.Last.Group]; !twice || !isStranger(s.host.View(), was.Last) { // a group may have two names
					h.doubts[d.Last.Group] = d
				}
			}
		}
	}
	var followed []uint64
	for series := range s.everFollowed.Range {
		followed = append(followed, series.(uint64))
	}
	return historyNews{b.Series, followed, !h.listed.IsZero(), slices.Collect(maps.Values(h.doubts)), h.fork}
}

func (s *Shipper) serveHistory(_ context.Context, _ flotilla.NodeID, news historyNews) (historyNews, error) {
	s.followSeries()
	return s.learn(news), nil
}

func (s *Shipper) exchangeHistory(ctx context.Context, news historyNews) historyNews {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	for _, answer := range historyService.Gather(ctx, s.host, s.host.Reached(), news) {
		s.learn(answer)
	}
	return s.learn(news)
}

// ownsFolder reports whether this node may write to the folder. For a while a doubt about one replica holds up all, because a fork in one
// group is a fork in all. A group whose majority is out of reach cannot settle its doubt, so it holds up no other.
func (s *Shipper) ownsFolder() bool {
	reached := s.host.Reached()
	h, _ := s.lockHistory()
	defer h.mu.Unlock()
	for g, d := range h.doubts {
		if isStranger(s.host.View(), d.Last) {
			g = wire.MetadataGroup
		}
		if r, here := s.host.Replica(g); here && r.Err == nil && hasMajority(r.Voters, reached) && time.Since(h.listed) < doubtAfter {
			return false
		}
	}
	return !h.listed.IsZero() && h.fork == ""
}

func hasMajority(ids, reached []flotilla.NodeID) bool {
	return voters.Count(ids, func(id flotilla.NodeID) voters.Facts { return voters.Facts{Down: !slices.Contains(reached, id)} }).HasQuorum()
}

func (s *Shipper) inDoubt(g flotilla.GroupID) bool {
	s.history.mu.Lock()
	defer s.history.mu.Unlock()
	_, found := s.history.doubts[g]
	return found
}

// checkHistory does what is left to do for ownsFolder. After a fork it has the cluster begin another life, if its level allows that.
func (s *Shipper) checkHistory(ctx context.Context, t *target) error {
	known := s.learn(historyNews{})
	if known.Series != t.settings.Series {
		return nil
	}
	if !known.Listed && known.Fork == "" {
		s.askForAll(ctx, t)
		if known = s.exchangeHistory(ctx, historyNews{}); !known.Listed && known.Fork == "" {
			news, err := s.listHistory(ctx, t)
			if err != nil {
				return err
			}
			known = s.learn(news)
		}
		s.loadRoll(ctx, t)
	}
	if known.Fork == "" {
		if known.Fork = s.settleDoubts(ctx, t, known.Doubts); known.Fork == "" {
			return nil
		}
	}
	s.exchangeHistory(ctx, historyNews{Series: t.settings.Series, Fork: known.Fork})
	err := fmt.Errorf("the backup has another history of this cluster: %s", known.Fork)
	if !t.forkMarked {
		bounded, cancel := context.WithTimeout(ctx, shipInterval)
		defer cancel()
		t.forkMarked = t.bucket.Put(bounded, fmt.Sprint(forksFolder(t.cluster), t.settings.Series), strings.NewReader(clock(time.Now().UnixMilli()))) == nil
	}
	if s.leads(wire.MetadataGroup) && s.mayBeginLife() {
		err = errors.Join(err, s.beginLife(ctx, *t))
	}
	return err
}

func (s *Shipper) leads(g flotilla.GroupID) bool {
	r, _ := s.host.Replica(g)
	return r.Leader == s.host.NodeID() && r.Err == nil
}

// listHistory finds the last piece of each group in the folder. If the catalog cannot have led to a group's end, it takes that instead.
func (s *Shipper) listHistory(ctx context.Context, t *target) (historyNews, error) {
	ctx, cancel := s.whileFollowed(ctx, t.settings)
	defer cancel()
	h, _ := s.lockHistory()
	woke := h.woke.UnixMilli()
	h.mu.Unlock()
	news := historyNews{Series: t.settings.Series, Listed: true}
	for _, err := range t.bucket.List(ctx, forksFolder(t.cluster)) {
		news.Fork = "that was found before"
		return news, err
	}
	err := t.eachGroup(ctx, func(l *life) error {
		last := slices.MaxFunc(l.pieces, func(a, b piece) int { return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.Last, b.Last)) })
		if ends := l.ofKind(kindEnded); len(ends) > 0 && isStranger(s.host.View(), ends[0].extent) {
			last = ends[0]
		}
		news.Doubts = append(news.Doubts, doubt{last.extent, woke})
		if l.checkRevisions() != nil {
			news.Fork = "it is mixed in keyspace " + last.Name
		}
		return nil
	})
	return news, err
}

// isStranger reports whether no past of the catalog can have led to a piece.
func isStranger(view *catalog.View, e extent) bool {
	g, found := view.FindGroup(e.Group)
	passing := g.Until != 0 || strings.Contains(e.Name, "-restoring-")
	return !isDeleted(view, e.Group) && (!found || e.Kind == kindEnded || g.Name != e.Name && !passing)
}

func (e extent) subject() string {
	if e.Name == "" {
		return fmt.Sprint("group ", e.Group)
	}
	return "keyspace " + e.Name
}

// eachGroup visits what the folder has of each group, in packs or sorted, as a restore would find it.
func (t *target) eachGroup(ctx context.Context, visit func(*life) error) error {
	// If the marker can be read, a pack that cannot counts as absent and stops nothing.
	r := &Reader{bucket: patient{t.bucket}, cluster: t.cluster, marker: bucket.Object{Key: clustersFolder + t.cluster.String()}}
	if err := r.eachKeyspace(ctx, "", visit); err != nil {
		return err
	}
	return eachLife(ctx, t.bucket, t.cluster, groupsFolder(t.cluster), visit)
}

// whileFollowed returns a context for long work, which ends when the settings change. So a bucket that hangs can be left for another.
func (s *Shipper) whileFollowed(ctx context.Context, b catalog.Backup) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, tidyTimeout)
	s.tasks.Go(func() {
		for view := range s.host.Topology(ctx) {
			if !view.Backup().Equal(b) {
				cancel()
			}
		}
	})
	return ctx, cancel
}
