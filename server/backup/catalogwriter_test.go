package backup_test

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/inside"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// growCatalog makes the catalog large enough for diffs.
func (c *cluster) growCatalog() {
	c.t.Helper()
	c.create("large")
	for range 16 {
		ca, err := pki.CreateCA("tenant")
		check(c.t, err)
		check(c.t, inside.Admin(c.nodes[1].Host).TrustAuthorities(c.t.Context(), "large", ca.Certificate))
	}
}

// job has a keyspace with a new name exist for a while. It returns that name and a time at which it
// did.
func (c *cluster) job() (name string, at time.Time) {
	c.t.Helper()
	name = "ci-" + strings.ToLower(rand.Text())
	g := c.create(name)
	c.wait(2 * contents.ShipInterval)
	at = time.Now()
	c.wait(time.Second)
	check(c.t, c.leader(g).Host.Admin().DeleteKeyspace(c.t.Context(), name))
	c.wait(2 * contents.ShipInterval)
	return name, at
}

// savedCatalogs returns the catalogs in the bucket, oldest first.
func (c *cluster) savedCatalogs() []contents.Piece {
	c.t.Helper()
	snapshots, err := c.reader().Stored().FindSnapshots(c.t.Context(), wire.MetadataGroup, contents.WholeHistory)
	check(c.t, err)
	return contents.WithSparesFolded(snapshots)
}

// newestParts returns the objects that the newest catalog can use: its own, and then a pair for
// each anchor, ending with the whole catalog.
func (c *cluster) newestParts() []contents.Piece {
	c.t.Helper()
	newest, err := c.reader().Stored().ReadCatalog(c.t.Context(), contents.LastPiece(c.savedCatalogs()))
	check(c.t, err)
	return newest.Parts
}

// startRun leaves a backup whose newest catalog builds on maxAnchors others.
func (c *cluster) startRun(b catalog.Backup) (name string, at time.Time) {
	c.t.Helper()
	c.growCatalog()
	c.configure(b)
	name, at = c.job()
	for range 10 {
		if len(c.newestParts()) == 1+2*contents.MaxAnchors {
			return name, at
		}
		c.job()
	}
	c.t.Fatalf("the newest catalog has %d parts", len(c.newestParts()))
	return name, at
}

func (c *cluster) fileOf(p contents.Piece) string { return filepath.Join(c.source.URL, p.Object.Key) }

// expectCatalog checks that a restore of the cluster has no fault, and has the present catalog.
func (c *cluster) expectCatalog() {
	c.t.Helper()
	got, err := readCluster(c.t.Context(), c.reader(), time.Time{})
	check(c.t, err)
	want := c.nodes[1].Host.View()
	if len(got.faults) > 0 || !slices.Equal(got.catalog.ClusterAccess().Reservations, want.ClusterAccess().Reservations) {
		c.t.Errorf("the restored catalog is not the present one, and has the faults %q", got.faults)
	}
}

// expectKeyspaceAt checks that a restore of the cluster to a time has no fault, and has a keyspace.
func (c *cluster) expectKeyspaceAt(name string, at time.Time) {
	c.t.Helper()
	got, err := readCluster(c.t.Context(), c.reader(), at)
	check(c.t, err)
	if _, found := got.catalog.Keyspace(name); !found || len(got.faults) > 0 {
		c.t.Errorf("the cluster of %v has %s: %t, and the faults %q", at, name, found, got.faults)
	}
}

func (c *cluster) expectIntact() {
	c.t.Helper()
	if _, faults := c.verify(); faults != nil {
		c.t.Errorf("verify: %v", faults)
	}
}

func flipByte(file string) error {
	stored, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	stored[30] ^= 1
	return os.WriteFile(file, stored, 0o600)
}

func TestLargeCatalogIsSavedAsWhatHasChanged(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		name, at := c.startRun(catalog.Backup{})
		catalogs := c.savedCatalogs()
		for _, p := range catalogs[1:] {
			if !p.IsDiff() || p.Size() > catalogs[0].Size()/3 {
				t.Errorf("%s has %d bytes, and the whole catalog %d", p.Object.Key, p.Size(), catalogs[0].Size())
			}
		}
		// A listing takes many requests. Unless it has the order of the uploads, it could miss a
		// catalog that is saved meanwhile, and yet have a later one.
		if slices.ContainsFunc(catalogs, func(p contents.Piece) bool { return p.From != catalogs[0].To }) {
			t.Errorf("the keys of a run begin differently: %v", c.files("groups/0/*"))
		}
		c.sort()
		c.expectCatalog()
		c.expectKeyspaceAt(name, at)
		c.expectIntact()
		c.auditNow()
		c.expectFindings("after an audit")
	})
}

