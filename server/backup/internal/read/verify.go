package read

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// maxVerifyRounds bounds how often a keyspace is verified while its backup keeps changing.
const maxVerifyRounds = 32

// Verdict is the result of verifying one Span, or one object that belongs to no span.
type Verdict struct {
	contents.Span
	// Compared counts the bases within the span whose hash matched the replayed state. Live says
	// that the hash of the running keyspace matched too.
	Compared int  `json:"compared"`
	Live     bool `json:"live"`
	// End is the last log index of a keyspace's span. If the running keyspace has not reached it
	// after the verification, another cluster wrote to the backup.
	End wire.Index `json:"-"`
	// Clock describes the part of the span whose times cannot be trusted, because a node's clock
	// was wrong. It is empty if the times are in order.
	Clock string `json:"clock,omitzero"`
	// Err is nil if the span is intact. Otherwise it is an *ObjectError, ErrDiffers, ErrNoMoment if
	// data is missing, or an error of the bucket.
	Err error `json:"-"`
}

// Verification checks that a backup can be restored. With Latest, it checks only what a recovery of
// the latest state reads. The cluster may sort its packs meanwhile.
//
// A verification takes these steps:
//  1. It reads an account of the backup from a listing, as a restore does after any fault.
//  2. It reads the newest snapshots of the catalog and of the other groups that are not keyspaces,
//     and the catalogs that have the last policies of deleted keyspaces.
//  3. It looks for keyspaces whose data is missing in whole or in part (see losses).
//  4. It replays each chain in the scratch space. Whenever the replay reaches a later base, or the
//     index of the running keyspace, it compares the hashes.
//  5. It reads another account of the names that have a fault. If a sorting, a purge or an upload
//     changed what the fault rests on, it verifies that name again.
//
// live holds the hash and the index of each running keyspace. It is empty if no cluster was asked.
type Verification struct {
	reader   *contents.Reader
	replayer *Replayer

	Name   string
	live   map[wire.GroupID]flotilla.StateHash
	report func(Verdict)
	Latest bool
	// deletedAt holds the revisions at which keyspaces were deleted, from the catalogs read so far.
	deletedAt map[records.HistoryID]int64
}

// NewVerification returns a verification of the keyspace name, or of all keyspaces if name is
// empty. live contains the hashes of the running keyspaces. report receives the verdicts.
func NewVerification(
	replayer *Replayer,
	name string,
	live map[wire.GroupID]flotilla.StateHash,
	report func(Verdict),
) *Verification {
	return &Verification{reader: replayer.reader, replayer: replayer, Name: name, live: live, report: report}
}

// Run verifies the backup. It returns an error only if the bucket or the scratch space fails.
func (x *Verification) Run(ctx context.Context) error {
	if err := x.awaitCatalog(ctx); err != nil {
		return err
	}
	var a *contents.Account
	var ofGroups []Verdict
	q := contents.Question{Names: []string{x.Name}, AllGroups: x.Name == "", Need: contents.WholeHistory, Waits: true}
	err := x.reader.Consult(ctx, q, func(read *contents.Account) (err error) {
		a = read
		ofGroups, err = x.verifyGroups(ctx, a)
		if err != nil {
			return err
		}
		ofPolicies, err := x.lostPolicies(ctx, a)
		ofGroups = append(ofGroups, ofPolicies...)
		if err == nil && hasFault(ofGroups) {
			return contents.ErrInDoubt
		}
		return cmp.Or(err, a.UnreadMarks)
	})
	if err != nil {
		return err
	}

	// Report the packs that the listing found to be unreadable.
	for _, key := range slices.Sorted(maps.Keys(x.reader.Unreadable)) {
		x.report(Verdict{Err: x.reader.Unreadable[key]})
	}
	if err := x.verifyKeyspaces(ctx, a); err != nil {
		return err
	}
	x.reportAll(ofGroups)
	return nil
}

func (x *Verification) reportAll(verdicts []Verdict) {
	for _, v := range verdicts {
		x.report(v)
	}
}

