//go:build integration

package backup_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/sparse"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/timeline"
)

// replaceDisks gives the stopped nodes the directories below image, or empty ones without it.
func (c *cluster) replaceDisks(image string) {
	for id := range c.Addrs {
		dir := c.DirOf(id)
		check(c.t, os.RemoveAll(dir))
		if image != "" {
			check(c.t, os.CopyFS(dir, sparse.DirFS(filepath.Join(image, fmt.Sprint(id)))))
		}
	}
}

func (c *cluster) timelines(want int) []contents.Timeline {
	c.t.Helper()
	timelines, err := contents.Timelines(c.t.Context(), c.source.Location)
	if err != nil || len(timelines) != want {
		c.t.Fatalf("want %d lives: %+v, %v", want, timelines, err)
	}
	return timelines
}

func TestRebootstrappedClusterKeepsThePreviousBackup(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		var past []recordedState
		for timeline := range 2 {
			c.replaceDisks("")
			c.startAll()
			g := c.createBackedUp("a")
			check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{}))
			check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: t.TempDir()}))
			c.wait(contents.ShipInterval)
			// neither a stop nor a temporary change of location begins a timeline
			c.configure(catalog.Backup{KeepSeconds: 60})
			past = append(past, c.apply(g, put("k", fmt.Sprint(timeline), 0)))
			c.wait(contents.ShipInterval)
			c.source.Timeline = contents.LatestTimeline
			c.expect("a", contents.Moment{}, past[timeline])
			if timeline == 1 {
				check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "a"))
				c.wait(2 * time.Minute)
			}
			c.killAll()
		}

		timelines := c.timelines(2)
		_, err := backup.Open(t.Context(), backup.Source{Location: c.source.Location, Cluster: timelines[0].Cluster})
		if !errors.Is(err, contents.ErrNoMoment) || !strings.Contains(err.Error(), timelines[1].ID+` ("test", 20`) {
			t.Errorf("without a choice: %v", err)
		}

		for _, lost := range []string{records.ClustersFolder, records.TimelinesFolder} {
			check(t, os.RemoveAll(filepath.Join(c.source.URL, lost)))
			c.source.Timeline = timelines[0].ID
			c.expect("a", contents.Moment{}, past[0])
		}
	})
}

// When the nodes look at the bucket, the new log may be shorter than the lost one, longer, or have
// an election in the place of its end.
func TestRevertedClusterBeginsANewTimeline(t *testing.T) {
	cases := []struct{ nodes, lost, written int }{{1, 6, 1}, {1, 3, 6}, {1, 1, 2}, {3, 6, 1}, {3, 3, 6}}
	for _, x := range cases[:3+testenv.Rounds(2)] {
		simulate(t, x.nodes, func(t *testing.T, c *cluster) {
			c.startAll()
			g, image := c.create("a"), t.TempDir()
			c.configure(catalog.Backup{})
			write := func(value string, n int) (m recordedState) {
				for range n {
					m = c.apply(g, put("k", value, 0))
				}
				return m
			}
			c.killAll()
			check(t, os.CopyFS(image, sparse.DirFS(c.Dir)))
			c.startAll()
			lost := write("lost", x.lost)
			c.wait(2 * contents.ShipInterval)
			c.killAll()
			c.replaceDisks(image)
			c.setBucketUp(false)
			for range 2 {
				c.killAll()
				c.startAll()
				c.leader(g)
			}

			written := write("new", x.written)
			c.setBucketUp(true)
			c.wait(6 * contents.ShipInterval)
			for i, want := range []recordedState{lost, written} {
				c.source.Timeline = c.timelines(2)[i].ID
				c.expect("a", contents.Moment{}, want)
			}
			if !slices.Equal(c.findings(), []string{"backup_left_behind"}) || len(c.files("forks/*")) != 1 {
				t.Errorf("%+v: %v", x, c.findings())
			}
		})
	}
}

// A piece has the shipper's time if the leader's clock was ahead, so its commands look later than
// it is. The jump also makes that leader list the folder again, and if it is slow, it finds a piece
// whose position it has not heard of.
func TestPieceThatAPeerRemembersIsNoFork(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.apply(g, put("k", "v", 0))
		c.wait(2 * contents.ShipInterval)
		s := c.leader(g)
		at, _, _ := s.Positions.Position(g)
		s.Positions.Forget(func(id flotilla.GroupID) bool { return id == g })
		last := records.Extent{
			Group:    g,
			Name:     "a",
			To:       at.Index,
			Revision: at.Revision,
			Last:     time.Now().Add(-2 * timeline.MaxClockSkew).UnixMilli(),
		}
		h := s.Forks
		h.Lock()
		h.Unverified[g] = timeline.UnverifiedPiece{Last: last, StartedAt: time.Now().UnixMilli()}
		h.Mu.Unlock()
		c.wait(3 * contents.ShipInterval)
		if forks := c.files("forks/*"); len(forks) > 0 || s.Forks.IsUnverified(g) {
			t.Errorf("the folder has the forks %v, and the piece is unverified: %v", forks, s.Forks.IsUnverified(g))
		}
	})
}

