package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// firstSaveTimeout is how long a group that is not a keyspace may lack a snapshot in the backup,
// counted from when the catalog that lists it was saved. Such a snapshot may come late, because a
// node saves only a few at a time.
const firstSaveTimeout = 10 * time.Minute

// ErrDiffers says that the commands in a backup do not lead to the state that the keyspace had.
var ErrDiffers = errors.New("the hashes differ")

// Verdict is the result of verifying one Span, which is a period of a keyspace's history that the
// backup holds without a gap. A Verdict can also be about one object that belongs to no span.
type Verdict struct {
	Span
	// Compared counts the full copies of the state (bases) within the span whose hash matched the
	// replayed state. Live says that the hash of the running keyspace matched too.
	Compared int  `json:"compared"`
	Live     bool `json:"live"`
	// Clock describes the part of the span whose times cannot be trusted, because a node's clock
	// was wrong. It is empty if the times are in order.
	Clock string `json:"clock,omitzero"`
	// Err is nil if the span is intact. Otherwise it is an *ObjectError, ErrDiffers, ErrNoMoment if
	// data is missing, or an error of the bucket.
	Err error `json:"-"`
}

// Verify checks that the backup can be restored. It replays every span of the keyspace with that
// name, or of all keyspaces if the name is empty. On the way it compares the hash of the replayed
// state with that of each later full copy (base) in the backup. live may hold the hashes of the
// running keyspaces, each at some log index. If the backup reaches that index, Verify compares with
// that hash too.
//
// Verify calls report for each span, and for each keyspace of the saved catalog that is missing.
// Without a name it also reads the newest snapshot of each other group, and reports a missing
// catalog. It returns an error if the bucket or the temporary disk space fails.
func (r *Reader) Verify(
	ctx context.Context,
	name string,
	live map[wire.GroupID]flotilla.StateHash,
	report func(Verdict),
) error {
	return (&verification{Reader: r, name: name, live: live, report: report}).run(ctx)
}

// VerifyLatest is like Verify, but checks only what a recovery of the latest state reads: the
// newest base of each keyspace that exists, and the changes after it.
func (r *Reader) VerifyLatest(
	ctx context.Context,
	name string,
	live map[wire.GroupID]flotilla.StateHash,
	report func(Verdict),
) error {
	return (&verification{Reader: r, name: name, live: live, report: report, latest: true}).run(ctx)
}

// verification is the state of one call of Verify, or of VerifyLatest if latest is set.
//
// A keyspace's history in the bucket consists of pieces. A base is a piece with the whole state at
// the log index To. Changes are a piece with the commands after From, up to To. A base and the
// changes that follow it without a gap form a chain, and a Span describes a chain to the operator.
// New pieces arrive in packs, which many keyspaces share. The cluster later moves them into one
// folder per keyspace, which is called sorting, and may do so during a verification.
//
// A verification takes these steps:
//  1. It reads the newest snapshots of the catalog and of the other groups that are not keyspaces.
//  2. It lists the histories, and looks for keyspaces whose data is missing in whole or in part.
//  3. It replays each chain in a temporary file, the scratch space. Whenever the replay reaches a
//     later base, or the index of the running keyspace, it compares the hashes.
//
// live has the hash and the index of each running keyspace. It is empty if no cluster was asked.
type verification struct {
	*Reader
	name   string
	live   map[wire.GroupID]flotilla.StateHash
	report func(Verdict)
	latest bool
	// catalog is the newest catalog in the backup. Its View, the decoded content, is nil if the
	// catalog is missing or cannot be read.
	catalog savedCatalog
}

