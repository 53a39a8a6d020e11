package keyspaces

import (
	"context"
	"io"
	"maps"
	"os"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc/etcdfile"
	"flotilla/raft/wire"
)

// copyRestored copies a saved state from r to w, and gives it the head and the revisions that it
// must have after a restore. The head is what a keyspace stores besides its data, such as its
// revision and its quota.
//
// A restore may replace a keyspace of the same name (plan.Replace), which is called the live
// keyspace. It then raises (bumps) the revision far above the live one, so that clients never see
// the revision go back. The new revision is derived from the clock (revisions.Fresh).
//
// Revisions of more than 14 digits are called long, and all others short. Restores of version 0.3
// chose long ones, which clients in Lua round. Renumbering replaces long revisions by short ones in
// the same order. If a state needs that, it is renumbered first, and its head is edited afterwards.
func (lc *Lifecycle) copyRestored(
	ctx context.Context,
	w io.Writer,
	r io.Reader,
	plan *restorePlan,
) (etcdfile.Summary, error) {
	saved, r, err := carry.Peek(r)
	if err != nil {
		return etcdfile.Summary{}, err
	}

	// Long revisions in the saved state are renumbered in two cases:
	//   - The operator asks for it (plan.Renumber).
	//   - The live keyspace has short revisions that an earlier restore derived from the clock.
	//     FromClock recognizes them by their size. An old backup must not bring long ones back.
	//
	// The second case does not cover a live keyspace that was lost and then created empty. Its
	// revisions are short, but count from 1, and the clients of the lost keyspace may still
	// remember long revisions. A recovery (plan.Recover), which restores the latest state of a lost
	// keyspace, never renumbers.
	liveRevision := plan.liveRevision
	wantsShort := plan.Renumber || revisions.FromClock(liveRevision)
	renumbers := revisions.Long(saved.Revision) && !plan.Recover && wantsShort
	// The operator wants short revisions and the live keyspace has long ones, so the new revision
	// cannot stay above the live one.
	revisionDrops := plan.Renumber && revisions.Long(liveRevision)
	if revisionDrops {
		liveRevision = 0
	}

	raise := func(h *state.Head) error {
		if renumbers {
			// Renumbering has already chosen fresh revisions, so the smallest bump will do.
			return h.Bump(max(plan.Bump, 1))
		}
		return plan.raiseRevision(h, liveRevision)
	}
	// rewrite copies a state and edits its head. carryHead does the editing, and calls raise.
	rewrite := func(ctx context.Context, w io.Writer, r io.Reader) (etcdfile.Summary, error) {
		return copyState(w, r, func(h *state.Head) ([]string, error) {
			return lc.carryHead(ctx, plan, h, raise)
		})
	}
	if !renumbers {
		summary, err := rewrite(ctx, w, r)
		if revisionDrops {
			summary.Notes = append(summary.Notes, "the revision has fallen: restart all clients of the keyspace, or their watches stay silent")
		}
		return summary, err
	}

	renumbered := func(_ context.Context, w io.Writer) (etcdfile.Summary, error) {
		const note = "keys whose revisions had more than 14 digits have got shorter ones, in the same order: restart any client that has seen the long ones"
		return etcdfile.Summary{Notes: []string{note}}, renumber(w, r, lc.node.tempFiles.dir, liveRevision)
	}
	// rewritten pipes the output of renumbered into rewrite.
	renumberAndRewrite := rewritten(renumbered, rewrite)
	return renumberAndRewrite(ctx, w)
}

// raiseRevision sets the revision of a restored keyspace that is not renumbered. plan.Bump is the
// amount by which the operator wants it raised, or 0. h.Bump adds an amount of at least 1, and
// compacts there.
func (plan *restorePlan) raiseRevision(h *state.Head, liveRevision int64) error {
	if plan.Replace || plan.givesNameBack {
		// Go to a fresh revision above both the live and the saved one, or further if the operator
		// asks for that.
		fresh := revisions.Fresh(max(liveRevision, h.Revision), time.Now())
		return h.Bump(max(fresh-h.Revision, plan.Bump))
	}
	if plan.Bump > 0 {
		return h.Bump(plan.Bump)
	}
	return nil
}

// givesNameBack reports whether a copy or a restore of this provenance goes to the name's last
// clients: it is their tenant's, or their certificates are still valid. They have then seen
// revisions that the new keyspace must not give out a second time.
func (lc *Lifecycle) givesNameBack(name string, p catalog.Provenance) bool {
	if isImport := p.Tenant == 0 && !p.Restores; isImport {
		return false // Its clients come from the file's etcd, and go on at its revisions.
	}
	v := lc.host.View()
	last := v.Reservation(name)
	// If a keyspace has the name, this node may not have heard of its deletion yet.
	if _, exists := v.Keyspace(name); exists || last.State == catalog.NameKept || v.HadTenant(name) {
		return true
	}
	if last.State == catalog.NameLifted {
		last.State = catalog.NameReserved
	}
	return v.ReturningTenant(last, p) != 0
}