// hasFault reports whether one of the verdicts is about missing or damaged data.
func hasFault(verdicts []Verdict) bool {
	return slices.ContainsFunc(verdicts, func(v Verdict) bool {
		return contents.IsUnsound(v.Err) && !errors.Is(v.Err, contents.ErrKey)
	})
}

// awaitCatalog waits up to two upload intervals for the first catalog, if the cluster is running.
func (x *Verification) awaitCatalog(ctx context.Context) error {
	for began := time.Now(); len(x.live) > 0 && time.Since(began) <= 2*contents.ShipInterval; {
		if _, found, err := x.reader.NewestSnapshot(ctx, wire.MetadataGroup); found || err != nil {
			return err
		}
		if err := syncutil.Sleep(ctx, contents.ShipInterval/5); err != nil {
			return err
		}
	}
	return nil
}

// verifyGroups returns the verdicts on the groups that are not keyspaces. An
// error that concerns only one snapshot becomes its verdict. Any other ends the verification.
func (x *Verification) verifyGroups(ctx context.Context, a *contents.Account) (results []Verdict, _ error) {
	if a.NoCatalog != nil && !contents.IsPieceError(a.NoCatalog) && !errors.Is(a.NoCatalog, contents.ErrNoCatalog) {
		return nil, a.NoCatalog
	}
	if !a.AllGroups {
		// The restore of a single keyspace takes its trust and settings from the catalog.
		if err := a.CatalogFault(); err != nil {
			p := contents.LastPiece(a.Catalogs)
			results = append(results, Verdict{To: contents.TimeAt(p.Last), Bytes: p.Size(), Err: err})
		}
		return results, nil
	}

	// exists holds the groups to verify, and says whether a restore needs them.
	exists := map[wire.GroupID]bool{wire.MetadataGroup: true}
	for id := range a.Groups {
		exists[id] = id == wire.MetadataGroup
	}
	if a.Newest.View != nil {
		for g := range a.Newest.Live() {
			if g.Name == "" {
				exists[g.ID] = true
			}
		}
		// Only the restore of an earlier moment reads a deleted group.
		if x.Latest {
			maps.DeleteFunc(exists, func(id wire.GroupID, _ bool) bool { return contents.IsDeleted(a.Newest.View, id) })
		}
	}

	// A restore may take the snapshots from the inventory, which must then have the newest ones.
	asRestore, err := a.Reader.ReadGroups(ctx, contents.AboutGroups)
	if err != nil {
		return nil, err
	}

	for _, id := range slices.Sorted(maps.Keys(exists)) {
		snapshots := a.SnapshotsOf(ctx, id)
		p := contents.LastPiece(snapshots)
		v := Verdict{Group: id, From: contents.TimeAt(p.Last), To: contents.TimeAt(p.Last), Bytes: p.Size()}
		switch {
		case id == wire.MetadataGroup:
			v.Err = a.CatalogFault()
			if v.Err == nil {
				v.Err = a.Reader.CheckParts(ctx, a.Newest.Parts)
				if v.Err != nil && !contents.IsFaultOfObject(v.Err) {
					return nil, v.Err
				}
			}
		case len(snapshots) > 0:
			v.Err = a.Reader.ReadPieces(ctx, []contents.Piece{p}, contents.Discard)
			if v.Err != nil && !contents.IsPieceError(v.Err) {
				return nil, v.Err
			}
		case exists[id]:
			v.Err = fmt.Errorf("%w: group %d has no snapshot", contents.ErrNoMoment, id)
		default:
			continue
		}
		if v.Err == nil && exists[id] && contents.LastPiece(asRestore.SnapshotsOf(ctx, id)).To < p.To {
			v.Err = hiddenError(contents.SubjectOf(p.Extent))
		}
		if len(snapshots) == 0 {
			v.Span = contents.Span{Group: id}
		}
		results = append(results, v)
	}
	return results, nil
}

