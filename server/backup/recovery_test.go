//go:build integration

package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/admintest"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// lostCluster is the backup of a lost cluster, all of it in packs. Its keyspaces a, b and gone have
// three changes each, and a second base after the second. Then gone was deleted. a and gone were
// open and audited, but a was closed at the end, and a certificate revoked.
type lostCluster struct {
	*cluster
	groups map[string]wire.GroupID
	past   map[string][]recordedState
}

// Making a backup costs more than reading it, so each check gets a copy of the same one.
func TestRecovery(t *testing.T) {
	original := t.TempDir()
	var lost *lostCluster
	var lostAt time.Time
	simulate(t, 1, func(t *testing.T, c *cluster) {
		lost, lostAt = newLostCluster(c), time.Now()
		check(t, os.CopyFS(original, os.DirFS(c.source.URL)))
	})

	for _, test := range []struct {
		name string
		run  func(*lostCluster)
	}{
		{"older base is used instead", (*lostCluster).olderBaseIsUsedInstead},
		{"overlapping copy is used instead", (*lostCluster).overlappingCopyIsUsedInstead},
		{"damaged end is named", (*lostCluster).damagedEndIsNamed},
		{"lost tenants stop no other", (*lostCluster).lostTenantsStopNoOther},
		{"flaky connection is not damage", (*lostCluster).flakyConnectionIsNotDamage},
		{"bad sector is no damage", (*lostCluster).badSectorIsNoDamage},
		{"packs are fetched once", (*lostCluster).packsAreFetchedOnce},
		{"verify reports missing objects", (*lostCluster).verifyReportsMissingObjects},
		{"too little space is refused", (*lostCluster).tooLittleSpaceIsRefused},
		{"earlier moment keeps revocations", (*lostCluster).earlierMomentKeepsRevocations},
		{"purge leaves the others", (*lostCluster).purgeLeavesTheOthers},
		{"sorting keeps packs until read back", (*lostCluster).sortingKeepsPacksUntilReadBack},
		{"sorting passes a bad sector", (*lostCluster).sortingPassesABadSector},
		{"predecessor is not the latest", (*lostCluster).predecessorIsNotTheLatest},
		{"loss shows without an audit", (*lostCluster).lossShowsWithoutAnAudit},
		{"printed times lead to their revisions", (*lostCluster).printedTimesLeadToTheirRevisions},
		{"empty life is not the latest", (*lostCluster).emptyTimelineIsNotTheLatest},
		{"pack without an index is a loss", (*lostCluster).packWithoutAnIndexIsALoss},
	} {
		t.Run(test.name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, c *cluster) {
				check(t, os.CopyFS(c.source.URL, os.DirFS(original)))
				c.wait(time.Until(lostAt)) // The clock of each bubble starts anew.
				test.run(&lostCluster{c, lost.groups, lost.past})
			})
		})
	}
}

func newLostCluster(c *cluster) *lostCluster {
	c.startAll()
	x := &lostCluster{c, map[string]wire.GroupID{}, map[string][]recordedState{}}
	names := []string{"a", "b", "gone"}
	ctx, s := c.t.Context(), c.nodes[1]
	admin := admintest.Of(s.Host)
	for _, name := range names {
		x.groups[name] = c.create(name)
	}

	c.configure(catalog.Backup{})
	for _, name := range []string{"a", "gone"} {
		check(c.t, errors.Join(
			admin.SetKeyspaceOpen(ctx, name, true),
			admin.SetKeyspace(ctx, name, "audit-writes", "on"),
		))
	}

	for i := range 3 {
		for _, name := range names {
			x.past[name] = append(x.past[name], c.apply(x.groups[name], put("k", fmt.Sprint(name, " secret ", i), 0)))
		}
		c.wait(contents.ShipInterval)
		if i == 1 {
			c.configure(catalog.Backup{Series: 1})
		}
	}

	check(c.t, admin.DeleteKeyspace(ctx, "gone"))
	c.wait(2 * contents.ShipInterval)
	check(c.t, errors.Join(
		admin.SetKeyspaceOpen(ctx, "a", false),
		admin.Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedSerial, Name: "abc"}),
	))
	c.wait(2 * contents.ShipInterval)
	target, err := s.Open(s.Host.View().Backup())
	check(c.t, err)
	_, err = c.retainAt(s, target, ship.RetentionTime{Wall: time.Now(), Slowest: time.Now()})
	check(c.t, err)
	c.killAll()
	return x
}