func (x *verification) run(ctx context.Context) error {
	// otherVerdicts are those that come from no replay of a keyspace. They are reported last.
	var otherVerdicts []Verdict
	// The catalog is read before the bucket is listed. In the other order, a keyspace that was
	// created in between would seem to be missing.
	// reread repeats the function if an object has moved or was garbled in transit.
	err := reread(ctx, func() (err error) {
		otherVerdicts, err = x.verifyGroups(ctx)
		return err
	})
	if err != nil {
		return err
	}

	// A watermark says up to which index a keyspace was once backed up. A history that ends before
	// its watermark has lost its last objects.
	watermarks, _, err := readWatermarks(ctx, x.bucket, x.lifeID)
	if err != nil {
		return err
	}

	histories, err := x.awaitHistories(ctx)
	if err != nil {
		return err
	}

	otherVerdicts = slices.Concat(
		x.mixedOrTruncated(ctx, histories, watermarks),
		x.missingKeyspaces(histories),
		otherVerdicts,
	)
	if x.latest {
		histories = x.newestPerName(histories)
	}

	// Check that the replays fit on the disk. The space that remains is for the spool, a temporary
	// file that saves downloading a pack once for each of its keyspaces.
	var chains []chain
	for _, history := range histories {
		chains = append(chains, x.partToVerify(history).stages()...)
	}

	needed, err := x.checkSpace(ctx, chains, Moment{}, "")
	if err != nil {
		return err
	}
	defer x.beginSpool(chains, needed)()

	// Report the packs that the listing has found to be unreadable.
	for _, key := range slices.Sorted(maps.Keys(x.unreadable)) {
		x.report(Verdict{Err: x.unreadable[key]})
	}
	for _, history := range histories {
		if err := x.reportHistory(ctx, history); err != nil {
			return err
		}
	}

	for _, v := range otherVerdicts {
		x.report(v)
	}
	return nil
}

// verifyGroups reads the catalog into x.catalog. If all keyspaces are being verified (x.name is
// empty), it also returns the verdicts on the groups that are not keyspaces.
func (x *verification) verifyGroups(ctx context.Context) (results []Verdict, _ error) {
	snapshots, err := x.awaitCatalog(ctx)
	if err != nil {
		return nil, err
	}
	if _, found := snapshots[wire.MetadataGroup]; !found {
		results = append(results, Verdict{Err: errNoCatalog})
	}

	for _, id := range slices.Sorted(maps.Keys(snapshots)) {
		p := snapshots[id]
		if id == wire.MetadataGroup {
			x.catalog, err = x.readCatalog(ctx, p)
		} else if x.name == "" {
			err = x.readPieces(ctx, []piece{p}, discard)
		}
		// An error that concerns only this snapshot becomes its verdict. Any other ends the
		// verification.
		if err != nil && !isPieceError(err) {
			return nil, err
		}
		results = append(results, Verdict{
			Span: Span{Group: id, From: timeAt(p.Last), To: timeAt(p.Last), Bytes: p.size()},
			Err:  err,
		})
	}

	if x.name != "" {
		return nil, nil
	}
	// Report the groups that should have a snapshot by this time, and have none. Only keyspaces
	// have names.
	if x.catalog.View != nil && time.Since(timeAt(x.catalog.savedAt)) > firstSaveTimeout {
		for g := range x.catalog.Live() {
			if _, saved := snapshots[g.ID]; !saved && g.Name == "" {
				results = append(results, Verdict{
					Span: Span{Group: g.ID},
					Err:  fmt.Errorf("%w: group %d has no snapshot", ErrNoMoment, g.ID),
				})
			}
		}
	}
	return results, nil
}

// awaitCatalog returns the newest snapshot of each group. If the catalog is not among them and the
// cluster is running (x.live is not empty), it waits up to two upload intervals for the catalog.
func (x *verification) awaitCatalog(ctx context.Context) (map[wire.GroupID]piece, error) {
	for began := time.Now(); ; {
		snapshots, err := x.newestSnapshots(ctx)
		_, found := snapshots[wire.MetadataGroup]
		if found || err != nil || len(x.live) == 0 || time.Since(began) > 2*shipInterval {
			return snapshots, err
		}
		if err := syncutil.Sleep(ctx, shipInterval/5); err != nil {
			return nil, err
		}
	}
}

