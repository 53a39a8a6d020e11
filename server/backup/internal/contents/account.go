package contents

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

const (
	// uploadLag is how far apart the uploads that stem from one change of the catalog may lie. The
	// catalog and a group's first copy are uploaded by different nodes, in rounds of their own.
	uploadLag = 3 * ShipInterval
	// maxUploadWait bounds how long a reader waits for such uploads while others keep arriving.
	maxUploadWait = time.Minute
)

// Question says what a reader needs to know of the backup.
type Question struct {
	// Names selects keyspaces. It is EveryName for all, and empty for none.
	Names []string
	// Group, unless it is 0, leaves out all other keyspaces of those names.
	Group wire.GroupID
	// AllGroups asks for the snapshots of all groups that are not keyspaces. Without it, an account
	// lists only the catalog's snapshots.
	AllGroups bool
	Moment    Moment
	// Need is NewestState if the inventory may stand in for a listing.
	Need Scope
	// Waits says that a cluster may be writing to the backup, so that an upload which is due is
	// worth waiting for.
	Waits bool
	// keyless says that the reader is a node, which has a catalog of its own and no private key.
	keyless bool
}

// EveryName selects all keyspaces, because the empty name stands for all in a listing.
var EveryName = []string{""}

// AboutGroups is the question of a node. It asks for no keyspace, because a node cannot hold the
// histories of all. The node visits them one by one, after it read the account.
var AboutGroups = Question{AllGroups: true, Need: NewestState, keyless: true}

// Selects reports whether q asks for the keyspace name, or with "" for the other groups.
func (q Question) Selects(name string) bool {
	if name == "" {
		return q.AllGroups
	}
	return slices.Contains(q.Names, "") || slices.Contains(q.Names, name)
}

// Account is the one view of a backup on which every reader decides (DESIGN.md#one-account). It
// joins three sources, none of which is enough by itself:
//   - The records of uploads (see uploads) say what the bucket once contained.
//   - The saved catalog says which groups exist, and which of them owns a name.
//   - The packs and the folders say what the bucket contains now. A sealed inventory may stand in
//     for a listing of the folders.
//
// Invariants:
//   - The sources are read in that order. So an upload in between never looks like a loss. A
//     removal in between can, which is why Consult looks again before it reports one.
//   - A loss is part of the account, in a form that no reader can overlook. A lost end is a
//     watermark beyond the end of its chain, a lost snapshot is a piece that cannot be read, and a
//     keyspace that lost all its data is a history without a base.
//   - The histories of a name are in the order in which their groups owned it (see nameowners.go).
type Account struct {
	Reader *Reader
	Question
	uploads

	// Groups holds the histories of the groups that are not keyspaces. Catalogs holds a piece for
	// each saved catalog, oldest first, and ends with a lost one if there is one. onlyNewest says
	// that both come from the inventory, and so omit the older snapshots.
	Groups     map[wire.GroupID]*History
	Catalogs   []Piece
	onlyNewest bool
	// Newest is the latest usable catalog, and Skipped holds the errors of later ones. If none can
	// be read, Newest.View is nil and NoCatalog says why.
	Newest    SavedCatalog
	Skipped   []error
	NoCatalog error

	// Histories belong to the selected keyspaces, sorted by name and then oldest first.
	// FromInventory says that they may omit what precedes their last bases, and may list objects
	// that are lost. Vanished marks the histories whose data is known only from the records.
	Histories     []*History
	FromInventory bool
	Vanished      map[records.HistoryID]bool
	// parsed holds some of the older catalogs, because the searches for rows meet the same ones.
	parsed map[PieceID]SavedCatalog
	// packsSeen holds the keys of the packs that the histories were read from.
	packsSeen []string
}

// ErrInDoubt is what the callback of Consult returns if it found a fault that it reports in its own
// way, but that another look at the bucket might clear.
var ErrInDoubt = fmt.Errorf("%w as a whole", ErrNoMoment)