func (x *lostCluster) pieces(name string, k records.Kind) []contents.Piece {
	histories, err := historiesNamed(x.t.Context(), x.reader(), name)
	check(x.t, err)
	return histories[0].OfKind(k)
}

// flip changes a bit in each piece: in its first section, if it has several.
func (x *lostCluster) flip(pieces ...contents.Piece) {
	for _, p := range pieces {
		path := filepath.Join(x.source.URL, p.Object.Key)
		stored, err := os.ReadFile(path)
		check(x.t, err)
		stored[max(p.ID().Offset, 0)+10] ^= 1
		check(x.t, os.WriteFile(path, stored, 0o600))
	}
}

// sortThrough sorts the packs, with b in front of the bucket.
func (x *lostCluster) sortThrough(b *faultyBucket) error {
	r := x.readerThrough(b)
	packs, err := contents.ListPacks(x.t.Context(), r.Stored().Bucket, r.Stored().TimelineID)
	check(x.t, err)
	to := &local.Target{Bucket: b, TimelineID: r.Stored().TimelineID, Settings: catalog.Backup{KeepSeconds: 3600}}
	_, err = (&ship.Batch{Limit: 1 << 20, Log: func(string, ...any) {}}).Sort(x.t.Context(), to, x.Dir, packs)
	return err
}

// expectCluster expects a restore of the whole cluster in which each keyspace has the state after
// the change with that number.
func (x *lostCluster) expectCluster(r *backup.Reader, at time.Time, wantErr error, want map[string]int) clusterReading {
	x.t.Helper()
	made, err := readCluster(x.t.Context(), r, at)
	if !errors.Is(err, wantErr) {
		x.t.Fatalf("the restore says %v, want %v", err, wantErr)
	}

	got := map[string]int{}
	for name, sum := range made.sums {
		got[name] = slices.IndexFunc(x.past[name], func(m recordedState) bool { return m.sum == sum })
	}
	if !maps.Equal(got, want) {
		x.t.Errorf("the restore has the states %v, want %v: %q", got, want, made.faults)
	}
	return made
}

func (x *lostCluster) expectWholeCluster(r *backup.Reader) clusterReading {
	x.t.Helper()
	return x.expectCluster(r, time.Time{}, nil, map[string]int{"a": 2, "b": 2})
}

func (x *lostCluster) expectMentions(what any, parts ...string) {
	x.t.Helper()
	for _, part := range parts {
		if !strings.Contains(fmt.Sprint(what), part) {
			x.t.Errorf("%q is not in: %v", part, what)
		}
	}
}

func (x *lostCluster) latestFaults(r *backup.Reader) (faults error) {
	check(x.t, r.VerifyLatest(x.t.Context(), "", nil, func(v read.Verdict) { faults = errors.Join(faults, v.Err) }))
	return faults
}

func (x *lostCluster) olderBaseIsUsedInstead() {
	base := x.pieces("a", records.KindBase)[1]
	x.flip(base)
	x.expect("a", contents.Moment{}, x.past["a"][2])
	x.expectMentions(x.expectWholeCluster(x.reader()).notes, base.Object.Key)
	x.expectMentions(x.latestFaults(x.reader()), base.Object.Key, "can be restored without it")
}

