package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
)

var (
	// farewellService tells a member that a keyspace is about to be deleted. CodeConflict refuses that.
	farewellService = peerrpc.NewService("backup.farewell", peerrpc.GroupID, peerrpc.Empty)
	// hurryService has a node do a round now.
	hurryService = peerrpc.NewService("backup.hurry", peerrpc.Empty, peerrpc.Empty)
)

const (
	// hurryTimeout is how long a deletion, or the end of the backup, waits for a round.
	hurryTimeout = time.Second
	// farewellLasts is after how long a keyspace that still serves is no longer expected to be deleted.
	farewellLasts = 2 * time.Minute
	// maxFarewellBytes bounds the commands that a node holds for all deleted keyspaces.
	maxFarewellBytes = maxPackBytes
)

// farewell has the commands that the backup lacks of a keyspace which is being deleted, because the log goes with the keyspace.
type farewell struct {
	to    place
	began time.Time
	// The commands are those of the extent, without a hole. Until the backlog is among them, it has no Kind.
	extent   extent
	tie      tie
	commands []flotilla.Command
	bytes    int
	// full says that later commands are not taken.
	full bool
	// until is the time up to which the commands are known to be all, in Unix milliseconds, or 0.
	until int64
}

// farewells has those of one node. Every replica keeps one, so the last commands outlast an outage of the bucket unless all stop during it.
type farewells struct {
	// any spares the applying of commands the lock.
	any   atomic.Bool
	mu    sync.Mutex
	of    map[flotilla.GroupID]*farewell
	bytes int
}

// set replaces the farewell of a group, or drops it if f is nil.
func (fs *farewells) set(g flotilla.GroupID, f *farewell) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if old := fs.of[g]; old != nil {
		fs.bytes -= old.bytes
	}
	if fs.of[g] = f; f == nil {
		delete(fs.of, g)
	}
	fs.any.Store(len(fs.of) > 0)
}

// copyLocked returns a copy of the commands that counts towards f, and reports whether there is room for it.
func (fs *farewells) copyLocked(f *farewell, commands []flotilla.Command) ([]flotilla.Command, bool) {
	const overhead = 48
	size := 0
	for _, c := range commands {
		size += overhead + len(c.Data)
	}
	if fs.bytes+size > maxFarewellBytes {
		return nil, false
	}
	f.bytes, fs.bytes, commands = f.bytes+size, fs.bytes+size, slices.Clone(commands)
	for i := range commands {
		commands[i].Data = bytes.Clone(commands[i].Data)
	}
	return commands, true
}

// Commands keeps what a keyspace applies between its farewell and its closing.
func (t tap) Commands(g flotilla.GroupID, batch []flotilla.Command) {
	fs := &t.farewells
	if !fs.any.Load() {
		return
	}
	m := t.node.Store().Lookup(g)
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f := fs.of[g]
	if f == nil || f.full || len(batch) > 0 && batch[len(batch)-1].Index <= f.extent.To {
		return
	}
	f.full = true // if a panic loses this batch, no later one may follow
	kept, _ := fs.copyLocked(f, batch)
	if f.full = len(kept) == 0 || m == nil || batch[0].Index <= f.extent.To; !f.full {
		f.commands, f.extent.To = append(f.commands, kept...), batch[len(batch)-1].Index
		_, f.extent.Revision = m.Latest()
	}
}

// BeforeDelete has the members of a keyspace ship or keep what the backup lacks of it. One that does not answer holds up no deletion.
func (t tap) BeforeDelete(ctx context.Context, id flotilla.GroupID) (refusal error) {
	g, _ := t.host.View().FindGroup(id)
	if t.followSeries() == 0 || g.Name == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*hurryTimeout)
	defer cancel()
	for a := range farewellService.Each(ctx, t.host, t.reachedMembers(&g), id) {
		if e, ok := errors.AsType[*wire.Error](a.Err); ok && e.Code == wire.CodeConflict {
			refusal = e
		}
	}
	return refusal
}

func (s *Shipper) reachedMembers(g *catalog.Group) []flotilla.NodeID {
	return slices.DeleteFunc(s.host.Reached(), func(node flotilla.NodeID) bool { return !g.Hosted(node) })
}