// Consult calls use with an account of the backup. If use fails, Consult calls it again with a new
// account, for as long as that may help:
//   - The bucket changed since the account was read, or an object was garbled in transit.
//   - The account relied on the inventory. Only a listing shows which objects are lost, and finds
//     an older base in place of a damaged one.
//
// It returns the last error of use, but nil for ErrInDoubt.
func (r *Reader) Consult(ctx context.Context, q Question, use func(*Account) error) error {
	for tries := 0; ; {
		a, err := r.AwaitAccount(ctx, q)
		if err != nil {
			return err
		}
		err = use(a)
		if err == nil || errors.Is(err, ErrScratch) {
			return err
		}

		isListed := !a.FromInventory && !a.onlyNewest
		mayHaveMoved := errors.Is(err, ErrGarbled) || (isListed && IsTransient(err))
		mayRetry := tries < rereads && (IsUnsound(err) || IsTransient(err)) && syncutil.Sleep(ctx, RereadDelay) == nil
		switch {
		case mayRetry && (mayHaveMoved || a.isOutdated(ctx)):
			tries++
		case !isListed && ctx.Err() == nil:
			q.Need, tries = WholeHistory, 0
		case err == ErrInDoubt:
			return ctx.Err()
		default:
			return err
		}
		q.Names = a.Names
	}
}

// NarrowTo is for a callback of Consult that finished with all keyspaces but those with the given
// names. It returns ErrInDoubt if there are any, and limits the next account to them.
func (a *Account) NarrowTo(names []string) error {
	if len(names) == 0 {
		return nil
	}
	a.Names = names
	return ErrInDoubt
}

// AwaitAccount is ReadAccount, but reads again while the saved catalog and the data disagree about
// a group, and an upload that is under way may explain that. It waits only for the groups of the
// first account, and then once for those that came meanwhile, because a busy cluster may always
// have a new one.
func (r *Reader) AwaitAccount(ctx context.Context, q Question) (*Account, error) {
	a, err := r.ReadAccount(ctx, q)
	if err != nil || !q.Waits {
		return a, err
	}
	awaited, _ := a.disagreements()
	mayAwaitOthers := true
	for began := time.Now(); time.Since(began) < maxUploadWait; {
		open, lastUpload := a.disagreements()
		awaited = slices.DeleteFunc(awaited, func(id wire.GroupID) bool { return !slices.Contains(open, id) })
		if len(awaited) == 0 && mayAwaitOthers {
			// One command can make two groups in a row, as when it sets a keyspace aside for a
			// copy.
			awaited, mayAwaitOthers = open, false
		}
		isRecent := time.Since(TimeAt(lastUpload)).Abs() <= uploadLag
		if len(awaited) == 0 || (!isRecent && !a.isOutdated(ctx)) {
			break
		}
		if err := syncutil.Sleep(ctx, ShipInterval/5); err != nil {
			return nil, err
		}
		a, err = r.ReadAccount(ctx, q)
		if err != nil {
			return nil, err
		}
	}
	return a, nil
}

// disagreements returns the groups that the saved catalog contains but that were never uploaded,
// those that got a name after it was saved, and those whose deletion waits for their last writes.
// lastUpload is the time of the latest upload that shows the cluster at work on them.
func (a *Account) disagreements() (groups []wire.GroupID, lastUpload int64) {
	if a.Newest.View == nil {
		return nil, 0
	}
	lastUpload = a.Newest.SavedAt
	uploaded := map[wire.GroupID]bool{}
	for id, history := range a.Groups {
		uploaded[id] = true
		lastUpload = max(lastUpload, LastPiece(history.OfKind(records.KindSnapshot)).Last)
	}
	for _, history := range a.Histories {
		id := history.ID()
		uploaded[id.Group] = true
		if OwnershipOf(a.Newest.View, id) == LaterOwner {
			groups = append(groups, id.Group)
			lastUpload = max(lastUpload, history.began())
		} else if g, _ := a.Newest.FindGroup(id.Group); history.FindEnd().Revision < g.Last.Revision {
			groups = append(groups, id.Group)
		}
	}
	for g := range a.Newest.Live() {
		isAsked := a.Selects(g.OwnName()) && (a.Group == 0 || a.Group == g.ID)
		if isAsked && MustBeStored(a.Newest.View, g) && !uploaded[g.ID] && a.Marks[g.ID].To == 0 {
			groups = append(groups, g.ID)
		}
	}
	return groups, lastUpload
}