// awaitHistories lists the histories of the keyspaces. A keyspace that has just been created may be
// in the saved catalog before its first base is uploaded. So while a keyspace is missing,
// awaitHistories lists again, until the catalog is three upload intervals old.
func (x *verification) awaitHistories(ctx context.Context) ([]*keyspaceHistory, error) {
	for {
		histories, err := x.histories(ctx, x.name)
		if err != nil || len(x.missingKeyspaces(histories)) == 0 ||
			time.Since(timeAt(x.catalog.savedAt)).Abs() > 3*shipInterval {
			return histories, err
		}
		if err := syncutil.Sleep(ctx, shipInterval/2); err != nil {
			return nil, err
		}
	}
}

// missingKeyspaces returns a failed verdict for each keyspace of the catalog that has no data
// in the backup.
func (x *verification) missingKeyspaces(histories []*keyspaceHistory) (results []Verdict) {
	if x.catalog.View == nil {
		return nil
	}
	shipped := map[Span]bool{}
	for _, history := range histories {
		hasData := slices.ContainsFunc(history.pieces, func(p piece) bool {
			return p.Kind == kindBase || p.Kind == kindChanges
		})
		shipped[Span{Name: history.pieces[0].Name, Group: history.pieces[0].Group}] = hasData
	}

	for g := range x.catalog.Live() {
		s := Span{Name: g.Name, Group: g.ID}
		askedFor := x.name == "" || x.name == g.Name
		if isPermanentKeyspace(g) && askedFor && !shipped[s] {
			results = append(results, Verdict{
				Span: s,
				Err: fmt.Errorf("%w: keyspace %s is in the saved catalog, but has no base snapshot",
					ErrNoMoment, g.Name),
			})
		}
	}
	return results
}

// newestPerName returns the newest history of each keyspace name. A name has several if it was
// deleted and created again, or restored. histories must be sorted by name, and then oldest first.
// The history of a deleted keyspace is included only if it was asked for by name.
func (x *verification) newestPerName(histories []*keyspaceHistory) (current []*keyspaceHistory) {
	for i, history := range histories {
		e := history.pieces[0].extent
		replaced := i+1 < len(histories) && histories[i+1].pieces[0].Name == e.Name
		if !replaced && (x.name != "" || x.catalog.View == nil || !isDeleted(x.catalog.View, e.Group)) {
			current = append(current, history)
		}
	}
	return current
}

// reportHistory verifies one history, and reports the results. It returns only errors that would
// affect the other keyspaces too.
func (x *verification) reportHistory(ctx context.Context, history *keyspaceHistory) error {
	var results []Verdict
	// A transient error means that sorting has just moved an object, or that a download was
	// garbled. In that case the pieces are listed again, and reread repeats the verification.
	err := reread(ctx, func() error {
		results = x.verifyHistory(ctx, x.partToVerify(history), x.live)
		for _, v := range results {
			if isTransient(v.Err) {
				return cmp.Or(x.relist(ctx, history), v.Err)
			} else if errors.Is(v.Err, ErrScratch) || (errors.Is(v.Err, errUndelivered) && !isPieceError(v.Err)) {
				// The scratch space has failed, or the bucket delivers nothing at all. Neither says
				// anything about this history.
				return v.Err
			}
		}
		return nil
	})
	if ctx.Err() != nil || (err != nil && !isTransient(err)) {
		return cmp.Or(ctx.Err(), err)
	}

	for i, v := range results {
		c, _ := history.newestChain()
		// If the newest span has a damaged object, tell the operator whether a restore can avoid
		// that object. The chain c ends at the latest state only if no piece lies beyond it
		// (afterGap is nil).
		if i+1 == len(results) && errors.Is(v.Err, ErrDamaged) && c.afterGap == nil && x.isRestorable(ctx, history, c) {
			v.Err = fmt.Errorf("%w; the latest state can be restored without it", v.Err)
		}
		x.report(v)
	}
	return nil
}

