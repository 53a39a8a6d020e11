package read

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"flotilla/epoch"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// spoolReserve is the temporary disk space that a restore keeps free of its cache, as a multiple of
// the stored size of the largest keyspace. That cache is a temporary file, the spool. It holds
// packs.
const spoolReserve = 4

// ClusterRestore reads the whole cluster from the backup.
type ClusterRestore struct {
	replayer *Replayer
	// isThorough makes a plan look for its objects, although the inventory lists them.
	isThorough bool
}

// NewClusterRestore returns a ClusterRestore. A dry run sets isThorough, because it reads no
// keyspace, and so would not notice a missing object.
func NewClusterRestore(replayer *Replayer, isThorough bool) *ClusterRestore {
	return &ClusterRestore{replayer: replayer, isThorough: isThorough}
}

// Saved returns the cluster as it was at a time, group by group. The zero time stands for the
// latest state. It is for flotilla's own restore, which compares each group with other sources.
// Closing the result closes the reader.
//
// Saved works in two steps:
//  1. It makes a plan, which chooses the chain or the snapshot of each group. For that it reads the
//     listings, the catalog and the snapshots. The plan notes each problem as a remark. A remark
//     with a fault means that data is missing, and any other is a warning.
//  2. It describes each group as a saved.Group. Index is how far its state reaches, Committed how
//     far its log is known to have reached, and Lacks says in words which writes may be missing.
//
// A keyspace's data is read only when the caller opens it.
func (r *ClusterRestore) Saved(ctx context.Context, at time.Time) (*saved.Cluster, error) {
	p, err := r.PlanCluster(ctx, at, (*Plan).adoptLaterKeyspaces)
	if err != nil {
		return nil, err
	}

	// Take the backup's settings from the newest saved catalog. Otherwise a restore of an earlier
	// moment would advise the use of outdated encryption keys, or of none.
	p.Catalog.Groups[0].Backup = p.Account.Newest.Backup()
	cluster := p.catalogOnly(ctx)
	endSpool := func() {}
	cluster.Close = sync.OnceFunc(func() {
		endSpool()
		r.replayer.reader.Close()
	})
	for g := range p.Catalog.Live() {
		if g.ID != wire.MetadataGroup {
			cluster.Groups[g.ID] = &saved.Group{From: r.replayer.reader.URL}
		}
	}

	for _, id := range p.adopted {
		cluster.Groups[id.Group] = &saved.Group{From: r.replayer.reader.URL, NewName: id.Name}
	}

	var chains []contents.Chain
	var largest int64
	for id, k := range p.Keyspaces {
		p.describeKeyspace(cluster.Groups[id], id)
		chains = append(chains, k.chain)
		largest = max(largest, contents.StoredBytes(k.chain.PiecesUpTo(p.moment)))
	}

	for id, snapshot := range p.Snapshots {
		if err := p.describeSnapshot(ctx, cluster.Groups[id], snapshot); err != nil {
			return nil, err
		}
	}

	p.distributeRemarks(cluster)
	// The restore calls Begin before it opens the first group, with a directory for temporary
	// files.
	cluster.Begin = func(scratch string) {
		r.replayer.Scratch.Dir = scratch
		endSpool = r.replayer.beginSpool(chains, ScratchReserve+spoolReserve*largest)
	}
	return cluster, nil
}

// adoptLaterKeyspaces adds to a plan of the latest state the keyspaces that got their names after
// the catalog was saved, unless they have been deleted again.
func (p *Plan) adoptLaterKeyspaces() {
	for i, history := range p.laterKeyspaces {
		id := history.ID()
		// Of two groups that are offered for one name, the restore takes the one with the higher
		// id.
		isReplacedByOlder := slices.ContainsFunc(p.laterKeyspaces[i+1:], func(next *contents.History) bool {
			return next.ID().Name == id.Name && next.ID().Group < id.Group
		})
		if !p.moment.Time.IsZero() || len(history.OfKind(records.KindEnded)) > 0 || isReplacedByOlder {
			continue
		}
		p.adopted = append(p.adopted, id)
		p.findKeyspace(id.Group, id.Name, []*contents.History{history})
		if err := p.Account.LostEnd(history); err != nil {
			p.addFault(id.Group, fmt.Errorf("keyspace %s ends early: %w", id.Name, err))
		}
	}
}

// catalogOnly returns a saved.Cluster that contains the plan's catalog, and so far no other group
// than group 0.
func (p *Plan) catalogOnly(ctx context.Context) *saved.Cluster {
	state := p.Catalog.State
	return &saved.Cluster{
		ID:      p.Account.Reader.Cluster(),
		Name:    p.Account.Reader.Found.Name(ctx, p.Account.Reader.Bucket),
		Catalog: p.Catalog.View,
		Epoch:   max(p.Catalog.Epoch, epoch.Epoch(state.Epoch)),
		Groups: map[wire.GroupID]*saved.Group{wire.MetadataGroup: {
			Position: saved.Position{Index: state.Index, Term: state.Term, Committed: state.Index},
			From:     p.Account.Reader.URL,
			Lacks:    "changes after " + contents.FormatTime(p.Catalog.SavedAt),
		}},
	}
}

// saved returns s in the form of package saved.
func (s *State) saved() saved.State {
	return saved.State{
		Index:      s.Index,
		Term:       s.Term,
		Notes:      s.Avoided,
		Write:      s.Machine.WriteState,
		Repeatable: true,
		Close:      s.Close,
	}
}

