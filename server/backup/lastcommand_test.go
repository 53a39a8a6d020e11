//go:build integration

package backup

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
	"flotilla/server/backup/internal/records"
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
			p := piece{Extent: sampleExtent, object: bucket.Object{Key: "object", Size: int64(stored.Len())}}
			check(t, b.Put(t.Context(), p.object.Key, bytes.NewReader(stored.Bytes())))

			if got, _, err := NewReader(b, wire.ClusterID{}).readStanza(t.Context(), p); got != want || err != nil {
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
		index, revision := s.keyspaces.Store().Lookup(g).Latest()
		ours := idOf(s.commandAt(g, index))
		to, err := s.open(s.host.View().Backup())
		check(t, err)
		defer to.close()
		c.wait(2 * shipInterval)

		for want, theirs := range map[pieceVerdict]int64{pieceAccepted: ours.Time, pieceDiffersFromLog: ours.Time - 900} {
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
			check(t, to.putPiece(t.Context(), end, func(w *records.ObjectWriter) error {
				last := records.CommandID{Index: index, Term: ours.Term, Time: theirs}
				return w.AddSmall(end, records.Ties{Last: last}, []byte("unread"))
			}))
			stored := &storedEnds{node: s.Node, target: to, ctx: t.Context()}
			if got := s.forkCheck.verifier.judgeLastEntry(unverifiedPiece{end, time.Now().UnixMilli()}, stored); got != want {
				t.Errorf("the verdict is %d, want %d", got, want)
			}
		}
	})
}
