//go:build integration

package backup_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/agetest"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
	"flotilla/snapshotstream"
)

func (c *cluster) expectWholeCatalog(why string) {
	c.t.Helper()
	if newest := contents.LastPiece(c.savedCatalogs()); newest.IsDiff() {
		c.t.Errorf("%s, the newest catalog is the diff %s", why, newest.Object.Key)
	}
}

func TestAuditReplacesARunThatHasLostAnObject(t *testing.T) {
	for name, harm := range map[string]func(string) error{
		"lost":    os.Remove,
		"damaged": flipByte,
		"cut off": func(file string) error { return os.Truncate(file, 100) },
	} {
		for _, part := range []int{1, 2 * contents.MaxAnchors} {
			t.Run(fmt.Sprint(name, part), func(t *testing.T) {
				simulateRunning(t, 1, func(t *testing.T, c *cluster) {
					c.startRun(catalog.Backup{})
					check(t, harm(c.fileOf(c.newestParts()[part])))
					c.expectCatalog()
					c.audit()
					c.wait(2 * contents.ShipInterval)
					c.expectWholeCatalog("after the audit")
					c.auditNow()
					c.expectFindings("after the next audit")
					c.expectIntact()
				})
			})
		}
	}
}

func TestNewCoordinatorReplacesARunThatHasLostAnObject(t *testing.T) {
	for name, harm := range map[string]func(string) error{"lost": os.Remove, "damaged": flipByte} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				c.startRun(catalog.Backup{})
				c.stop(1)
				check(t, harm(c.fileOf(contents.LastPiece(c.newestParts()))))
				c.startAll()
				c.wait(4 * contents.ShipInterval)
				c.expectWholeCatalog("after the restart")
				c.expectIntact()
			})
		})
	}
}

func TestNoCatalogBuildsOnAMissingOne(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.startRun(catalog.Backup{})
		c.remove(c.files("groups/0/*")...)
		name, at := c.job()
		c.expectKeyspaceAt(name, at)
	})
}

// The bucket refuses each upload of a run's first catalogs in turn. Each object has an intent.
func TestNoCatalogBuildsOnAFailedUpload(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.growCatalog()
		c.configure(catalog.Backup{})
		for refused := range 4*contents.MaxAnchors + 2 {
			rig := c.newWriterRig()
			rig.to.Bucket = &refusingBucket{Bucket: rig.to.Bucket, before: refused}
			failures := 0
			for range 2 * contents.MaxAnchors {
				rig.reserveName()
				if rig.save() != nil {
					failures++
				}
			}
			if failures != 1 {
				t.Errorf("%d saves have failed", failures)
			}
			rig.expectReadable(1)
		}
	})
}

// refusingBucket refuses one upload, after it has let some pass.
type refusingBucket struct {
	bucket.Bucket
	before int
}

func (b *refusingBucket) Put(ctx context.Context, key string, r io.Reader) error {
	b.before--
	if b.before == -1 {
		return os.ErrPermission
	}
	return b.Bucket.Put(ctx, key, r)
}

// The run's anchors have the tenants that were deleted since, so it must expire even if the catalog
// never changes again.
func TestLastRunOfAnIdleClusterExpires(t *testing.T) {
	const keep = 20 * time.Minute
	for name, restarts := range map[string]bool{"one coordinator": false, "after a restart": true} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				c.startRun(catalog.Backup{KeepSeconds: int64(keep.Seconds())})
				run := c.savedCatalogs()
				if restarts {
					c.stop(1)
					c.startAll()
					c.wait(4 * contents.ShipInterval)
					if now := c.savedCatalogs(); len(now) != len(run) {
						t.Errorf("an unchanged catalog is saved again: %d, and then %d", len(run), len(now))
					}
				}
				c.wait(ship.RunLength(keep))
				c.expectWholeCatalog("at the end of the run")

				for later := time.Duration(0); later <= 2*keep; later += keep / 40 {
					at := time.Now().Add(later)
					_, err := c.retainAt(c.nodes[1], c.openTarget(), ship.RetentionTime{Wall: at, Slowest: at})
					check(t, err)
					r := c.reader()
					for _, p := range c.savedCatalogs() {
						_, err := r.Stored().ReadCatalog(t.Context(), p)
						check(t, err)
					}
				}
				if left := c.savedCatalogs(); len(left) != 1 {
					t.Errorf("%d catalogs are left", len(left))
				}
				c.expectCatalog()
			})
		})
	}
}