// suspect is a keyspace name in which a round of the verification found a fault.
type suspect struct {
	// replayed are the verdicts of the replays, and histories are what those could read.
	replayed  []Verdict
	histories []*contents.History
	// losses are the verdicts that the account gives without a replay.
	losses []Verdict
}

// verifyKeyspaces verifies the keyspaces of a in rounds. It reports a name without a fault at once,
// and another when the next account shows the same of it.
func (x *Verification) verifyKeyspaces(ctx context.Context, a *contents.Account) error {
	suspects := map[string]*suspect{}
	for round := 1; ; round++ {
		var err error
		suspects, err = x.verifyRound(ctx, a, suspects)
		if err != nil || len(suspects) == 0 {
			return err
		}
		names := slices.Sorted(maps.Keys(suspects))
		if round == maxVerifyRounds {
			for _, name := range names {
				x.reportAll(slices.Concat(suspects[name].replayed, suspects[name].losses))
			}
			return nil
		}

		if err := syncutil.Sleep(ctx, contents.RereadDelay); err != nil {
			return err
		}
		a, err = x.reader.AwaitAccount(ctx, contents.Question{Names: names, Need: contents.WholeHistory, Waits: true})
		if err != nil {
			return err
		}
	}
}

// verifyRound verifies the keyspaces of a, and returns the suspects for the next round. earlier
// holds the suspects of the previous one.
func (x *Verification) verifyRound(
	ctx context.Context,
	a *contents.Account,
	earlier map[string]*suspect,
) (map[string]*suspect, error) {
	losses, err := x.losses(ctx, a)
	if err != nil {
		return nil, err
	}
	suspects := map[string]*suspect{}
	for name, verdicts := range losses {
		suspects[name] = &suspect{losses: verdicts}
	}
	for _, history := range a.Histories {
		name := history.ID().Name
		suspects[name] = cmp.Or(suspects[name], &suspect{})
		suspects[name].histories = a.HistoriesOf(name)
	}

	var chains []contents.Chain
	for _, name := range slices.Sorted(maps.Keys(suspects)) {
		if was := earlier[name]; was != nil && was.isConfirmedBy(suspects[name]) {
			x.reportAll(slices.Concat(was.replayed, was.losses))
			delete(suspects, name)
			continue
		}
		for _, history := range x.HistoriesToVerify(a, name) {
			chains = append(chains, x.partToVerify(history).Stages()...)
		}
	}

	// Check that the replays fit on the disk. The space that remains is for the spool, a temporary
	// file that saves downloading a pack once for each of its keyspaces.
	needed, err := x.replayer.checkSpace(ctx, chains, contents.Moment{})
	if err != nil {
		return nil, err
	}
	defer x.replayer.beginSpool(chains, needed)()

	for _, name := range slices.Sorted(maps.Keys(suspects)) {
		s := suspects[name]
		for _, history := range x.HistoriesToVerify(a, name) {
			verdicts, err := x.replayHistory(ctx, history)
			if err != nil {
				return nil, err
			}
			s.replayed = append(s.replayed, verdicts...)
		}
		if len(s.losses) == 0 && !hasFault(s.replayed) {
			x.reportAll(s.replayed)
			delete(suspects, name)
		}
	}
	return suspects, nil
}

// isConfirmedBy reports whether now, which is from a later account, shows the same losses as s, and
// still holds all its pieces. Further pieces count only if they close a gap, because a busy
// keyspace always has some.
func (s *suspect) isConfirmedBy(now *suspect) bool {
	left := map[contents.PieceID]bool{}
	gaps := map[records.HistoryID]int{}
	for _, history := range now.histories {
		gaps[history.ID()] = countGaps(history)
		for _, p := range history.Pieces {
			left[p.ID()] = true
		}
	}
	for _, history := range s.histories {
		hasLostPieces := slices.ContainsFunc(history.Pieces, func(p contents.Piece) bool { return !left[p.ID()] })
		if hasLostPieces || gaps[history.ID()] < countGaps(history) {
			return false
		}
	}
	return slices.EqualFunc(s.losses, now.losses, func(a, b Verdict) bool { return a.Group == b.Group })
}

