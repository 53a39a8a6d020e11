package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/replica/guard"
	"flotilla/raft/wire"
)

// The survivors of a lost quorum may have been behind, and the lost nodes may have shipped what
// came later. So a recovery compares each such group with the backup first. That needs only
// listings and indexes, and so no private key.
//
// The recovery itself may have begun a new life by then. A group without a quorum is not shipped
// there, so the newest life that has anything of a keyspace has its newest state.

const (
	// reachTimeout is how long the first listing of a comparison may take. A bucket that hangs must
	// not hold a recovery up for long.
	reachTimeout = 2 * shipInterval
	// fewNames is the number of keyspaces up to which their folders are listed one by one.
	fewNames = 4
)

// groupEnd is where one life's history of a group ends.
type groupEnd struct {
	last piece
	// revision is the highest of all pieces. deleted says that the group was found deleted.
	revision int64
	deleted  bool
}

// lifeEnds is what a comparison has listed of one life.
type lifeEnds struct {
	*Reader
	earlier bool
	// forks are the recoveries that may have lost something which the life has.
	forks      []catalog.Fork
	watermarks watermarks
	// byName has the groups of each name, oldest first. Those that are not keyspaces have the
	// empty name.
	byName map[string][]groupEnd
}

// remains is a group without a quorum, and the nodes whose replicas count.
type remains struct {
	group wire.GroupID
	name  string
	nodes []wire.NodeID
	// keptUpTo, if it is not 0, stands in for the log of a node that does not describe it, as one
	// before version 0.5.
	keptUpTo wire.Index
}

// comparison has the present life first, and then the earlier ones from the newest to the oldest.
type comparison struct {
	view  *catalog.View
	lives []*lifeEnds
	// shipped has the positions that this node knew before the listing.
	shipped map[wire.GroupID]position
}

// Compare says what the backup has of groups that have lost their quorum, and which keyspaces only
// the backup knows. It changes nothing, and needs no leader of group 0. An error means that the
// backup cannot be read.
func (s *Shipper) Compare(ctx context.Context, groups []ops.Remains) (ops.BackupComparison, error) {
	var list []remains
	for _, g := range groups {
		r := remains{group: g.Group, name: g.Keyspace}
		if g.Source != wire.NoNode {
			r.nodes = []wire.NodeID{g.Source}
		}
		list = append(list, r)
	}

	c, copies, err := s.compare(ctx, list)
	if err != nil {
		return ops.BackupComparison{}, err
	}

	result := ops.BackupComparison{Copies: copies}
	for _, k := range c.lostKeyspaces() {
		// a repeat of the command finds the rest
		if k.Only && len(result.OnlyInBackup) < ops.MaxGroupsPerRequest {
			result.OnlyInBackup = append(result.OnlyInBackup, ops.GroupRecovery{
				Group:    k.Group,
				Keyspace: k.Name,
				From:     ops.FromBackup,
				Backup:   k,
			})
		}
	}
	return result, nil
}

// compare lists the backup, and returns what it has of each of the groups.
func (s *Shipper) compare(ctx context.Context, groups []remains) (*comparison, map[wire.GroupID]ops.BackupCopy, error) {
	c := &comparison{view: s.host.View()}
	if c.view.Backup().IsZero() {
		return c, nil, nil
	}

	var copies map[wire.GroupID]ops.BackupCopy
	err := s.readLives(
		ctx,
		c.view.Backup(),
		reachTimeout,
		func(ctx context.Context, t *target, lives map[wire.ClusterID]foundIncarnation) (err error) {
			err = s.listLives(ctx, t, c, lives, groups)
			if err == nil {
				copies, err = s.findCopies(ctx, c, groups)
			}
			return err
		},
	)
	if err != nil {
		return nil, nil, err
	}
	return c, copies, nil
}