func TestEachCoordinatorBeginsItsOwnRun(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		c.startRun(catalog.Backup{})
		times := map[string]time.Time{}
		for _, node := range []flotilla.NodeID{1, 2, 1} {
			c.lead(wire.MetadataGroup, node)
			name, at := c.job()
			times[name] = at
		}
		for name, at := range times {
			c.expectKeyspaceAt(name, at)
		}
		c.expectCatalog()
		c.expectIntact()
	})
}

func TestNewKeyOpensTheCatalogByItself(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		for range 2 {
			identity, err := agetest.NewIdentity()
			check(t, err)
			file := filepath.Join(t.TempDir(), "key")
			check(t, os.WriteFile(file, []byte(identity.String()), 0o600))
			c.source.IdentityFiles = []string{file}

			b := catalog.Backup{Recipients: []string{identity.Recipient().String()}}
			if c.nodes[1].Host.View().Backup().IsZero() {
				c.startRun(b)
			} else {
				c.configure(b)
				c.job()
			}
			c.auditNow()
			c.expectFindings("after an audit without the key")
			c.expectCatalog()
		}
	})
}

func TestCatalogsAreWholeUntilTheUpgradeIsFinalized(t *testing.T) {
	simulateAt(t, level.Version10, 1, func(t *testing.T, c *cluster) {
		c.growCatalog()
		c.configure(catalog.Backup{})
		early, earlyAt := c.job()
		if slices.ContainsFunc(c.savedCatalogs(), func(p contents.Piece) bool { return p.IsDiff() || p.HasSpare() }) {
			t.Errorf("level 10 has written %v", c.files("groups/0/*"))
		}

		c.stop(1)
		c.top = level.Version11
		c.startAll()
		late, lateAt := c.job()
		if newest := contents.LastPiece(c.savedCatalogs()); !newest.IsDiff() {
			t.Error("level 11 has written no diff")
		}
		c.expectKeyspaceAt(early, earlyAt)
		c.expectKeyspaceAt(late, lateAt)
		c.expectIntact()
	})
}

// writerRig saves a catalog of its own to a folder of its own in a cluster's bucket.
type writerRig struct {
	t      *testing.T
	to     *local.Target
	writer ship.CatalogWriter
	view   catalog.View
	state  snapshotstream.State
	// sums has the checksum of each catalog that was saved, or may have been, by its index.
	sums map[wire.Index][32]byte
}

func (c *cluster) newWriterRig() *writerRig {
	b, err := bucket.Open(c.source.Location, nil)
	check(c.t, err)
	c.t.Cleanup(b.Close)
	host := c.nodes[1].Host
	header, err := host.Group(wire.MetadataGroup).Export(c.t.Context(), io.Discard)
	check(c.t, err)
	rig := &writerRig{t: c.t, view: *host.View(), state: header.State, sums: map[wire.Index][32]byte{}}
	rig.view.Groups = slices.Clone(rig.view.Groups)
	rig.to = &local.Target{Bucket: b, Settings: catalog.Backup{KeepSeconds: 30 * 24 * 3600}}
	rand.Read(rig.to.TimelineID[:])
	return rig
}

// reserveName adds a name like that of a CI job, with the 16 random bytes of a UUID.
func (rig *writerRig) reserveName() {
	id := make([]byte, 16)
	rand.Read(id)
	rig.view.Topology.Version++
	rig.view.ReserveNameOf(&catalog.Group{Name: fmt.Sprintf("ci-%x", id), Tenant: binary.BigEndian.Uint64(id) >> 1})
}