// isOutdated reports whether the bucket changed since a was read, in a way that can make a show a
// loss that does not exist: the catalog was saved again, or a sorting or a purge ran. New packs do
// not count, so the answer is mostly false even in a busy cluster.
func (a *Account) isOutdated(ctx context.Context) bool {
	now, err := a.Reader.ReadGroups(ctx, Question{Need: NewestState})
	if err != nil {
		return false
	}
	if LastPiece(now.Catalogs).Extent != LastPiece(a.Catalogs).Extent || !now.uploads.hasSameObjects(a.uploads) {
		return true
	}

	packs, err := a.Reader.ReadPacks(ctx)
	left := map[string]bool{}
	for _, o := range packs {
		left[o.Key] = true
	}
	return err == nil && slices.ContainsFunc(a.packsSeen, func(key string) bool { return !left[key] })
}

// ReadAccount reads the account that answers q. It fails only if the bucket cannot be read.
func (r *Reader) ReadAccount(ctx context.Context, q Question) (a *Account, err error) {
	err = Reread(ctx, func() (err error) {
		a, err = r.ReadGroups(ctx, q)
		if err == nil && !q.keyless {
			err = a.findNewestCatalog(ctx)
		}
		if err == nil && len(q.Names) > 0 {
			err = a.readHistories(ctx)
		}
		if err == nil && a.mayMissSortedPacks() {
			r.IgnoresSortedUpTo = true
			a.Histories = nil
			err = a.readHistories(ctx)
		}
		return err
	})
	return a, err
}

// ReadGroups begins an account with the records of uploads, and with the groups that are not
// keyspaces. It decrypts nothing but the header of a catalog whose loss is in question.
func (r *Reader) ReadGroups(ctx context.Context, q Question) (*Account, error) {
	uploaded, err := r.ReadUploads(ctx)
	if err != nil {
		return nil, err
	}
	a := &Account{Reader: r, Question: q, uploads: uploaded}
	// Any snapshot may show that the time of a moment is in doubt (see checkSnapshotTimes).
	if q.AllGroups && !q.Moment.Time.IsZero() {
		return a, a.listGroups(ctx, WholeHistory)
	}
	return a, a.listGroups(ctx, q.Need)
}

// listGroups sets a.Groups, a.Catalogs and a.onlyNewest.
func (a *Account) listGroups(ctx context.Context, need Scope) error {
	folder := records.SnapshotsFolder(a.Reader.TimelineID, wire.MetadataGroup)
	if a.AllGroups {
		folder = records.GroupsFolder(a.Reader.TimelineID)
	}
	a.Groups, a.Reader.UsedInventory = map[wire.GroupID]*History{}, false
	err := a.Reader.EachSnapshotHistory(ctx, folder, need, func(history *History) error {
		a.Groups[history.ID().Group] = history
		return nil
	})
	a.onlyNewest = a.Reader.UsedInventory
	a.Reader.anchors = nil // What was read of them before this listing may be outdated.
	a.Catalogs = WithSparesFolded(a.SnapshotsOf(ctx, wire.MetadataGroup))
	return err
}

// ListOlderSnapshots adds the snapshots that the inventory left out.
func (a *Account) ListOlderSnapshots(ctx context.Context) error {
	if !a.onlyNewest {
		return nil
	}
	return a.listGroups(ctx, WholeHistory)
}

