package timeline

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/google/go-cmp/cmp"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/agetest"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/snapshotstream"
)

var rewrite = flag.Bool("rewrite", false, "rewrite testdata/lastcommand.txt")

// Every piece of these tests ends at this index, revision and time.
const (
	endIndex    = 9
	endRevision = 5
	endTime     = 1_800_000_000_000
)

// storage is the form in which a piece is stored.
type storage string

const (
	plain        storage = "plain"
	withoutHash  storage = "plain, no hash"
	encrypted    storage = "encrypted"
	encryptedOld storage = "encrypted, no id"
)

const answersLegend = `Each row is a piece of the backup, and the entry at the piece's last index in a Raft log.
Each judge answers six times, for these times of the log's command:

    absent; a minute before the piece's end; 10 ms before; equal; 10 ms after; a minute after

held    does a survivor's log contain the piece?    y yes, n no
fork    does the local log show a fork?             . no, F yes
aside   the same, for a keyspace that is set aside
loss    did the cluster lose the piece's writes?    . disproved, u unlikely, L confirmed
heir    the same, if the cluster descends from the piece's timeline

`

// The three judges of a piece's last command have different shortcuts, and different answers where
// the evidence is unclear. A change of any answer may lose writes or raise a false alarm, so this
// test records them all.
func TestAnswersAboutTheLastCommand(t *testing.T) {
	var table strings.Builder
	table.WriteString(answersLegend)
	const row = "%-9s %-17s %-34s %-7s %-7s %-7s %-7s %s\n"
	fmt.Fprintf(&table, row, "piece", "stored", "the log's entry", "held", "fork", "aside", "loss", "heir")

	shelf := newPieceShelf(t)
	times := []int64{0, endTime - 60_000, endTime - 10, endTime, endTime + 10, endTime + 60_000}
	for _, kind := range []struct {
		name string
		records.Kind
	}{{"changes", records.KindChanges}, {"base", records.KindBase}, {"snapshot", records.KindSnapshot}} {
		for _, form := range []storage{plain, withoutHash, encrypted, encryptedOld} {
			table.WriteString("\n")
			for _, log := range logCases {
				var held, fork, aside, loss, heir string
				for _, at := range times {
					logged := commandAt(2, at, "ours")
					piece := shelf.store(kind.Kind, form, log.stored(logged))
					held += log.held(shelf, piece, logged)
					if kind.Kind == records.KindSnapshot {
						continue // The other judges handle only keyspaces.
					}
					stored := shelf.reader.CommandAtEnd(t.Context(), piece)
					fork += log.fork(piece, stored, logged, false)
					aside += log.fork(piece, stored, logged, true)
					loss += log.loss(piece, stored, logged, false)
					heir += log.loss(piece, stored, logged, true)
				}
				line := fmt.Sprintf(row, kind.name, form, log.name, held, fork, aside, loss, heir)
				table.WriteString(strings.TrimSpace(line) + "\n")
			}
		}
	}

	const file = "testdata/lastcommand.txt"
	if *rewrite {
		check(t, os.WriteFile(file, []byte(table.String()), 0o666))
	}
	want, err := os.ReadFile(file)
	check(t, err)
	if diff := cmp.Diff(string(want), table.String()); diff != "" {
		t.Errorf("the answers changed (-recorded +now):\n%s", diff)
	}
}

// The time of a piece is not always the time of its last command: it may be smoothed, or be the
// time at which a base was taken. So for an encrypted piece, only the command's id is proof.
func TestASurvivorIsComparedByTheIDOfAnEncryptedPiece(t *testing.T) {
	shelf := newPieceShelf(t)
	follower := logCase{stored: sameCommand, commit: 5, last: 12, lastTerm: 2}
	deposed := logCase{stored: otherCommand(3), commit: 5, last: 12, lastTerm: 2}
	sameInstant := deposed
	sameInstant.stored = func(flotilla.Command) flotilla.Command { return commandAt(3, endTime, "theirs") }
	for _, c := range []struct {
		name     string
		kind     records.Kind
		log      logCase
		loggedAt int64
		want     string
	}{
		// A wrong "y" makes a recovery give up the backup's acknowledged writes.
		{"a deposed leader's command with the piece's time", records.KindChanges, deposed, endTime, "n"},
		{"a deposed leader's command with the stored one's time", records.KindChanges, sameInstant, endTime, "n"},
		// A wrong "n" makes it give up the survivor's entries after the piece.
		{"the same command with a smoothed time", records.KindChanges, follower, endTime - 10, "y"},
		{"the same command at the end of a base", records.KindBase, follower, endTime - 10, "y"},
	} {
		logged := commandAt(2, c.loggedAt, "ours")
		piece := shelf.store(c.kind, encrypted, c.log.stored(logged))
		if got := c.log.held(shelf, piece, logged); got != c.want {
			t.Errorf("%s: held is %s, want %s", c.name, got, c.want)
		}
	}
}