func (rig *writerRig) save() error {
	var body, file bytes.Buffer
	_, err := rig.view.WriteState(&body)
	check(rig.t, err)
	rig.state.Index++
	header, err := snapshotstream.HeaderOf(rig.state, bytes.NewReader(body.Bytes()), 1<<20)
	check(rig.t, err)
	encoder, err := snapshotstream.NewEncoder(&file, header)
	check(rig.t, err)
	_, err = body.WriteTo(encoder)
	check(rig.t, errors.Join(err, encoder.Close()))

	rig.sums[rig.state.Index] = sha256.Sum256(file.Bytes())
	e := snapshotAt(0, rig.state.Index, time.Now().UnixMilli()).Extent
	_, err = rig.writer.Put(rig.t.Context(), rig.to, level.Top, e, records.Ties{}, file.Bytes())
	return err
}

// expectReadable checks every step-th of the stored catalogs, and returns the size of all.
func (rig *writerRig) expectReadable(step int) (size int64) {
	r := contents.NewReader(rig.to.Bucket, rig.to.TimelineID)
	snapshots, err := r.FindSnapshots(rig.t.Context(), wire.MetadataGroup, contents.WholeHistory)
	check(rig.t, err)
	for i, p := range snapshots {
		size += p.Size()
		if i%step != 0 {
			continue
		}
		if file, err := r.ReadCatalogFile(rig.t.Context(), p); err != nil || sha256.Sum256(file.Content) != rig.sums[p.To] {
			rig.t.Fatalf("%s is not what was saved: %v", p.Object.Key, err)
		}
	}
	return size
}

var catalogJobs = flag.Int64("catalog-jobs", 100, "how many jobs a day TestBytesOfAJobAfterManyOthers plays")

// The logged figure includes the whole catalog with which a day's run begins.
func TestBytesOfAJobAfterManyOthers(t *testing.T) {
	const catalogsOfAJob = 3
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{})
		for _, earlier := range []int{1500, 15_000} {
			rig := c.newWriterRig()
			for range earlier {
				rig.reserveName()
			}
			check(t, rig.save())
			whole := rig.expectReadable(1)
			for range *catalogJobs {
				rig.reserveName()
				for range catalogsOfAJob {
					check(t, rig.save())
				}
			}
			all := rig.expectReadable(20)
			t.Logf("after %d names, the catalogs of a job take %d bytes", earlier, all / *catalogJobs)
			if ofJob := (all - whole) / *catalogJobs; ofJob > 4500 {
				t.Errorf("the diffs of a job take %d bytes", ofJob)
			}
		}
	})
}

// Each run is saved whole at its end, at the index of its last diff. That must not tie it to the
// next run. Nor may an election raise that index, or a recovery would take the catalog for a lost
// one. Once the catalog has stopped changing, the last spare expires, which is no loss.
func TestRunsExpireOneAfterTheOther(t *testing.T) {
	const keep = 8 * time.Minute
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.startRun(catalog.Backup{KeepSeconds: int64(keep.Seconds())})
		expire := func() {
			now := ship.RetentionTime{Wall: time.Now(), Slowest: time.Now()}
			_, err := c.retainAt(c.nodes[1], c.openTarget(), now)
			check(t, err)
		}
		for run := range 12 {
			c.job()
			if run == 11 {
				c.stop(1)
				c.startAll()
			}
			c.wait(ship.RunLength(keep) + 4*contents.ShipInterval)
			c.expectWholeCatalog("at the end of a run")
			expire()
			catalogs := c.savedCatalogs()
			if age := time.Since(time.UnixMilli(catalogs[1].Last)); age > 2*keep {
				t.Fatalf("after %d runs, a catalog is left that was replaced %v ago", run, age)
			}
			if to, last := contents.LastPiece(catalogs).To, c.nodes[1].Host.View().Applied; to > last {
				t.Fatalf("after %d runs, a catalog has the index %d, and the last command %d", run, to, last)
			}
		}

		newest := contents.LastPiece(c.savedCatalogs())
		c.wait(2 * keep)
		expire()
		c.auditNow()
		c.wait(4 * contents.ShipInterval)
		if left := c.savedCatalogs(); len(left) != 1 || left[0].Extent != newest.Extent {
			t.Errorf("%s has been saved again: %v", newest.Object.Key, c.files("groups/0/*"))
		}
		c.expectCatalog()
		c.expectIntact()
	})
}
