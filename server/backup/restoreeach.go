package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"filippo.io/age"
	"golang.org/x/sync/semaphore"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/revisions"
	"flotilla/internal/replica/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// A keyspace takes one of restoresAtOnce turns, and another for each turnBytes that it has in the
// bucket. So a large one has the scratch space to itself.
const restoresAtOnce, turnBytes = 16, 2 << 20

// wantedCopy is a copy that a comparison has found, with the pieces that lead to it.
type wantedCopy struct {
	histories []*keyspaceHistory
	chain     chain
	err       error
}

// findWanted lists the backup once, and finds the chain to each of the copies.
func (r *Reader) findWanted(ctx context.Context, copies []ops.BackupCopy) ([]wantedCopy, error) {
	byName := map[string][]*keyspaceHistory{}
	all, err := r.histories(ctx, "")
	for _, l := range all {
		byName[l.pieces[0].Name] = append(byName[l.pieces[0].Name], l)
	}

	wanted := make([]wantedCopy, len(copies))
	for i, k := range copies {
		w := &wanted[i]
		w.histories = slices.DeleteFunc(slices.Clone(byName[k.Name]), func(l *keyspaceHistory) bool {
			return l.pieces[0].Group > k.Group
		})
		w.chain, w.err = chooseChain(w.histories, Moment{})
		switch {
		case w.err != nil:
		case w.chain.base.Group != k.Group:
			w.err = fmt.Errorf("%w: the objects of group %d were uploaded, but are missing", ErrNoMoment, k.Group)
		default:
			_, w.err = watermarks{k.Group: {To: k.Index}}.completeUntil(w.chain)
		}
	}
	return wanted, err
}

// CheckCopies returns for each of the copies of keyspaces why RestoreCopies cannot succeed, as far
// as a listing and one object show that. It is for `flotilla cluster recover`.
func (r *Reader) CheckCopies(ctx context.Context, copies []ops.BackupCopy) ([]error, error) {
	wanted, err := r.findWanted(ctx, copies)
	problems := make([]error, len(wanted))
	keyErr := error(nil)
	tried := false
	for i, w := range wanted {
		if w.err == nil && !tried {
			keyErr = r.peek(ctx, w.chain.base, func(io.Reader) {})
			tried = true
		}
		problems[i] = w.err
		if w.err == nil && errors.Is(keyErr, ErrKey) && len(r.identities) == 0 {
			problems[i] = ErrKey
		}
	}
	return problems, err
}

// RestoreCopies rebuilds the copies of many keyspaces side by side, from one listing, and fetches
// each pack once. It passes each state to use, with its RevisionBump, and closes it afterwards. It
// returns the error of each copy, which may be that of use. It is for `flotilla cluster recover`.
func (r *Reader) RestoreCopies(
	ctx context.Context,
	copies []ops.BackupCopy,
	use func(i int, s *State, bump int64) error,
) []error {
	problems := slices.Repeat([]error{bucket.ErrMissing}, len(copies))
	_ = reread(ctx, func() error { // problems has the errors
		wanted, err := r.findWanted(ctx, copies)
		var chains []chain
		for _, w := range wanted {
			chains = append(chains, w.chain)
		}
		defer r.beginSpool(chains, 0)()

		turns := semaphore.NewWeighted(restoresAtOnce)
		var restoring sync.WaitGroup
		for i, w := range wanted {
			if !isTransient(problems[i]) {
				continue
			}
			weight := min(1+storedBytes(w.chain.until(Moment{}))/turnBytes, restoresAtOnce)
			problems[i] = cmp.Or(err, w.err)
			if problems[i] == nil {
				problems[i] = turns.Acquire(ctx, weight)
			}
			if problems[i] == nil {
				restoring.Go(func() {
					defer turns.Release(weight)
					problems[i] = guard.Catch(func() error {
						return r.restoreWanted(ctx, w, func(s *State, bump int64) error {
							return use(i, s, bump)
						})
					})
				})
			}
		}
		restoring.Wait()
		return errors.Join(problems...)
	})
	return problems
}