// The sorted object has only its later sections intact, and the packs only the first.
func (x *lostCluster) overlappingCopyIsUsedInstead() {
	check(x.t, x.sortThrough(&faultyBucket{keeps: true}))
	for _, p := range x.pieces("a", records.KindChanges) {
		if p.Revision > x.past["a"][0].revision {
			x.flip(p)
		}
	}
	x.flip(x.pieces("a", records.KindBase)[2:]...)
	for _, want := range x.past["a"] {
		x.expect("a", contents.Moment{Time: want.time}, want)
	}
}

func (x *lostCluster) damagedEndIsNamed() {
	x.flip(x.pieces("a", records.KindChanges)[2])
	before, last := x.past["a"][1], x.past["a"][2]
	for _, m := range []contents.Moment{{}, {Time: last.time}, {Revision: last.revision}} {
		_, err := x.restored("a", m)
		x.expectMentions(err, "damaged", fmt.Sprint("--revision ", before.revision))
	}
	x.expect("a", contents.Moment{Revision: before.revision}, before)
	x.expect("a", contents.Moment{Time: before.time}, before)
	made := x.expectCluster(x.reader(), time.Time{}, errPartialRestore, map[string]int{"a": 1, "b": 2})
	x.expectMentions(made.faults, "keyspace a ends early")
}

// Without the watermarks, only the pack itself shows that the last writes are lost.
func (x *lostCluster) packWithoutAnIndexIsALoss() {
	key := x.pieces("a", records.KindChanges)[2].Object.Key
	check(x.t, os.Truncate(filepath.Join(x.source.URL, key), 10))
	x.remove(x.files("whole")...)
	made := x.expectCluster(x.reader(), time.Time{}, errPartialRestore, map[string]int{"a": 1, "b": 2})
	x.expectMentions(made.faults, "may be missing writes", key)
	x.expectCluster(x.reader(), x.past["gone"][0].time, nil, map[string]int{"a": 0, "b": 0, "gone": 0})
}

func (x *lostCluster) lostTenantsStopNoOther() {
	a, err := x.reader().Stored().ReadAccount(x.t.Context(), contents.AboutGroups)
	check(x.t, err)
	x.flip(slices.Concat(x.pieces("a", records.KindBase), a.StoredSnapshots(1), []contents.Piece{contents.LastPiece(a.Catalogs)})...)
	made := x.expectCluster(x.reader(), time.Time{}, errPartialRestore, map[string]int{"b": 2})
	x.expectMentions(made.faults, fmt.Sprintf("group %d is left out", x.groups["a"]),
		"group 1 is left out", "a later catalog cannot be used")
	if policy, err := x.reader().Terms(x.t.Context(), "a", x.groups["a"]); !errors.Is(err, contents.ErrDamaged) {
		x.t.Errorf("an older catalog opens the keyspace again: %+v, %v", policy, err)
	}
}

func (x *lostCluster) flakyConnectionIsNotDamage() {
	broken := func(_ string, _ int, body []byte) io.Reader {
		return io.MultiReader(bytes.NewReader(body[:min(len(body), 100)]), iotest.ErrReader(io.ErrUnexpectedEOF))
	}
	check(x.t, x.sortThrough(&faultyBucket{respond: broken}))
	back := time.Now().Add(20 * time.Second)
	down := func(_ string, _ int, body []byte) io.Reader {
		if time.Now().Before(back) {
			return iotest.ErrReader(syscall.EIO)
		}
		return bytes.NewReader(body)
	}
	garbled := func(key string, nth int, body []byte) io.Reader {
		if nth == 1 && strings.Contains(key, "/a/") {
			body[10] ^= 1
		}
		return bytes.NewReader(body)
	}
	for _, respond := range []func(string, int, []byte) io.Reader{down, broken, garbled} {
		check(x.t, x.latestFaults(x.readerThrough(&faultyBucket{respond: respond, breaksListings: true})))
		made := x.expectWholeCluster(x.readerThrough(&faultyBucket{respond: respond, breaksListings: true}))
		if len(made.notes) > 0 {
			x.t.Error(made.notes)
		}
	}
}