// raisedAbove returns a producer of the same state at a fresh revision above live.
func raisedAbove(live int64, produce producer) producer {
	return rewritten(produce, func(_ context.Context, w io.Writer, r io.Reader) (etcdfile.Summary, error) {
		return copyState(w, r, func(h *state.Head) ([]string, error) {
			return nil, h.Bump(revisions.Fresh(max(live, h.Revision), time.Now()) - h.Revision)
		})
	})
}

// renumber copies a state, with fresh short revisions above liveRevision in place of its long ones.
// It reads the state twice: to plan the new revisions, and to write them. So the first pass saves
// the state in a temporary file in dir.
func renumber(w io.Writer, r io.Reader, dir string, liveRevision int64) error {
	file, err := os.CreateTemp(dir, ".renumber-*")
	if err != nil {
		return err
	}

	// Remove the file while it is open, so that not even a crash leaves it behind. On systems that
	// do not allow that, remove it at the end.
	if os.Remove(file.Name()) != nil {
		defer os.Remove(file.Name())
	}
	defer file.Close()

	m, err := planRenumbering(io.TeeReader(r, file), liveRevision)
	if err != nil {
		return err
	}
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return m.copy(w, file)
}

// revisionBlock is the size of a block: revision r is in block r/revisionBlock, and keeps its
// offset in the block when it is renumbered. Mapping blocks instead of single revisions keeps the
// table small: a billion writes make 250,000 blocks.
const revisionBlock = 4096

// renumbering maps long revisions to short ones. It keeps their order, on which locks, elections
// and queues depend.
//
// Subtracting one offset from all of them would not do. Each earlier restore has made the revision
// jump, so the long revisions may be spread over more than 14 digits' worth of numbers. Instead,
// the blocks that are in use are placed one after the other, which closes those gaps. For example,
// if only the blocks B and B+1000000 are in use, block B begins at the revision base, and the other
// at base+4096.
type renumbering struct {
	// blocks has, in ascending order, the numbers of the blocks that contain a long revision of the
	// state. base is the short revision at which the lowest of them is placed.
	blocks []int64
	base   int64
}

// planRenumbering reads a state, and returns a renumbering whose results lie above highestShort and
// above all short revisions in the state.
func planRenumbering(r io.Reader, highestShort int64) (renumbering, error) {
	saved, err := state.NewReader(r)
	if err != nil {
		return renumbering{}, err
	}

	blocks := map[int64]bool{}
	add := func(revision int64) {
		if revisions.Long(revision) {
			blocks[revision/revisionBlock] = true
		} else {
			highestShort = max(highestShort, revision)
		}
	}
	add(saved.Head().Revision)
	err = saved.Each(func(state.Lease) error { return nil }, func(c state.Record) error {
		kv, err := mvccwire.ReadKeyValue(c.KV)
		add(c.Revision)
		add(kv.CreateRevision)
		return err
	})
	m := renumbering{blocks: slices.Sorted(maps.Keys(blocks)), base: revisions.Fresh(highestShort, time.Now())}
	if err == nil && revisions.Long(m.shorten(saved.Head().Revision)) {
		err = &wire.Error{
			Code:   wire.CodeConflict,
			Detail: "the keyspace has used up the revisions of 14 digits, so it cannot be renumbered",
		}
	}
	return m, err
}

// shorten returns the revision that replaces revision. A short revision stays as it is.
func (m renumbering) shorten(revision int64) int64 {
	if !revisions.Long(revision) {
		return revision
	}
	i, _ := slices.BinarySearch(m.blocks, revision/revisionBlock)
	return m.base + int64(i)*revisionBlock + revision%revisionBlock
}

// copy copies a state from r to w with the new revisions, and marks it as compacted at its latest
// revision. It must be the state for which m was planned.
func (m renumbering) copy(w io.Writer, r io.Reader) error {
	saved, err := state.NewReader(r)
	if err != nil {
		return err
	}

	head := saved.Head()
	head.Revision = m.shorten(head.Revision)
	head.Compacted = head.Revision
	out := state.NewWriter(w, head)
	record := func(c state.Record) error {
		c.Revision = m.shorten(c.Revision)
		if !c.Deleted {
			kv, _ := mvccwire.ReadKeyValue(c.KV) // state.Reader has checked the encoding
			kv.CreateRevision = m.shorten(kv.CreateRevision)
			kv.ModRevision = c.Revision
			c.KV = kv.Append(nil)
		}
		return out.Record(c)
	}
	err = saved.Visit(state.Visitor{
		User:   out.User,
		Role:   out.Role,
		Lease:  out.Lease,
		Record: record,
	})
	if err != nil {
		return err
	}
	return out.Close()
}
