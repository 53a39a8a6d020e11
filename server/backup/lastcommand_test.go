//go:build integration

package backup_test

import (
	"bytes"
	"io"
	"math"
	"testing"
	"time"

	"filippo.io/age"

	"flotilla/catalog"
	"flotilla/internal/testutil/agetest"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/timeline"
)

func TestAnEncryptedSectionNamesItsLastCommand(t *testing.T) {
	classic, err := agetest.NewIdentity()
	check(t, err)
	hybrid, err := age.GenerateHybridIdentity()
	check(t, err)
	b, err := bucket.Open(bucket.Location{URL: t.TempDir()}, nil)
	check(t, err)
	defer b.Close()
	check(t, bucket.Prepare(b))

	largest := records.CommandID{Index: wire.MaxNumber, Term: wire.MaxNumber, Time: math.MinInt64}
	keys := map[age.Identity]age.Recipient{classic: classic.Recipient(), hybrid: hybrid.Recipient()}
	for identity, recipient := range keys {
		for _, want := range []records.CommandID{{}, {Index: 7, Term: 2, Time: 1_800_000_000_000}, largest} {
			var stored bytes.Buffer
			w := records.ObjectWriter{Out: &stored, Recipients: []age.Recipient{recipient, recipient}}
			check(t, w.AddSmall(sampleExtent, records.Ties{Last: want}, []byte("content")))
			check(t, w.Close())
			p := contents.Piece{Extent: sampleExtent, Object: bucket.Object{Key: "object", Size: int64(stored.Len())}}
			check(t, b.Put(t.Context(), p.Object.Key, bytes.NewReader(stored.Bytes())))

			if got, _, err := contents.NewReader(b, wire.ClusterID{}).ReadStanza(t.Context(), p); got != want || err != nil {
				t.Errorf("the stanza has %+v, want %+v: %v", got, want, err)
			}
			section := w.Index.Sections[0]
			check(t, records.DecodeSection(section, &stored, []age.Identity{identity}, func(r io.Reader) error {
				content, err := io.ReadAll(r)
				if string(content) != "content" {
					t.Errorf("the section has %q", content)
				}
				return err
			}))
		}
	}
}

// The times cannot tell such a command from one whose proposer's clock was a little ahead.
func TestAnotherCommandOfAlmostTheSameTimeIsAFork(t *testing.T) {
	key, err := agetest.NewIdentity()
	check(t, err)
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		c.configure(catalog.Backup{Recipients: []string{key.Recipient().String()}})
		c.apply(g, put("k", "v", 0))
		s := c.nodes[1]
		index, revision := s.Keyspaces.Store().Lookup(g).Latest()
		ours := local.IDOf(s.CommandAt(g, index))
		to, err := s.Open(s.Host.View().Backup())
		check(t, err)
		defer to.Close()
		c.wait(2 * contents.ShipInterval)

		for want, theirs := range map[timeline.PieceVerdict]int64{timeline.PieceAccepted: ours.Time, timeline.PieceDiffersFromLog: ours.Time - 900} {
			end := records.Extent{
				Kind:     records.KindChanges,
				Group:    g,
				Name:     "a",
				From:     index - 1,
				To:       index,
				Revision: revision,
				First:    theirs - 100,
				Last:     theirs - 100,
			}
			check(t, to.PutPiece(t.Context(), end, func(w *records.ObjectWriter) error {
				last := records.CommandID{Index: index, Term: ours.Term, Time: theirs}
				return w.AddSmall(end, records.Ties{Last: last}, []byte("unread"))
			}))
			stored := &timeline.StoredEnds{Node: s.Node, Target: to, Ctx: t.Context()}
			if got := s.ForkCheck.Verifier.JudgeLastEntry(timeline.UnverifiedPiece{Last: end, StartedAt: time.Now().UnixMilli()}, stored); got != want {
				t.Errorf("the verdict is %d, want %d", got, want)
			}
		}
	})
}