func (x *lostCluster) badSectorIsNoDamage() {
	check(x.t, x.sortThrough(&faultyBucket{}))
	base := x.pieces("a", records.KindBase)[1].Object.Key
	r := x.readerThrough(&faultyBucket{respond: func(key string, _ int, body []byte) io.Reader {
		if key == base {
			return iotest.ErrReader(syscall.EIO)
		}
		return bytes.NewReader(body)
	}})
	x.expectMentions(x.expectWholeCluster(r).notes, base)
	if err := x.latestFaults(r); err == nil || contents.IsUnsound(err) {
		x.t.Errorf("verify says %v", err)
	}
}

func (x *lostCluster) packsAreFetchedOnce() {
	b := &faultyBucket{}
	r := x.readerThrough(b)
	r.Replayer().Scratch.FreeSpace = func(string) (int64, error) { return 1 << 40, nil }
	x.expectWholeCluster(r)
	for key, n := range b.gets {
		if n > 2 && strings.Contains(key, "/packs/") { // its index, and then all of it
			x.t.Errorf("%d requests for %s", n, key)
		}
	}
}

func (x *lostCluster) verifyReportsMissingObjects() {
	check(x.t, x.sortThrough(&faultyBucket{}))
	x.flip(x.pieces("a", records.KindBase)[0], x.pieces("gone", records.KindBase)[1])
	check(x.t, x.latestFaults(x.reader()))
	check(x.t, os.RemoveAll(x.files("keyspaces/b")[0]))
	_, faults := x.verify()
	x.expectMentions(faults, "keyspace b is in the saved catalog", "/a/", "/gone/")
	check(x.t, os.RemoveAll(x.files("groups/0")[0]))
	x.expectMentions(x.latestFaults(x.reader()), "the catalog is missing")
}

func (x *lostCluster) tooLittleSpaceIsRefused() {
	r, free := x.reader(), int64(read.ScratchReserve+100)
	r.Replayer().Scratch.FreeSpace = func(string) (int64, error) { return free, nil }
	_, err := r.Restore(x.t.Context(), "a", contents.Moment{})
	x.expectMentions(err, "keyspace a needs 49 MiB")
	free += 1 << 16
	x.expectWholeCluster(r)

	files := map[string]bool{}
	r.Replayer().Scratch.FreeSpace = func(dir string) (int64, error) {
		files[dir] = true
		return 1 << 40, nil
	}
	check(x.t, r.Verify(x.t.Context(), "a", nil, func(v read.Verdict) { check(x.t, v.Err) }))
	delete(files, "")
	if len(files) < 4 { // the scratch space, its probe, and a store for each base
		x.t.Errorf("verify lets one file grow through all bases: %v", files)
	}

	r.Replayer().Scratch.Dir = filepath.Join(x.Dir, "absent")
	err = r.Verify(x.t.Context(), "", nil, func(v read.Verdict) { x.t.Errorf("%+v", v) })
	if !errors.Is(err, contents.ErrScratch) {
		x.t.Errorf("without scratch space: %v", err)
	}
}

func (x *lostCluster) earlierMomentKeepsRevocations() {
	r := x.reader()
	for i := 1; i < 3; i++ {
		v := x.expectCluster(r, x.past["a"][i].time, nil, map[string]int{"a": i, "b": i - 1, "gone": i - 1}).catalog
		if v.IsOpen(x.groups["a"]) || !v.IsOpen(x.groups["gone"]) || len(v.Revocations()) != 1 {
			x.t.Errorf("the groups are %+v", v.Groups)
		}
	}

	for name, open := range map[string]bool{"a": false, "gone": true} {
		got, err := r.Terms(x.t.Context(), name, x.groups[name])
		if err != nil || got.Access.Open != open || !got.Settings.AuditWrites || len(got.Revoked) != 1 {
			x.t.Errorf("%s has the policy %+v, %v", name, got, err)
		}
	}

	_, err := r.Saved(x.t.Context(), time.Unix(1, 0))
	if !errors.Is(err, contents.ErrNoMoment) {
		x.t.Errorf("before the backup began: %v", err)
	}
}