// StoredSnapshots returns the snapshots that the bucket contains of a group, oldest first.
func (a *Account) StoredSnapshots(id wire.GroupID) []Piece {
	if a.Groups[id] == nil {
		return nil
	}
	return a.Groups[id].OfKind(records.KindSnapshot)
}

// SnapshotsOf is StoredSnapshots, followed by an unusable piece if a later snapshot is lost.
func (a *Account) SnapshotsOf(ctx context.Context, id wire.GroupID) []Piece {
	snapshots := a.StoredSnapshots(id)
	// The records of a deleted group outlast its snapshots, until the next audit.
	if len(snapshots) == 0 && a.Newest.View != nil && IsDeleted(a.Newest.View, id) {
		return nil
	}
	return a.withLost(ctx, id, snapshots)
}

// EachOtherGroup calls visit with the history of each group that is not a keyspace. The catalog's
// history includes a lost snapshot.
func (a *Account) EachOtherGroup(visit func(*History) error) error {
	all := maps.Clone(a.Groups)
	if len(a.Catalogs) > 0 {
		all[wire.MetadataGroup] = &History{a.Catalogs}
	}
	for _, id := range slices.Sorted(maps.Keys(all)) {
		if err := visit(all[id]); err != nil {
			return err
		}
	}
	return nil
}

// findNewestCatalog sets a.Newest, a.Skipped and a.NoCatalog. A single keyspace can be read without
// a catalog, so it returns only an error that another try may avoid.
func (a *Account) findNewestCatalog(ctx context.Context) error {
	c, skipped, err := a.Reader.LastCatalog(ctx, a.Catalogs)
	if err != nil && !errors.Is(err, ErrKey) && a.onlyNewest {
		if err := a.ListOlderSnapshots(ctx); err != nil {
			return err
		}
		c, skipped, err = a.Reader.LastCatalog(ctx, a.Catalogs)
	}
	switch {
	case IsTransient(err) || ctx.Err() != nil:
		return cmp.Or(ctx.Err(), err)
	case len(a.StoredSnapshots(wire.MetadataGroup)) == 0:
		a.NoCatalog = ErrNoCatalog
	case err != nil:
		a.NoCatalog = err
	default:
		a.Newest, a.Skipped = c, skipped
	}
	return nil
}

// CatalogFault says why the last catalog that was saved cannot be used, or is nil.
func (a *Account) CatalogFault() error {
	if len(a.Skipped) > 0 {
		return a.Skipped[0]
	}
	return a.NoCatalog
}

// readHistories sets a.Histories and what describes them.
func (a *Account) readHistories(ctx context.Context) error {
	names := slices.Compact(slices.Sorted(slices.Values(a.Names)))
	// The inventory lists all keyspaces anyway, and one listing is cheaper than many.
	if len(names) > FetchesAtOnce || (len(names) > 1 && a.Need == NewestState) {
		names = EveryName
	}
	for _, name := range names {
		histories, err := a.Reader.historiesAt(ctx, name, a.Moment, a.Need)
		if err != nil {
			return err
		}
		a.Histories = append(a.Histories, histories...)
		a.FromInventory = a.FromInventory || a.Reader.UsedInventory
		a.packsSeen = slices.AppendSeq(a.packsSeen, maps.Keys(a.Reader.Packs))
	}
	a.Histories = slices.DeleteFunc(a.Histories, func(h *History) bool { return !a.Selects(h.ID().Name) })

	if err := a.listUnannounced(ctx); err != nil {
		return err
	}
	if err := a.addVanished(ctx); err != nil {
		return err
	}
	if a.Group != 0 {
		a.Histories = slices.DeleteFunc(a.Histories, func(h *History) bool { return h.ID().Group != a.Group })
	}
	err := a.SortByOwner(ctx, a.Histories)
	a.backdateVanished()
	return err
}