// countGaps returns how many chains of the history end at a gap.
func countGaps(history *contents.History) int {
	return len(slices.DeleteFunc(history.Chains(), func(c contents.Chain) bool { return c.AfterGap == nil }))
}

// HistoriesToVerify returns the histories of a name that are verified. With Latest, those are the
// ones of running keyspaces, and the last. If the last one's keyspace lost the name, it must have
// been asked for by that name.
func (x *Verification) HistoriesToVerify(a *contents.Account, name string) []*contents.History {
	histories := a.HistoriesOf(name)
	if !x.Latest || len(histories) == 0 {
		return histories
	}
	last := histories[len(histories)-1]
	wantsLast := x.Name != "" || a.Newest.View == nil ||
		contents.OwnershipOf(a.Newest.View, last.ID()) != contents.FormerOwner
	var wanted []*contents.History
	for _, history := range histories {
		if x.isRunning(a, history.ID()) || (history == last && wantsLast) {
			wanted = append(wanted, history)
		}
	}
	return wanted
}

// isRunning reports whether the history is the one in which a running keyspace continues.
func (x *Verification) isRunning(a *contents.Account, id records.HistoryID) bool {
	_, hasHash := x.live[id.Group]
	return hasHash && a.LaterName(id) == ""
}

// replayHistory verifies one history. It returns only errors that would affect the other keyspaces
// too.
func (x *Verification) replayHistory(ctx context.Context, history *contents.History) (results []Verdict, _ error) {
	// A transient error means that sorting just moved an object, or that a download was garbled. In
	// that case the pieces are listed again, and Reread repeats the verification.
	err := contents.Reread(ctx, func() error {
		results = x.verifyHistory(ctx, x.partToVerify(history))
		for _, v := range results {
			isOutage := errors.Is(v.Err, contents.ErrUndelivered) && !contents.IsPieceError(v.Err)
			if contents.IsTransient(v.Err) {
				return cmp.Or(x.reader.Relist(ctx, history), v.Err)
			} else if errors.Is(v.Err, contents.ErrScratch) || isOutage {
				// The scratch space failed, or the bucket delivers nothing at all. Neither says
				// anything about this history.
				return v.Err
			}
		}
		return nil
	})
	if ctx.Err() != nil || (err != nil && !contents.IsTransient(err)) {
		return nil, cmp.Or(ctx.Err(), err)
	}

	// If the newest span contains a damaged object, tell the operator whether a restore can avoid
	// that object. The chain c ends at the latest state only if no piece lies beyond it (AfterGap
	// is nil).
	if len(results) > 0 {
		v := &results[len(results)-1]
		c, _ := history.NewestChain()
		if errors.Is(v.Err, contents.ErrDamaged) && c.AfterGap == nil && x.replayer.isRestorable(ctx, history, c) {
			v.Err = fmt.Errorf("%w; the latest state can be restored without it", v.Err)
		}
	}
	return results, nil
}

// partToVerify returns the part of a history that is to be verified. With Latest, it drops all
// bases but the newest.
func (x *Verification) partToVerify(history *contents.History) *contents.History {
	c, found := history.NewestChain()
	if !x.Latest || !found {
		return history
	}
	part := *history
	part.Pieces = slices.DeleteFunc(slices.Clone(history.Pieces), func(p contents.Piece) bool {
		return p.Kind == records.KindBase && p.ID() != c.Base.ID()
	})
	return &part
}

// isRestorable reports whether the state at the end of c can be restored, if need be from other
// pieces than c's.
func (r *Replayer) isRestorable(ctx context.Context, history *contents.History, c contents.Chain) bool {
	s, err := r.replayWithFallback(ctx, history, c, contents.Moment{})
	return s != nil && errors.Join(err, s.Close()) == nil
}