func (r *Reader) restoreWanted(ctx context.Context, w wantedCopy, use func(*State, int64) error) error {
	if err := r.checkUnmixed(ctx, w.histories...); err != nil {
		return err
	}
	if _, err := r.checkSpace(ctx, []chain{w.chain}, Moment{}, ""); err != nil {
		return err
	}

	s, err := r.replayWithFallback(ctx, historyOf(w.histories, w.chain), w.chain, Moment{})
	if s == nil {
		return err
	}
	defer s.Close()
	if err != nil {
		return fmt.Errorf("%w; it is intact up to revision %d", err, s.Revision)
	}

	var seen []revisions.Seen
	for _, l := range w.histories {
		for _, span := range l.spans() {
			seen = append(seen, revisions.Seen{Revision: span.ToRevision, At: span.To})
		}
	}
	return use(s, revisions.BumpAbove(seen, s.Revision))
}

// NewestCatalog returns the last catalog that was saved. No older one takes the place of a damaged
// one, because that may lack revocations.
func (r *Reader) NewestCatalog(ctx context.Context) (*catalog.View, error) {
	newest, err := r.newestSnapshots(ctx)
	p, found := newest[wire.MetadataGroup]
	if err != nil || !found {
		return nil, cmp.Or(err, errNoCatalog)
	}
	c, err := r.readCatalog(ctx, p)
	return c.View, err
}

// GroupKey returns the key of the last snapshot of a group of kv, or nil if that is not encrypted.
// Age gives each file a key of its own, so a node that gets this one can open nothing else.
func (r *Reader) GroupKey(ctx context.Context, id wire.GroupID) (fileKey []byte, _ error) {
	newest, err := r.newestSnapshots(ctx)
	if _, found := newest[id]; err != nil || !found {
		return nil, err
	}
	private := r.identities
	defer func() { r.identities = private }()
	r.identities = nil
	for _, identity := range private {
		r.identities = append(r.identities, keyRecorder{identity, &fileKey})
	}
	err = r.readPieces(ctx, []piece{newest[id]}, func(extent, io.Reader) error { return nil })
	return fileKey, err
}

// keyRecorder is an identity that keeps the key of the file that it has opened.
type keyRecorder struct {
	age.Identity
	fileKey *[]byte
}

func (k keyRecorder) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	fileKey, err := k.Identity.Unwrap(stanzas)
	if err == nil {
		*k.fileKey = slices.Clone(fileKey)
	}
	return fileKey, err
}

// RestoreGroup replaces a group of kv that has lost its quorum by a new one that has its last
// snapshot. It refuses if a survivor has as much. A node has no private key, so for an encrypted
// backup it needs the result of Reader.GroupKey.
func (s *Shipper) RestoreGroup(ctx context.Context, q ops.SavedGroup) (successor wire.GroupID, err error) {
	id := q.Group
	refusal := func(why any) error {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: fmt.Sprint(why)}
	}
	// this brings the local catalog up to date
	if _, err := s.host.Admin().Settings(ctx); err != nil {
		return 0, err
	}

	view := s.host.View()
	g, _ := view.FindGroup(id)
	if id == wire.MetadataGroup || g.Name != "" || g.Deleted || 2*view.LostVoters(&g) < len(g.Members.Voters) {
		return 0, refusal("it is not a group of kv that has lost its quorum")
	}

	_, copies, err := s.compare(ctx, []remains{{group: id, nodes: s.reachedMembers(&g)}})
	if err != nil || !copies[id].Ahead {
		return 0, refusal(cmp.Or(err, errors.New("the backup has no more of it than the survivors")))
	}

	t, err := s.open(view.Backup())
	if err != nil {
		return 0, refusal(err)
	}
	defer t.close()

	life, _ := parseID(copies[id].Life)
	r := readerOf(t.bucket, life)
	if len(q.FileKey) > 0 {
		r.identities = []age.Identity{age.NewInjectedFileKeyIdentity(q.FileKey)}
	}

	newest, err := r.newestSnapshots(ctx)
	if err == nil { // nothing is changed until the whole object is known to be intact
		err = r.readPieces(ctx, []piece{newest[id]}, discard)
	}
	if errors.Is(err, ErrKey) {
		return 0, refusal("the backup is encrypted, so the command must be able to read it with --identity FILE")
	} else if err != nil {
		return 0, refusal(err)
	}

	var restoreErr error
	err = r.readPieces(ctx, []piece{newest[id]}, func(_ extent, content io.Reader) error {
		successor, restoreErr = s.host.Admin().ForceRestoreGroup(ctx, id, content)
		return context.Canceled // the import has checked what it has read
	})
	if successor == 0 && restoreErr == nil {
		return 0, refusal(err)
	}
	return successor, restoreErr
}