// listUnannounced lists the folders of the keyspaces that are in the saved catalog but not in the
// inventory. Most of them wait for their first base, but the bucket may also have lost an intent.
func (a *Account) listUnannounced(ctx context.Context) error {
	if !a.FromInventory || a.Newest.View == nil {
		return nil
	}
	known := a.ByID()
	var folders []string
	for g := range a.Newest.Live() {
		if IsPermanentKeyspace(g) && a.Selects(g.Name) && known[records.HistoryID{Name: g.Name, Group: g.ID}] == nil {
			folders = append(folders, records.HistoryID{Name: g.Name, Group: g.ID}.Folder(a.Reader.TimelineID))
		}
	}
	listed, err := a.Reader.ListPieces(ctx, folders)
	a.Histories = append(a.Histories, withPackedPieces(listed, nil)...)
	return err
}

// addVanished accounts for the keyspaces that the records name, but whose data is all gone. Each
// gets a marker of its beginning, as if the retention had removed its bases. No reader then takes
// an earlier keyspace of the name for it.
func (a *Account) addVanished(ctx context.Context) error {
	a.Vanished = map[records.HistoryID]bool{}
	known, expiry := a.ByID(), a.Reader.NewExpiryCheck(a.Newest.View)
	for id := range a.Recorded.Entries {
		history := known[id]
		if id.Name == "" || !a.Selects(id.Name) || (history != nil && history.HasData()) {
			continue
		}
		recorded := &History{a.Recorded.Pieces(a.Reader.TimelineID, id)}
		if len(recorded.history()) == 0 {
			continue
		}
		if expired, err := expiry.HasExpired(ctx, recorded); err != nil {
			return err
		} else if expired {
			continue
		}
		// A revision that the keyspace never reached may belong to an earlier keyspace.
		if a.Moment.Time.IsZero() && a.Moment.Revision > recorded.FindEnd().Revision {
			continue
		}
		if history == nil {
			history = &History{}
			a.Histories = append(a.Histories, history)
		}
		began := recorded.history()[0].Extent
		began.Kind = records.KindBegan
		history.Pieces = append(history.Pieces, Piece{Extent: began})
		a.Vanished[id] = true
	}
	return nil
}

// backdateVanished lets each vanished keyspace begin right after the end of the one before it. The
// records go back only to its last base, so it may have owned the name at any time since then.
func (a *Account) backdateVanished() {
	for i, history := range a.Histories {
		if i == 0 || !a.Vanished[history.ID()] || a.Histories[i-1].ID().Name != history.ID().Name {
			continue
		}
		if before := a.Histories[i-1].End(); !before.IsZero() {
			marker := &history.Pieces[len(history.Pieces)-1]
			marker.First = min(marker.First, before.Last+1)
		}
	}
}

// ByID returns the account's histories by their ids.
func (a *Account) ByID() map[records.HistoryID]*History {
	all := map[records.HistoryID]*History{}
	for _, history := range a.Histories {
		all[history.ID()] = history
	}
	return all
}

// HistoriesOf returns the histories of one name, oldest first.
func (a *Account) HistoriesOf(name string) []*History {
	first, _ := slices.BinarySearchFunc(a.Histories, name, func(history *History, name string) int {
		return strings.Compare(history.ID().Name, name)
	})
	end := first
	for end < len(a.Histories) && a.Histories[end].ID().Name == name {
		end++
	}
	return a.Histories[first:end:end]
}

// Relist lists the pieces of a history again, because sorting may have moved them. If nothing is
// left of the history, it stays as it is.
func (r *Reader) Relist(ctx context.Context, history *History) error {
	return r.EachKeyspace(ctx, history.ID().Name, WholeHistory, func(now *History) error {
		if now.ID() == history.ID() {
			*history = *now
		}
		return nil
	})
}
