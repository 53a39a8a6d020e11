//go:build integration

package backup_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/inside"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
)

func TestAFollowerIsRestoredToARevisionInsideOneCommand(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.create("source")
		s, ctx := c.nodes[1], t.Context()
		var snapshot bytes.Buffer
		_, err := s.Host.Admin().ExportKeyspace(ctx, "source", &snapshot)
		check(t, err)
		made, err := s.Keyspaces.Lifecycle().ImportLinked(
			ctx,
			"copy",
			&snapshot,
			0,
			linkwire.Source{Endpoints: []string{"http://127.0.0.1:1"}},
			7,
			catalog.Provenance{},
		)
		check(t, err)
		c.configure(catalog.Backup{})
		c.wait(20 * time.Second)
		var e linkwire.Encoder
		for revision := int64(2); revision <= 10; revision++ {
			e.Event(
				mvccwire.KeyValue{Key: []byte("k"), CreateRevision: 2, ModRevision: revision, Version: revision - 1},
				false,
			)
			if revision%5 == 0 {
				replica, _ := s.Host.Replica(made.Group)
				_, err := s.Keyspaces.Replay(ctx, made.Group, replica.Term, e.Flush()...)
				check(t, err)
			}
		}

		c.wait(20 * time.Second)
		for _, revision := range []int64{3, 5, 8, 10} {
			state, err := c.reader().Restore(ctx, "copy", contents.Moment{Revision: revision})
			check(t, err)
			if state.Revision != revision || state.Latest != (revision == 10) {
				t.Errorf("revision %d, latest %t; want %d", state.Revision, state.Latest, revision)
			}
			check(t, state.Close())
		}
		if _, err := c.verify(); err != nil {
			t.Errorf("verify: %v", err)
		}
	})
}

// importFollower makes a keyspace that follows at a revision. Its credentials do not exist, so its
// link dials nothing.
func (c *cluster) importFollower(name string, revision int64) flotilla.GroupID {
	c.t.Helper()
	l := linkwire.Link{
		State:     linkwire.Following,
		Endpoints: []string{"http://source.invalid"}, Credentials: c.Dir + "/absent",
	}
	var saved bytes.Buffer
	check(
		c.t,
		state.NewWriter(&saved, state.Head{Revision: revision, Compacted: -1, Link: string(l.Append(nil))}).Close(),
	)
	g, err := inside.Admin(c.nodes[1].Host).ImportKeyspaceOf(c.t.Context(), name, catalog.Provenance{}, &saved)
	check(c.t, err)
	return g.Group
}

func TestPromotionToALongRevisionIsNoSecondHistory(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		long := time.Now().AddDate(0, -1, 0).UnixMicro() + 123_456_789
		for name, x := range map[string]struct{ from, bump int64 }{
			"bumped": {5, 2e14},
			"long":   {long, revisions.Fresh(long, time.Now()) - long},
		} {
			g := c.importFollower(name, x.from)
			c.configure(catalog.Backup{})
			promoted := c.apply(g, linkwire.Change{Step: linkwire.Promote, Attempt: 9, Bump: x.bump}.Command())
			c.wait(contents.ShipInterval)
			written := c.apply(g, put("k", "after", 0))
			c.wait(contents.ShipInterval)
			c.expect(name, contents.Moment{Time: promoted.time}, promoted)
			c.expect(name, contents.Moment{}, written)
			if written.revision != x.from+x.bump+1 {
				t.Errorf("%s is at revision %d", name, written.revision)
			}
		}
	})
}

// Version 0.4 has written this backup of two standbys that it promoted, and refuses it as mixed.
// The keyspace "long" has the revisions of a source that version 0.3 had restored. Each line of the
// file has a keyspace, a phase, its time, its revision and its hash.
func TestBackupOfAFailoverByVersion04(t *testing.T) {
	dir := filepath.Join("testdata", "promoted-0.4")
	moments, err := os.ReadFile(filepath.Join(dir, "moments"))
	check(t, err)
	c := &cluster{t: t, source: backup.Source{Location: bucket.Location{URL: t.TempDir()}, TempDir: t.TempDir()}}
	check(t, os.CopyFS(c.source.URL, os.DirFS(filepath.Join(dir, "bucket"))))
	for line := range strings.Lines(string(moments)) {
		var name, phase string
		var millis, revision int64
		var sum []byte
		_, err := fmt.Sscanf(line, "%s %s %d %d %x", &name, &phase, &millis, &revision, &sum)
		check(t, err)
		want := recordedState{revision: revision, sum: [32]byte(sum)}
		c.expect(name, contents.Moment{Time: time.UnixMilli(millis)}, want)
		if phase == "latest" {
			c.expect(name, contents.Moment{}, want)
		}
	}

	_, err = readCluster(t.Context(), c.reader(), time.Time{})
	if _, faults := c.verify(); err != nil || faults != nil {
		t.Errorf("cluster restore: %v; verify: %v", err, faults)
	}
}