func (s *Shipper) serveFarewell(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (none peerrpc.None, _ error) {
	m := s.node.Store().Lookup(id)
	if r, here := s.host.Replica(id); m == nil || !here || r.Err != nil { // a closed replica keeps the farewell that it has
		return none, nil
	}
	f := &farewell{to: placeOf(s.host.View().Backup()), began: time.Now()}
	if s.leads(id) {
		bounded, cancel := context.WithTimeout(ctx, hurryTimeout)
		defer cancel()
		g, _ := s.host.View().FindGroup(id)
		if _, err := s.host.Group(id).Query(bounded, mvccwire.Request(mvccwire.OpSummary, nil)); err == nil && g.Until == 0 {
			f.until = f.began.UnixMilli()
		}
		latest, _ := m.Latest()
		if at, known, _ := s.ledger.position(id); !known || at.Index < latest {
			s.hurry(ctx)
		}
	}
	at, known, _ := s.ledger.position(id)
	if !known || s.inDoubt(id) {
		return none, nil
	}
	f.tie = s.tieAt(id, at.Index)
	s.farewells.set(id, f) // before Latest, so that no command falls between the two
	latest, revision := m.Latest()
	_ = s.host.Group(id).Wait(ctx, latest) // otherwise the backlog comes out short
	backlog, last, err := s.host.Group(id).Commands(at.Index, latest, maxFarewellBytes)
	if err == nil && last >= latest && s.farewells.addBacklog(f, at, backlog, last, revision) {
		return none, nil
	}
	if s.farewells.set(id, nil); !s.leads(id) {
		return none, nil
	}
	return none, &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "the backup lacks too many of its changes: " +
		"repeat this once it has caught up, or give them up with --unsafe-force"}
}

// addBacklog puts the commands from a position up to last before those that f has taken meanwhile, and reports whether they fit.
func (fs *farewells) addBacklog(f *farewell, at position, backlog []flotilla.Command, last flotilla.Index, revision int64) bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if fs.of[at.Group] != f { // a second deletion has taken over
		return true
	}
	kept, fits := fs.copyLocked(f, backlog)
	if fits {
		f.commands = append(kept, slices.DeleteFunc(f.commands, func(c flotilla.Command) bool { return c.Index <= last })...)
		f.extent = extent{Kind: kindChanges, Group: at.Group, Name: at.Name, From: at.Index, To: max(last, f.extent.To), Revision: max(revision, f.extent.Revision)}
	}
	return fits
}

// dueFarewells returns those of the keyspaces that are deleted by now, and drops those that have lost their purpose.
func (s *Shipper) dueFarewells(view *catalog.View) (list []farewell) {
	s.farewells.mu.Lock()
	all := map[flotilla.GroupID]farewell{}
	for g, f := range s.farewells.of {
		all[g] = *f
	}
	s.farewells.mu.Unlock()
	for g, f := range all {
		switch r, _ := s.host.Replica(g); {
		case f.to != placeOf(view.Backup()), !isDeleted(view, g) && r.Err == nil && time.Since(f.began) > farewellLasts:
			s.farewells.set(g, nil)
		case isDeleted(view, g) && f.extent.Kind != 0:
			list = append(list, f)
		}
	}
	return list
}

// shipFarewells stores the last commands of deleted keyspaces, and up to when each is complete then.
func (s *Shipper) shipFarewells(ctx context.Context, t *target, list []farewell) error {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	reaches := roll{}
	var panicked error
	for _, f := range list {
		if e := f.extent; e.To > e.From {
			e.First, e.Last = f.began.UnixMilli(), f.began.UnixMilli()
			err := s.guard.Persist(e.Group, troubleFarewells, func() error {
				content := encodeChanges(&e, f.commands, nil)
				return putObject(ctx, t.bucket, e.key(t.cluster), t.writer(), func(w *objectWriter) error { return w.addSmall(e, f.tie, content) })
			})
			if guard.Aborted(err) {
				panicked = err
				continue
			} else if err != nil {
				return err
			}
		}
		if s.farewells.set(f.extent.Group, nil); f.until != 0 {
			reaches.add(reach{Group: f.extent.Group, To: f.extent.To, Until: f.until})
		}
	}
	if len(reaches) == 0 {
		return panicked
	}
	return cmp.Or(s.putRoll(ctx, t, reaches), panicked)
}

// hurry has a round done now, and waits a while for its end.
func (s *Shipper) hurry(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, hurryTimeout)
	defer cancel()
	select {
	case s.hurries <- cancel:
		<-ctx.Done()
	case <-ctx.Done():
	}
}

func (s *Shipper) serveHurry(ctx context.Context, _ flotilla.NodeID, none peerrpc.None) (peerrpc.None, error) {
	s.hurry(ctx)
	return none, nil
}