// logCase is the state of a log at endIndex. Unless it says otherwise, the log's entry there holds
// a command of term 2, which a survivor does not know to be committed.
type logCase struct {
	name string
	// stored returns the piece's last command, given the log's.
	stored func(logged flotilla.Command) flotilla.Command
	// commit, last and lastTerm describe a survivor's log.
	commit, last flotilla.Index
	lastTerm     flotilla.Term

	isEmpty, isCompacted bool
}

var logCases = []logCase{
	{name: "the same", stored: sameCommand, commit: 5, last: 9, lastTerm: 2},
	{name: "the same, then a later term", stored: sameCommand, commit: 5, last: 12, lastTerm: 4},
	{name: "the same, committed", stored: sameCommand, commit: 9, last: 9, lastTerm: 2},
	{name: "the same, next to commit", stored: sameCommand, commit: 8, last: 9, lastTerm: 2},
	{name: "another, of the same term", stored: otherCommand(2), commit: 5, last: 9, lastTerm: 2},
	{name: "another, of an earlier term", stored: otherCommand(3), commit: 5, last: 12, lastTerm: 2},
	{name: "another, of a later term", stored: otherCommand(1), commit: 5, last: 9, lastTerm: 2},
	{name: "another, of a later term, and more", stored: otherCommand(1), commit: 5, last: 12, lastTerm: 2},
	{name: "empty", stored: otherCommand(3), commit: 8, last: 9, lastTerm: 2, isEmpty: true},
	{name: "compacted", stored: sameCommand, commit: 12, last: 12, lastTerm: 2, isCompacted: true},
	{name: "beyond the log", stored: sameCommand, commit: 5, last: 8, lastTerm: 2},
}

func sameCommand(logged flotilla.Command) flotilla.Command { return logged }

// otherCommand makes the piece end with a command of that term. Its time is a little before the
// piece's, as after smoothing.
func otherCommand(term flotilla.Term) func(flotilla.Command) flotilla.Command {
	return func(flotilla.Command) flotilla.Command { return commandAt(term, endTime-10, "theirs") }
}

// commandAt returns a command at endIndex. It carries no time if at is 0.
func commandAt(term flotilla.Term, at int64, key string) flotilla.Command {
	data := mvccwire.AppendBytes([]byte{byte(mvccwire.OpPut)}, 1, []byte(key))
	if at != 0 {
		data = mvccwire.AppendTime(data, at)
	}
	return flotilla.Command{Index: endIndex, Term: term, Data: data}
}

func (c logCase) isBeyond() bool { return c.last < endIndex }

// read returns what a node reads from the log at endIndex.
func (c logCase) read(logged flotilla.Command) flotilla.Command {
	if c.isEmpty || c.isCompacted || c.isBeyond() {
		return flotilla.Command{}
	}
	return logged
}

func (c logCase) held(shelf *pieceShelf, piece contents.Piece, logged flotilla.Command) string {
	log := logEntry{Index: endIndex, Commit: c.commit, Last: c.last, LastTerm: c.lastTerm}
	if command := c.read(logged); c.commit < endIndex {
		log.Hash, log.Time = records.ParentHashOf(command), local.TimeIn(command.Data)
	}
	end := backupEnd{reader: shelf.reader, last: piece, shippedUpTo: endIndex}
	if end.isHeldBy(shelf.t.Context(), log) {
		return "y"
	}
	return "n"
}

