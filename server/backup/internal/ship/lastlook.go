package ship

import (
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/timeline"
)

// A position only says what was once uploaded. The location may have lost that since the last
// audit, as when a share is replaced by a stale copy. So the leader takes a last look at the
// location before a keyspace is deleted or discarded, and before the backup stops. A look is an
// audit of one group: it lists the packs and the folder of one name, and reads only the pack
// indexes that the node has not cached.

const (
	// lookTimeout bounds one look. A look at a slow bucket outlasts the call that began it, and its
	// result serves one later call within lookValidity.
	lookTimeout  = 5 * time.Minute
	lookValidity = 3 * contents.ShipInterval
)

var (
	errLookPending       = errors.New("the bucket has not answered yet")
	errMissingAtLocation = errors.New("the bucket has lost objects")
)

// isLookFailure reports whether err, a result of confirmStored, means that the location cannot be
// used. A look that is slow, or that finds objects missing, calls only for another try.
func isLookFailure(err error) bool {
	return err != nil && err != errLookPending && err != errMissingAtLocation
}

// lastLooks holds the running looks, and the finished ones whose result nobody took yet.
type lastLooks struct {
	*local.Node
	positions *progress.Positions
	gate      *timeline.Gate
	registry  *timeline.Registry
	audits    *audits
	saver     *snapshotSaver

	mu sync.Mutex
	of map[lookID]*lastLook
}

// lookID says what a look expects to find.
type lookID struct {
	series uint64
	group  flotilla.GroupID
	index  flotilla.Index
}

// lastLook is one look. Its result is set under lastLooks.mu, before done is closed.
type lastLook struct {
	done    chan struct{}
	err     error
	endedAt time.Time
	// packs is shared by the looks of one series that run at the same time. It is nil at the end.
	packs *sharedPacks
}

// sharedPacks lets concurrent looks list the packs once for all of them. A mass deletion would
// otherwise list them for each keyspace, while it adds more and more of them.
type sharedPacks struct {
	// begun counts the listings. turn holds a token during one, and guards last.
	begun atomic.Uint64
	turn  chan struct{}
	last  *packListing
}

func newSharedPacks() *sharedPacks { return &sharedPacks{turn: make(chan struct{}, 1)} }

// packListing is the result of the listing with that number. It does not change.
type packListing struct {
	number uint64
	reader *contents.Reader
	packs  []bucket.Object
	err    error
}

// current returns a listing that began after the call, and makes one with list if need be. An
// earlier one could miss the keyspace's last pack, or show one that the location lost since.
func (p *sharedPacks) current(ctx context.Context, list func() packListing) *packListing {
	tooEarly := p.begun.Load()
	select {
	case p.turn <- struct{}{}:
	case <-ctx.Done():
		return &packListing{err: ctx.Err()}
	}
	defer func() { <-p.turn }()
	if p.last == nil || p.last.number <= tooEarly {
		number := p.begun.Add(1)
		p.last = new(list())
		p.last.number = number
	}
	return p.last
}

// confirmStored returns nil if the location contains all that a restore of the group's position
// needs. It returns errLookPending if it cannot tell within local.ShipNowTimeout.
func (l *lastLooks) confirmStored(ctx context.Context, at progress.Position) error {
	id := lookID{l.positions.SyncSeries(), at.Group, at.Index}
	look := l.beginLook(id, at)
	ctx, cancel := context.WithTimeout(ctx, local.ShipNowTimeout)
	defer cancel()
	select {
	case <-look.done:
	case <-ctx.Done():
		return errLookPending
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.of, id)
	return look.err
}

// beginLook returns the look id, and begins it if there is none.
func (l *lastLooks) beginLook(id lookID, at progress.Position) *lastLook {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.of, func(_ lookID, look *lastLook) bool {
		return !look.endedAt.IsZero() && time.Since(look.endedAt) > lookValidity
	})
	if look := l.of[id]; look != nil {
		return look
	}

	packs := newSharedPacks()
	for otherID, other := range l.of {
		if otherID.series == id.series && other.packs != nil {
			packs = other.packs
			break
		}
	}
	look := &lastLook{done: make(chan struct{}), packs: packs}
	if l.of == nil {
		l.of = map[lookID]*lastLook{}
	}
	l.of[id] = look
	l.Tasks.Go(func() {
		err := l.Guard.RunUnlessSuspended(at.Group, local.PanicLabel, func() error {
			return l.lookAt(id.series, at, packs)
		})
		l.mu.Lock()
		defer l.mu.Unlock()
		look.err, look.endedAt, look.packs = err, time.Now(), nil
		close(look.done)
	})
	return look
}

// lookAt compares the stored history of a group with its position. If something is missing, it
// schedules a refill, and asks for an audit of the other groups.
func (l *lastLooks) lookAt(series uint64, at progress.Position, packs *sharedPacks) error {
	ctx, cancel := context.WithTimeout(l.Ctx, lookTimeout)
	defer cancel()
	t, err := l.Open(l.Host.View().Backup())
	if err != nil {
		return err
	}
	defer t.Close()

	history, err := l.listStored(ctx, t, at, packs)
	if err != nil {
		return err
	} else if l.positions.SyncSeries() != series {
		return errLookPending // The backup has moved, so another look is needed.
	}

	result := compareWithPosition(history, at, t)
	if at.Group == wire.MetadataGroup {
		// A restore also needs the objects by which it finds the folder, and the catalogs on which
		// the newest one builds.
		_, registerErr := l.registry.Register(ctx, t.WithCheck(l.gate.CheckMayWrite))
		isIntact, err := l.saver.checkAnchors(ctx, t)
		if err := errors.Join(registerErr, err); err != nil {
			return err
		}
		result.Baseless = result.Baseless || !isIntact
	}
	if result.isComplete() {
		return nil
	}
	l.audits.setResult(result)
	if at.Name != "" {
		l.positions.MarkPending(at.Group, time.Now().UnixMilli())
	}
	l.audits.request(ctx, series)
	return errMissingAtLocation
}

// listStored returns the stored pieces of the group of at. For a group that is not a keyspace, it
// returns only the newest snapshot.
func (l *lastLooks) listStored(
	ctx context.Context,
	t *local.Target,
	at progress.Position,
	packs *sharedPacks,
) (*contents.History, error) {
	if at.Name == "" {
		newest, found, err := t.Reader().NewestSnapshot(ctx, at.Group)
		if !found {
			return &contents.History{}, err
		}
		return &contents.History{Pieces: []contents.Piece{newest}}, err
	}

	listed := packs.current(ctx, func() packListing {
		// The listing also serves later looks, so it gets its own timeout.
		ctx, cancel := context.WithTimeout(l.Ctx, lookTimeout)
		defer cancel()
		r := t.Reader()
		defer l.Indexes.Share(r)()
		objects, err := r.ReadPacks(ctx)
		return packListing{reader: r, packs: objects, err: err}
	})
	if listed.err != nil {
		return nil, listed.err
	}

	// A reader is not safe for concurrent use, and the one that listed may be closed by now.
	r, history := t.Reader(), &contents.History{}
	r.SortedUpTo, r.Packs, r.Unreadable = listed.reader.SortedUpTo, listed.reader.Packs, listed.reader.Unreadable
	err := r.EachWithPacks(ctx, at.Name, contents.WholeHistory, listed.packs, func(found *contents.History) error {
		if found.ID().Group == at.Group {
			history.Pieces = append(history.Pieces, found.Pieces...)
		}
		return nil
	})
	return history, err
}