func (x *lostCluster) purgeLeavesTheOthers() {
	check(x.t, x.sortThrough(&faultyBucket{keeps: true}))
	check(x.t, os.RemoveAll(x.files("keyspaces/a")[0])) // so that it depends on the new packs
	ids, err := x.reader().Deleted(x.t.Context(), slices.Collect(maps.Values(x.groups)))
	check(x.t, err)
	done, err := x.readerThrough(&faultyBucket{truncates: true}).Purge(x.t.Context(), ids)
	if err == nil || done.Objects == 0 {
		x.t.Errorf("in a bucket that stores nothing: %+v, %v", done, err)
	}

	_, err = x.reader().Purge(x.t.Context(), ids)
	check(x.t, err)
	for _, file := range append(x.files("packs/*"), x.files("keyspaces/*/*/*")...) {
		if stored, _ := os.ReadFile(file); bytes.Contains(stored, []byte("gone")) {
			x.t.Errorf("%s has some of the keyspace", file)
		}
	}
	_, faults := x.verify()
	check(x.t, faults)
	x.expectWholeCluster(x.reader())
}

func (x *lostCluster) sortingKeepsPacksUntilReadBack() {
	x.expectMentions(x.sortThrough(&faultyBucket{truncates: true}), " back: ")
	x.expectWholeCluster(x.reader())
}

func (x *lostCluster) sortingPassesABadSector() {
	first := x.files("packs/*")[0]
	check(x.t, x.sortThrough(&faultyBucket{respond: func(key string, _ int, body []byte) io.Reader {
		if strings.HasSuffix(first, key) {
			return iotest.ErrReader(syscall.EIO)
		}
		return bytes.NewReader(body)
	}}))
	if left := x.files("packs/*"); !slices.Equal(left, []string{first}) {
		x.t.Errorf("the packs that are left: %v", left)
	}
}

// All of b is lost, and an earlier group has a base under that name.
func (x *lostCluster) predecessorIsNotTheLatest() {
	check(x.t, x.sortThrough(&faultyBucket{}))
	check(x.t, os.RemoveAll(x.files("keyspaces/b")[0]))
	r, ctx := x.reader(), x.t.Context()
	s, err := r.Restore(ctx, "a", contents.Moment{})
	check(x.t, err)
	defer s.Close()

	e := records.Extent{
		Kind:     records.KindBase,
		Group:    1,
		Name:     "b",
		To:       s.Replayed().Index,
		Revision: s.Revision,
		First:    1,
		Last:     1,
	}
	check(x.t, contents.PutObject(
		ctx,
		r.Stored().Bucket,
		e.Key(r.Stored().TimelineID),
		records.ObjectWriter{Index: records.Index{Cluster: r.Stored().TimelineID}},
		func(w *records.ObjectWriter) error {
			return w.Add(e, records.Ties{}, s.Replayed().Machine.WriteState)
		},
	))
	_, err = x.restored("b", contents.Moment{})
	x.expectMentions(err, "gives the one before")
	x.expect("b", contents.Moment{Time: contents.TimeAt(e.Last)}, x.past["a"][2])
	if _, err := x.restored("b", contents.Moment{Revision: 2}); !errors.Is(err, contents.ErrNoMoment) {
		x.t.Errorf("a revision of the lost keyspace gives %v", err)
	}
}

func (x *lostCluster) lossShowsWithoutAnAudit() {
	x.remove(x.files("whole")...)
	r, bases := x.reader(), x.pieces("a", records.KindBase)
	lose := func(p contents.Piece) {
		_, err := r.Stored().ReadPacks(x.t.Context())
		check(x.t, errors.Join(err, read.NewPurger(r.Stored(), nil).Repack(x.t.Context(), p.Object, func(s records.LocatedSection) bool {
			return s.Extent == p.Extent
		})))
	}
	lose(bases[1])
	lose(x.pieces("a", records.KindChanges)[1])
	x.expectCluster(r, time.Time{}, errPartialRestore, map[string]int{"a": 0, "b": 2})
	lose(bases[0])
	x.expectCluster(r, time.Time{}, errPartialRestore, map[string]int{"b": 2})
}