func (c logCase) fork(
	piece contents.Piece,
	stored contents.StoredCommand,
	logged flotilla.Command,
	isSetAside bool,
) string {
	entry := localEntry{isInLog: !c.isCompacted && !c.isBeyond(), command: c.read(logged), isSetAside: isSetAside}
	pending := UnverifiedPiece{Last: piece.Extent, StartedAt: endTime + 600_000}
	verdict := entry.judge(pending, func() (contents.StoredCommand, error) { return stored, nil })
	return map[PieceVerdict]string{PieceAccepted: ".", PieceDiffersFromLog: "F"}[verdict]
}

func (c logCase) loss(
	piece contents.Piece,
	stored contents.StoredCommand,
	logged flotilla.Command,
	isAncestor bool,
) string {
	log := leaderEntry{Index: endIndex, Revision: endRevision, Beyond: c.isBeyond(), Compacted: c.isCompacted}
	log.Hash, log.Command = records.ParentHashOf(c.read(logged)), local.IDOf(c.read(logged))
	verdict := judgeEntry(piece.Extent, log, isAncestor, func() contents.StoredCommand { return stored })
	return map[lossVerdict]string{lossDisproved: ".", lossUnlikely: "u", lossConfirmed: "L"}[verdict]
}

// pieceShelf stores pieces in a directory, and reads them as a node does: without a private key.
type pieceShelf struct {
	t         *testing.T
	bucket    bucket.Bucket
	reader    *contents.Reader
	recipient age.Recipient
	stored    map[string]contents.Piece
}

func newPieceShelf(t *testing.T) *pieceShelf {
	key, err := agetest.NewIdentity()
	check(t, err)
	b, err := bucket.Open(bucket.Location{URL: t.TempDir()}, nil)
	check(t, err)
	t.Cleanup(b.Close)
	check(t, bucket.Prepare(b))
	return &pieceShelf{t, b, contents.NewReader(b, wire.ClusterID{}), key.Recipient(), map[string]contents.Piece{}}
}

// store returns a piece that ends with the command last.
func (s *pieceShelf) store(kind records.Kind, form storage, last flotilla.Command) contents.Piece {
	key := fmt.Sprintf("%d-%x-%x", kind, form, records.ParentHashOf(last))
	if piece, exists := s.stored[key]; exists {
		return piece
	}

	var ties records.Ties
	var content []byte
	end := records.Extent{Kind: kind, Group: 5, Name: "a", To: endIndex, Revision: endRevision}
	end.First, end.Last = endTime, endTime
	switch {
	case kind == records.KindSnapshot:
		end.Name, end.Revision = "", 0
		ties.Last = records.CommandID{Index: last.Index, Term: last.Term}
		if form != withoutHash {
			content = snapshotHeader(last)
		}
	case form == withoutHash:
		// A base has no parent hash, and changes end with an empty entry.
	case kind == records.KindBase:
		ties = records.Ties{Parent: records.ParentHashOf(last), Last: local.IDOf(last)}
	default:
		ties.Last = local.IDOf(last)
		content = records.AppendChange(nil, records.Change{Command: last, Time: endTime}, records.Change{})
	}

	var object bytes.Buffer
	w := records.ObjectWriter{Out: &object}
	if form == encrypted || form == encryptedOld {
		w.Recipients = []age.Recipient{s.recipient}
	}
	if form == encryptedOld {
		ties.Last = records.CommandID{} // Releases before 0.8 stored no id.
	}
	check(s.t, w.AddSmall(end, ties, content))
	check(s.t, w.Close())
	s.stored[key] = contents.Piece{Extent: end, Object: bucket.Object{Key: key, Size: int64(object.Len())}}
	check(s.t, s.bucket.Put(s.t.Context(), key, &object))
	return s.stored[key]
}

func snapshotHeader(last flotilla.Command) []byte {
	state := snapshotstream.State{Group: 5, Index: last.Index, Term: last.Term}
	state.Membership.Voters = []wire.NodeID{1}
	return snapshotstream.AppendHeader(nil, &snapshotstream.Header{State: state, ChunkSize: 1 << 16})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