func TestLossOfOneObjectOfAnAnchorCostsNoCatalog(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		name, at := c.startRun(catalog.Backup{})
		c.killAll()
		for _, p := range c.newestParts()[1:] {
			intact, err := os.ReadFile(c.fileOf(p))
			check(t, err)
			for _, harm := range []func(string) error{flipByte, os.Remove} {
				check(t, harm(c.fileOf(p)))
				c.expectKeyspaceAt(name, at)
				if _, faults := c.verify(); !contents.IsUnsound(faults) || !strings.Contains(faults.Error(), p.Object.Key) {
					t.Errorf("verify without %s: %v", p.Object.Key, faults)
				}
			}
			check(t, os.WriteFile(c.fileOf(p), intact, 0o600))
		}
	})
}

func TestCatalogWithoutItsAnchorIsRefusedByName(t *testing.T) {
	for name, harm := range map[string]func(string) error{"lost": os.Remove, "damaged": flipByte} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				c.startRun(catalog.Backup{})
				c.putAndShip(c.nodes[1].Host.View().Groups[2].ID, "v")
				parts := c.newestParts()
				whole := parts[len(parts)-2]
				check(t, errors.Join(harm(c.fileOf(whole)), harm(c.fileOf(contents.LastPiece(parts)))))

				_, err := readCluster(t.Context(), c.reader(), time.Time{})
				_, faults := c.verify()
				for _, err := range []error{err, faults} {
					if !contents.IsUnsound(err) || !strings.Contains(err.Error(), whole.Object.Key) {
						t.Errorf("got %v, want an error that names %s", err, whole.Object.Key)
					}
				}
				if _, err := c.restored("large", contents.Moment{}); err != nil {
					t.Errorf("the keys of a keyspace need no catalog: %v", err)
				}

				c.audit()
				c.wait(2 * contents.ShipInterval)
				c.expectCatalog()
			})
		})
	}
}

func TestRetentionKeepsWhatCatalogsBuildOn(t *testing.T) {
	// Each catalog is at the index and the day of its position, and its run begins at from.
	from := []wire.Index{1: 1, 2: 1, 3: 1, 4: 4, 5: 4, 6: 4, 7: 4, 8: 4, 9: 0}
	var history contents.History
	for to := 1; to < len(from); to++ {
		history.Pieces = append(history.Pieces, snapshotAt(from[to], wire.Index(to), int64(to)*contents.DayMillis))
	}
	// A catalog's own time is up three days after its position.
	for day, want := range map[int64]int{4: 0, 5: 0, 6: 3, 7: 3, 9: 3, 10: 3, 11: 8, 99: 8} {
		if expired, _ := ship.ExpiredPieces(&history, false, day*contents.DayMillis, contents.DayMillis); len(expired) != want {
			t.Errorf("on day %d, %d catalogs expire, want %d", day, len(expired), want)
		}
	}
}

// A run ends with a whole catalog at the index of its last diff, and the next run builds on that.
func TestRunExpiresWithinTwiceTheRetention(t *testing.T) {
	const day = 24 * time.Hour
	for _, keep := range []time.Duration{local.MinKeep, time.Hour, day, 32 * time.Hour, 2 * day, 30 * day} {
		end := ship.RunLength(keep).Milliseconds()
		history := contents.History{Pieces: []contents.Piece{
			snapshotAt(1, 1, 0), snapshotAt(1, 2, 0),
			snapshotAt(2, 2, end), snapshotAt(2, 3, end),
		}}
		if expired, _ := ship.ExpiredPieces(&history, false, 2*keep.Milliseconds(), keep.Milliseconds()); len(expired) != 2 {
			t.Errorf("with a retention of %v, %d catalogs expire, want the 2 of the first run", keep, len(expired))
		}
	}
}

func snapshotAt(from, to wire.Index, at int64) contents.Piece {
	return contents.Piece{Kind: records.KindSnapshot, From: from, To: to, First: at, Last: at}
}