// readLives lists the lives of a backup, which may take as long as reach, and then calls read. It
// returns before ctx ends even if a directory hangs, so that its caller has the time to say that
// the backup cannot be read. After an error, read may still be running.
func (s *Shipper) readLives(
	ctx context.Context,
	b catalog.Backup,
	reach time.Duration,
	read func(context.Context, *target, map[wire.ClusterID]foundIncarnation) error,
) error {
	limit := maintenanceTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = time.Until(deadline) * 3 / 4
	}

	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	done := make(chan error, 1)
	silence := time.NewTimer(reach)
	defer silence.Stop()

	go func() {
		done <- s.guard.Do(guard.NoGroup, panicLabel, func() error {
			t, err := s.open(b)
			if err != nil {
				return err
			}
			defer t.close()

			lives, err := findIncarnations(ctx, t.bucket)
			silence.Stop()
			if err != nil {
				return err
			}
			if _, registered := lives[t.cluster]; !registered && len(earlierLives(lives, t.cluster)) == 0 {
				// as at a mount point without its volume
				if has, err := hasHistory(ctx, t.bucket, t.cluster); !has {
					return cmp.Or(err, errors.New("it has nothing of this cluster"))
				}
			}
			return read(ctx, t, lives)
		})
	}()
	select {
	case err := <-done:
		if err != nil {
			return fmt.Errorf("node %d cannot read %s: %w", s.host.NodeID(), b.To, err)
		}
		return nil
	case <-silence.C:
	case <-ctx.Done():
	}
	return fmt.Errorf("node %d cannot read %s in time", s.host.NodeID(), b.To)
}

// listLives fills c. It skips an earlier life that can change no answer.
func (s *Shipper) listLives(
	ctx context.Context,
	t *target,
	c *comparison,
	found map[wire.ClusterID]foundIncarnation,
	groups []remains,
) error {
	ids := append([]wire.ClusterID{t.cluster}, earlierLives(found, t.cluster)...)
	s.followSeries()
	_, positions := s.tracker.all()
	c.shipped = map[wire.GroupID]position{}
	for _, p := range positions {
		c.shipped[p.Group] = p
	}

	forks := c.view.Recovery().Forks
	if !s.catalogHasLeader() { // this is what a recovery would record now
		forks = append(slices.Clip(forks), catalog.Fork{
			Epoch:     wire.MaxNumber,
			Shared:    c.view.Applied,
			FirstFree: wire.MaxNumber,
		})
	}

	for i, id := range ids {
		l := &lifeEnds{
			Reader:  readerOf(t.bucket, id),
			earlier: i > 0,
			byName:  map[string][]groupEnd{},
		}
		unchecked, settled, err := uncheckedForks(ctx, l.bucket, id, forks)
		if !settled {
			l.forks = unchecked
		}
		if err == nil && (len(groups) > 0 || len(l.forks) > 0) {
			err = l.list(ctx, c.view, groups)
		}
		if err != nil {
			return err
		}

		c.lives = append(c.lives, l)
		groups = slices.DeleteFunc(slices.Clone(groups), func(r remains) bool {
			_, has := l.endOf(c.view, r)
			return has
		})
	}
	// so that it knows every keyspace that the cluster itself has shipped meanwhile
	c.view = s.host.View()
	return nil
}

// list finds the end of each of the groups, and of all others too unless that costs more and tells
// nothing.
func (l *lifeEnds) list(ctx context.Context, view *catalog.View, groups []remains) (err error) {
	l.watermarks, _, err = readWatermarks(ctx, l.bucket, l.cluster)
	if err != nil {
		return err
	}

	visit := func(h *keyspaceHistory) error {
		end := groupEnd{last: h.pieces[0], deleted: len(h.ofKind(kindEnded)) > 0}
		for _, p := range h.pieces {
			// Changes are preferred to a base at the same index, because they have the time of its
			// command.
			if cmp.Or(
				cmp.Compare(p.To, end.last.To),
				cmp.Compare(endRank[p.Kind], endRank[end.last.Kind]),
				cmp.Compare(p.Last, end.last.Last),
			) > 0 {
				end.last = p
			}
			end.revision = max(end.revision, p.Revision)
		}
		l.byName[end.last.Name] = append(l.byName[end.last.Name], end)
		return nil
	}
	names := map[string]bool{"": true}
	if len(l.forks) == 0 && len(groups) <= fewNames {
		clear(names)
		for _, r := range groups {
			names[r.shippedName(view)] = true
		}
		delete(names, "")
	}

	for name := range names {
		if err := l.eachKeyspace(ctx, name, visit); err != nil {
			return err
		}
	}

	err = eachHistory(ctx, l.bucket, l.cluster, groupsFolder(l.cluster), visit)
	for _, ends := range l.byName {
		slices.SortFunc(ends, func(a, b groupEnd) int {
			return cmp.Compare(a.last.Group, b.last.Group)
		})
	}
	return err
}

var endRank = map[kind]int{kindSnapshot: 1, kindBase: 1, kindChanges: 2}

// shippedName returns the name under which the backup has the group. One that a restore has
// replaced keeps its folder.
func (r remains) shippedName(view *catalog.View) string {
	g, _ := view.FindGroup(r.group)
	return cmp.Or(g.FormerName, r.name)
}