// The objects of a reverted cluster are put into the folder of its first timeline, as version
// 0.3 would have shipped them.
func TestMixedHistoriesAreRefused(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		past := c.threeRuns(catalog.Backup{})
		r := c.reader()
		histories, err := historiesNamed(t.Context(), r, "a")
		check(t, err)
		to := &local.Target{Bucket: r.Stored().Bucket, TimelineID: r.Stored().TimelineID}
		dropInventory(t, to)
		end := histories[0].Chains()[0].End
		for name, x := range map[string]struct {
			from, to flotilla.Index
			revision int64
			after    records.ParentHash
		}{
			"it follows another command":         {end.To, end.To + 1, end.Revision + 1, records.ParentHash{1}},
			"it overlaps, without a parent hash": {end.To - 1, end.To + 1, end.Revision + 1, records.ParentHash{}},
			"it is shorter":                      {end.To - 2, end.To - 1, end.Revision - 1, records.ParentHash{}},
			"it is of a restored keyspace":       {end.To, end.To + 1, time.Now().UnixMicro(), records.ParentHash{}},
		} {
			e := records.Extent{
				Kind:     records.KindChanges,
				Group:    end.Group,
				Name:     "a",
				From:     x.from,
				To:       x.to,
				Revision: x.revision,
			}
			var commands []flotilla.Command
			for index := x.from + 1; index <= x.to; index++ {
				commands = append(commands, flotilla.Command{Index: index, Term: 1, Data: put("k", "other", 0)})
			}

			content := ship.EncodeChanges(&e, commands, nil)
			key := e.Key(to.TimelineID)
			check(t, contents.PutObject(t.Context(), to.Bucket, key, to.Writer(), func(w *records.ObjectWriter) error {
				return w.AddSmall(e, records.Ties{Parent: x.after}, content)
			}))
			_, err := c.restored("a", contents.Moment{})
			if !errors.Is(err, contents.ErrMixed) || !strings.Contains(err.Error(), e.Key(to.TimelineID)) {
				t.Errorf("%s: %v", name, err)
			}

			if _, faults := c.verify(); !errors.Is(faults, contents.ErrMixed) {
				t.Errorf("%s: verify finds %v", name, faults)
			}
			_, err = readCluster(t.Context(), c.reader(), time.Time{})
			if !strings.Contains(fmt.Sprint(err), contents.ErrMixed.Error()) {
				t.Errorf("%s: a restore of the cluster says %v", name, err)
			}
			c.expect("a", contents.Moment{Time: past[2].time}, past[2])
			check(t, to.Bucket.Delete(t.Context(), []string{e.Key(to.TimelineID)}))
		}

		check(t, r.Stored().ReadPieces(
			t.Context(),
			histories[0].OfKind(records.KindChanges)[1:],
			func(e records.Extent, content io.Reader) error {
				if records.ParentHashIn(content) == (records.ParentHash{}) {
					t.Errorf("the node has shipped %+v without a parent hash", e)
				}
				return nil
			},
		))
	})
}

// Version 0.3 hands a section to the decoder as it is.
func TestDecoderSkipsAParentHash(t *testing.T) {
	var stored bytes.Buffer
	w := records.ObjectWriter{Out: &stored}
	check(t, w.AddSmall(sampleExtent, records.Ties{Parent: records.ParentHash{1}}, []byte("content")))
	d, err := zstd.NewReader(&stored, zstd.WithDecoderConcurrency(1))
	check(t, err)
	defer d.Close()
	if got, err := io.ReadAll(d); err != nil || string(got) != "content" {
		t.Errorf("%q, %v", got, err)
	}
}

func TestStatusReportsMixedHistories(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, s := c.createBackedUp("a"), c.nodes[1]
		c.apply(g, put("k", "v", 0))
		c.wait(contents.ShipInterval)
		to, err := s.Open(s.Host.View().Backup())
		check(t, err)
		at, _, _ := s.Positions.Position(g)
		e := records.Extent{
			Kind:     records.KindChanges,
			Group:    g,
			Name:     "a",
			From:     at.Index,
			To:       at.Index + 1,
			Revision: time.Now().UnixMicro(),
		}
		content := ship.EncodeChanges(&e, []flotilla.Command{{Index: e.To, Term: 1, Data: put("k", "other", 0)}}, nil)
		check(t, contents.PutObject(t.Context(), to.Bucket, e.Key(to.TimelineID), to.Writer(), func(w *records.ObjectWriter) error {
			return w.AddSmall(e, records.Ties{}, content)
		}))
		for _, want := range [][]string{{"backup_incomplete"}, nil} {
			check(t, s.Auditor.Audit(t.Context(), to))
			if !slices.Equal(c.findings(), want) {
				t.Errorf("the findings are %v, want %v", c.findings(), want)
			}
			if whole := s.Reporter.KeyspaceStatus(g).Whole; whole.IsZero() != (want != nil) {
				t.Errorf("with the findings %v, the backup was last seen whole at %v", want, whole)
			}
			check(t, to.Bucket.Delete(t.Context(), []string{e.Key(to.TimelineID)}))
		}
	})
}