// partToVerify returns the part of a history that is to be verified. For VerifyLatest it drops all
// bases but that of the newest chain.
func (x *verification) partToVerify(history *keyspaceHistory) *keyspaceHistory {
	c, found := history.newestChain()
	if !x.latest || !found {
		return history
	}
	part := *history
	part.pieces = slices.DeleteFunc(slices.Clone(history.pieces), func(p piece) bool {
		return p.Kind == kindBase && p.id() != c.base.id()
	})
	return &part
}

// isRestorable reports whether the state at the end of c can be restored, if need be from other
// pieces than those of c.
func (r *Reader) isRestorable(ctx context.Context, history *keyspaceHistory, c chain) bool {
	s, err := r.replayWithFallback(ctx, history, c, Moment{})
	return s != nil && errors.Join(err, s.Close()) == nil
}

func discard(_ extent, content io.Reader) error {
	_, err := io.Copy(io.Discard, content)
	return err
}

// relist lists the pieces of a history again, because sorting may have moved them.
func (r *Reader) relist(ctx context.Context, history *keyspaceHistory) error {
	histories, err := r.histories(ctx, history.pieces[0].Name)
	for _, now := range histories {
		if compareHistories(now, history) == 0 {
			*history = *now
		}
	}
	return err
}

// verifyHistory returns a verdict for each chain of a history. Changes without any base give one
// failed verdict.
func (r *Reader) verifyHistory(
	ctx context.Context,
	history *keyspaceHistory,
	live map[wire.GroupID]flotilla.StateHash,
) (results []Verdict) {
	chains, spans := history.chains(), history.spans()
	// If there is no chain, err is the error that a restore would report.
	_, err := chooseChain([]*keyspaceHistory{history}, Moment{})
	if len(chains) == 0 && len(history.ofKind(kindChanges)) > 0 {
		return []Verdict{{Span: Span{Name: history.pieces[0].Name, Group: history.pieces[0].Group}, Err: err}}
	}
	for i, c := range chains {
		v := Verdict{Span: spans[i]}
		v.Err = r.verifyChain(ctx, history, c, live, &v)
		// afterGap is the first piece beyond a gap at the end of the chain. If it is a base, the
		// backup has only been interrupted. If it has changes, objects were lost, because changes
		// are uploaded only where they continue an earlier piece.
		if v.Err == nil && c.afterGap != nil && c.afterGap.Kind == kindChanges {
			v.Err = c.gapError()
		}
		results = append(results, v)
	}
	return results
}

// checkpoint is an index at which the replayed state is compared with a base, or with the running
// keyspace if base is nil.
type checkpoint struct {
	index flotilla.Index
	base  *piece
}

// checkpointsOf returns the checkpoints of the chain c, ordered by index.
func (history *keyspaceHistory) checkpointsOf(c chain, live map[wire.GroupID]flotilla.StateHash) (points []checkpoint) {
	inChain := func(i flotilla.Index) bool { return c.base.To <= i && i <= c.end.To }
	for _, base := range history.ofKind(kindBase) {
		if base.extent != c.base.extent && inChain(base.To) {
			points = append(points, checkpoint{base.To, &base})
		}
	}

	// Also compare with the running keyspace if its index is within the chain. If this is the last
	// chain (afterGap is nil), try an index beyond its end too, because the entries in between may
	// not have changed the state.
	running, known := live[c.base.Group]
	afterLastChain := c.afterGap == nil && running.Index > c.end.To
	if known && (inChain(running.Index) || afterLastChain) {
		points = append(points, checkpoint{index: running.Index})
	}

	slices.SortStableFunc(points, func(a, b checkpoint) int { return cmp.Compare(a.index, b.index) })
	return points
}