// endOf returns where the life's history of a group ends, or that of the successor to which a lost
// change has given its name.
func (l *lifeEnds) endOf(view *catalog.View, r remains) (groupEnd, bool) {
	name := r.shippedName(view)
	if end, lost := l.lostKeyspace(view, name); lost && name == r.name && end.last.Group > r.group {
		return end, true
	}
	i := slices.IndexFunc(l.byName[name], func(end groupEnd) bool {
		return end.last.Group == r.group
	})
	if i < 0 {
		return groupEnd{}, false
	}
	return l.byName[name][i], true
}

// lostKeyspace returns the life's last keyspace of a name, and whether that has got the name by a
// change which the catalog has lost.
func (l *lifeEnds) lostKeyspace(view *catalog.View, name string) (groupEnd, bool) {
	ends := l.byName[name]
	if name == "" || len(ends) == 0 || strings.Contains(name, "-restoring-") {
		return groupEnd{}, false
	}
	end := ends[len(ends)-1]
	holder, _ := view.Keyspace(name)
	return end, !end.deleted && holder < end.last.Group && l.isLost(view, end.last.extent)
}

func (l *lifeEnds) isLost(view *catalog.View, e extent) bool {
	return slices.ContainsFunc(l.forks, func(f catalog.Fork) bool {
		return lostAt(f, view, e) != ""
	})
}

func (l *lifeEnds) copyOf(end groupEnd) ops.BackupCopy {
	c := ops.BackupCopy{
		Index:   end.last.To,
		Life:    l.Life(),
		Earlier: l.earlier,
		Name:    end.last.Name,
		Group:   end.last.Group,
		Time:    end.last.Last,
	}
	if c.Name != "" {
		c.Revision = end.revision
	}
	return c
}

// lostKeyspaces returns the keyspaces that lost changes of the catalog have created or restored,
// by name.
func (c *comparison) lostKeyspaces() (list []ops.BackupCopy) {
	newest := map[string]wire.GroupID{} // of each name in the later lives
	for _, l := range c.lives {
		for _, name := range slices.Sorted(maps.Keys(l.byName)) {
			end, lost := l.lostKeyspace(c.view, name)
			if lost && newest[name] < end.last.Group {
				k := l.copyOf(end)
				_, exists := c.view.Keyspace(name)
				k.Ahead, k.Only = true, !exists
				list = append(list, k)
			}
			newest[name] = max(newest[name], end.last.Group)
		}
	}
	return list
}

// laterCatalogs returns the lives that have a catalog with changes which a recovery may have lost,
// oldest first.
func (c *comparison) laterCatalogs() (lives []string) {
	for _, l := range slices.Backward(c.lives) {
		ends := l.byName[""]
		if len(ends) > 0 && ends[0].last.Group == wire.MetadataGroup && l.isLost(c.view, ends[0].last.extent) {
			lives = append(lives, l.Life())
		}
	}
	return lives
}

// findCopies returns the newest copy of each group that the backup has, or should have.
func (s *Shipper) findCopies(
	ctx context.Context,
	c *comparison,
	groups []remains,
) (map[wire.GroupID]ops.BackupCopy, error) {
	copies := map[wire.GroupID]ops.BackupCopy{}
	var claims []*claim
	for _, r := range groups {
		for _, l := range c.lives {
			end, has := l.endOf(c.view, r)
			shipped := l.watermarks[r.group].To
			if at := c.shipped[r.group]; !l.earlier && at.Name != "" {
				shipped = max(shipped, at.Index)
				end.revision = max(end.revision, at.Revision)
			}
			if !has {
				end.last.Group, end.last.Name = r.group, r.shippedName(c.view)
			}

			found := l.copyOf(end)
			err := l.unreadableSince(max(end.last.Last, l.watermarks[r.group].Until))
			if err != nil && r.name != "" {
				found.Doubt = err.Error()
			} else if !has && shipped == 0 {
				continue
			}

			found.Ahead = found.Doubt != "" || found.Group != r.group
			if found.Group == r.group {
				found.Index = max(found.Index, shipped)
				claims = append(claims, &claim{
					remains: r,
					from:    l.Reader,
					last:    end.last,
					upTo:    found.Index,
				})
			}
			copies[r.group] = found
			break
		}
	}

	err := s.checkClaims(ctx, claims)
	for _, x := range claims {
		found := copies[x.group]
		found.Ahead = found.Ahead || !x.held
		copies[x.group] = found
	}
	return copies, err
}