// PlanCluster returns the plan for a time. It believes a fault only after another look (see
// contents.Reader.Consult). extend, unless nil, adds to each plan before that is judged.
func (r *ClusterRestore) PlanCluster(ctx context.Context, at time.Time, extend func(*Plan)) (p *Plan, _ error) {
	err := r.replayer.reader.Consult(ctx, AboutCluster(at), func(a *contents.Account) (err error) {
		p, err = NewPlan(ctx, a, r.replayer)
		if err != nil {
			return err
		}
		if extend != nil {
			extend(p)
		}
		if r.isInDoubt(ctx, p) {
			return contents.ErrInDoubt
		}
		return nil
	})
	return p, err
}

// isInDoubt reports whether the plan has a fault. In a dry run, a plan from the inventory is also
// in doubt unless all objects of its chains are found.
func (r *ClusterRestore) isInDoubt(ctx context.Context, p *Plan) bool {
	hasFault := slices.ContainsFunc(p.Remarks, func(x remark) bool { return x.fault != nil })
	if hasFault || !r.isThorough || !p.Account.FromInventory {
		return hasFault
	}
	var chains []contents.Chain
	for _, k := range p.Keyspaces {
		chains = append(chains, k.chain)
	}
	return errors.Join(contents.LookForChains(ctx, p.Account.Reader.Bucket, chains)...) != nil
}

// distributeRemarks turns each remark of the plan into a fault of its group, a fault of the
// cluster, or a note on the cluster. A mere warning about a group that has a state is dropped.
func (p *Plan) distributeRemarks(c *saved.Cluster) {
	for _, remark := range p.Remarks {
		g := c.Groups[remark.group]
		ofGroup := g != nil && remark.group != wire.MetadataGroup
		isFault := remark.fault != nil
		switch {
		case !ofGroup && isFault:
			c.Faults = append(c.Faults, remark.text)
		case !ofGroup:
			c.Notes = append(c.Notes, remark.text)
		case !isFault && g.Open == nil && !p.moment.Time.IsZero():
			// The group has no state (Open is nil), but may not have existed at the earlier moment
			// that is restored.
			c.Notes = append(c.Notes, remark.text)
		case isFault || g.Open == nil:
			// Data of the group is missing, or the remark explains why the group has no state.
			g.Fault = remark.text
		}
	}
}

// describeKeyspace fills in g for a keyspace: how far the backup reaches, and how to open
// its state.
func (p *Plan) describeKeyspace(g *saved.Group, id wire.GroupID) {
	c := p.Keyspaces[id].chain
	// The chain contains all writes up to the time until, and ends at the log index c.End.To.
	until, _ := p.Account.CompleteUntil(c) // The plan already has a remark about this error.
	g.Index = c.End.To
	// The log went beyond the chain if the watermark says so, or if a piece follows after a gap.
	// For example, if the chain ends at 100 and a later piece holds 121 to 150, then Index is 100
	// and Committed is 150.
	g.Committed = max(c.End.To, p.Account.Marks[id].To)
	if c.AfterGap != nil {
		g.Committed = max(g.Committed, c.AfterGap.To)
	}
	// An earlier moment leaves out the later writes on purpose, so they do not count as committed
	// but missing.
	if at := p.moment.Time; !at.IsZero() {
		g.Committed = 0
		if at.Before(until) {
			until = at
		}
	}

	g.Lacks = "writes after " + contents.FormatTime(until.UnixMilli())
	g.FindTerm = func(ctx context.Context) wire.Term { return p.findTerm(ctx, id, c.End.To) }
	g.Open = func(ctx context.Context) (saved.State, error) { return p.replayKeyspace(ctx, g, id) }
}

// findTerm returns the term of the last command in the chain of the keyspace id, which ends at the
// index end. It returns 0 if the term cannot be found.
func (p *Plan) findTerm(ctx context.Context, id wire.GroupID, end wire.Index) wire.Term {
	source := p.Keyspaces[id]
	term := p.replayer.lastTerm(ctx, source.History, end)
	// If the history comes from the inventory, it omits the changes from before the newest base.
	// The last command may be among those, so list the whole history and look again.
	if term == 0 && source.fromInventory && len(source.History.OfKind(records.KindChanges)) > 0 {
		_ = p.Account.Reader.Relist(ctx, source.History) // After an error the term stays unknown.
		term = p.replayer.lastTerm(ctx, source.History, end)
	}
	return term
}

// replayKeyspace replays the chain of the keyspace id, which g describes.
func (p *Plan) replayKeyspace(ctx context.Context, g *saved.Group, id wire.GroupID) (saved.State, error) {
	s, fault, err := p.FurthestState(ctx, id)
	if err != nil {
		return saved.State{}, err
	}

	state := s.saved()
	state.Committed, state.Fault = g.Committed, fault
	return state, nil
}

// lastTerm returns the term of the last command in the chain that ends at the index end. It returns
// 0 if that command is stored only as part of a base, or if it cannot be read.
func (r *Replayer) lastTerm(ctx context.Context, history *contents.History, end wire.Index) (term wire.Term) {
	// A base does not supply the term, so the term must come from a stored command. History.Chains
	// returns each chain in its longest form, which begins at its oldest base. So it also contains
	// the changes that precede a later base.
	chains := history.Chains()
	i := slices.IndexFunc(chains, func(c contents.Chain) bool { return c.End.To == end })
	if i < 0 {
		return 0
	}

	// Read the pieces from the newest back, until one contains a command. term then comes from its
	// last command.
	for _, p := range slices.Backward(chains[i].Changes) {
		err := r.reader.ReadPieces(ctx, []contents.Piece{p}, func(_ records.Extent, content io.Reader) error {
			return records.ReadChanges(content, func(c records.Change) error {
				term = c.Term
				return nil
			})
		})
		if err != nil {
			return 0
		} else if term != 0 {
			break
		}
	}
	return term
}