// verifyChain replays the chain c, compares the state at each checkpoint, and records the
// comparisons in v.
func (r *Reader) verifyChain(
	ctx context.Context,
	history *keyspaceHistory,
	c chain,
	live map[wire.GroupID]flotilla.StateHash,
	v *Verdict,
) error {
	running := live[c.base.Group]
	points := history.checkpointsOf(c, live)
	s, err := r.loadBase(ctx, c.base)
	if err != nil {
		return err
	}
	defer s.Close()

	// compareBefore compares the state with all checkpoints below index, and removes them
	// from points.
	compareBefore := func(index flotilla.Index) error {
		for ; len(points) > 0 && points[0].index < index; points = points[1:] {
			if err := r.compare(ctx, s, points[0], running.Sum, c.end.To, v); err != nil {
				return err
			}
		}
		return nil
	}
	// The timeline collects the times of the history, to find out whether a clock was wrong.
	// addCommand records the time of each replayed command. consumePieces records the times of the
	// pieces up to an index.
	times := newTimeline(history)
	times.consumePieces(c.base.To, commandsUnread)
	err = r.advance(ctx, s, c.changes, func(next change) (bool, error) {
		times.addCommand(next)
		return true, compareBefore(next.Index)
	})
	if err != nil {
		return err
	}
	times.consumePieces(c.end.To, commandsSeen)
	v.Clock = times.describe(c.base.To, c.end.To)
	// Compare the final state with all remaining checkpoints.
	return compareBefore(wire.MaxNumber)
}

// compare checks the replayed state s against the checkpoint p. running is the hash of the running
// keyspace, and end is the last index of the chain. If the running keyspace is beyond end, a
// different hash is no error.
func (r *Reader) compare(
	ctx context.Context,
	s *State,
	p checkpoint,
	running [32]byte,
	end flotilla.Index,
	v *Verdict,
) error {
	got, err := s.sum()
	if err != nil {
		return err
	}
	if p.base == nil {
		v.Live = got == running
		if !v.Live && p.index <= end {
			return fmt.Errorf("%w: of the backup and of the running keyspace, at revision %d", ErrDiffers, s.Revision)
		}
		return nil
	}

	// Load the base in place of the replayed state. That gives its hash, and the replay goes on
	// from it.
	if err := r.rebase(ctx, s, *p.base); err != nil {
		return err
	}
	want, err := s.sum()
	if err == nil && got != want {
		err = fmt.Errorf("%w: of the changes up to revision %d and of %s", ErrDiffers, s.Revision, p.base.object.Key)
	}
	if err == nil {
		v.Compared++
	}
	return err
}

// rebase replaces the temporary file of s by a new one that is loaded from base. A file keeps
// everything that was ever written to it, so one file for a whole span could outgrow the disk.
func (r *Reader) rebase(ctx context.Context, s *State, base piece) error {
	err := s.Close()
	s.store = nil
	if err != nil {
		return err
	}
	fresh, err := r.loadBase(ctx, base)
	if err == nil {
		s.dir = fresh.dir
		s.store = fresh.store
		s.machine = fresh.machine
	}
	return err
}

// stages divides the history into chains that each lead from one base to the next. They serve to
// estimate the scratch space, since a verification holds only one stage there at a time.
func (history *keyspaceHistory) stages() (stages []chain) {
	bases := history.ofKind(kindBase)
	changes := history.ofKind(kindChanges)
	for i, base := range bases {
		c, reached := chain{base: base}, base.To
		for _, p := range changes {
			// Stop at a gap, or once the next base is reached.
			if p.From > reached || (i+1 < len(bases) && reached >= bases[i+1].To) {
				break
			} else if p.To > reached {
				// Pieces may overlap, so p.after notes the index after which p is needed.
				p.after, reached = reached, p.To
				c.changes = append(c.changes, p)
			}
		}
		c.end.To = reached
		if i+1 < len(bases) {
			c.end.To = min(reached, bases[i+1].To)
		}
		stages = append(stages, c)
	}
	return stages
}