func (x *lostCluster) printedTimesLeadToTheirRevisions() {
	spans, err := x.reader().List(x.t.Context(), "b")
	check(x.t, err)
	for revision, at := range map[int64]time.Time{
		spans[0].FromRevision: spans[0].From,
		spans[0].ToRevision:   spans[0].To,
	} {
		printed, err := time.Parse(time.RFC3339, contents.FormatTime(at.UnixMilli()))
		check(x.t, err)
		got, err := x.restored("b", contents.Moment{Time: printed})
		if err != nil || got.revision != revision || spans[0].Lost {
			x.t.Errorf("%v of %+v leads to revision %d, %v", printed, spans[0], got.revision, err)
		}
	}
}

func (x *lostCluster) emptyTimelineIsNotTheLatest() {
	r := x.reader()
	check(x.t, r.Stored().Bucket.Put(
		x.t.Context(),
		records.SeriesEntry{
			Timeline: records.NewTimelineID(),
			Cluster:  records.NewTimelineID(),
			Series:   1,
			Time:     time.Now().UnixMilli(),
		}.Key(),
		strings.NewReader("test"),
	))
	got, err := contents.ChooseTimeline(x.t.Context(), r.Stored().Bucket, contents.Source{Timeline: contents.LatestTimeline})
	if err != nil || got.ID != r.Stored().TimelineID {
		x.t.Errorf("the latest is %v, %v", got.ID, err)
	}
}

// faultyBucket is a bucket that misbehaves, and counts the downloads of each key.
type faultyBucket struct {
	bucket.Bucket
	// respond, if set, makes the body of the nth download of a key.
	respond func(key string, nth int, body []byte) io.Reader
	// With keeps nothing is deleted, with truncates a Put loses a byte, and with breaksListings
	// every other listing breaks off.
	keeps, truncates, breaksListings bool

	mu       sync.Mutex
	gets     map[string]int
	listings int
}

func (x *lostCluster) readerThrough(b *faultyBucket) *backup.Reader {
	r := x.reader()
	b.Bucket, b.gets = r.Stored().Bucket.(contents.RetryingBucket).Bucket, map[string]int{}
	r.Stored().Bucket = contents.RetryingBucket{Bucket: b}
	return r
}

func (b *faultyBucket) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.gets[key]++
	if b.respond == nil {
		return b.Bucket.Get(ctx, key, offset, length)
	}
	body, err := contents.Fetch(ctx, b.Bucket, key, offset, length)
	if err != nil {
		return nil, err
	}
	return io.NopCloser(b.respond(key, b.gets[key], body)), nil
}

func (b *faultyBucket) Put(ctx context.Context, key string, r io.Reader) error {
	body, err := io.ReadAll(r)
	if b.truncates {
		body = body[:len(body)-1]
	}
	return errors.Join(err, b.Bucket.Put(ctx, key, bytes.NewReader(body)))
}

func (b *faultyBucket) Delete(ctx context.Context, keys []string) error {
	if b.keeps {
		return nil
	}
	return b.Bucket.Delete(ctx, keys)
}

func (b *faultyBucket) List(ctx context.Context, folder string) iter.Seq2[bucket.Object, error] {
	return func(yield func(bucket.Object, error) bool) {
		n := 0
		for o, err := range b.Bucket.List(ctx, folder) {
			n++
			if n == 5 && b.breaksListings {
				b.listings++
				if b.listings%2 == 1 {
					err = syscall.ECONNRESET
				}
			}
			if !yield(o, err) {
				return
			}
		}
	}
}
