package timeline

import (
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

func TestTheLogShowsWhetherItHasTheLastPiece(t *testing.T) {
	const at = 1_800_000_000_000
	changes := records.Extent{Kind: records.KindChanges, To: 9, Revision: 5, Last: at}
	base := records.Extent{Kind: records.KindBase, To: 9, Revision: 5, Last: at}
	command := func(time int64) leaderEntry {
		command := records.CommandID{Index: 9, Term: 2, Time: time}
		return leaderEntry{Revision: 7, Hash: records.ParentHash{1}, Command: command}
	}
	encrypted := contents.StoredCommand{}
	same := contents.StoredCommand{Hash: records.ParentHash{1}}
	other := contents.StoredCommand{Hash: records.ParentHash{2}}
	stanza := func(time int64) contents.StoredCommand {
		return contents.StoredCommand{ID: records.CommandID{Index: 9, Term: 2, Time: time}}
	}
	for name, c := range map[string]struct {
		end    records.Extent
		log    leaderEntry
		stored contents.StoredCommand
		want   lossVerdict
	}{
		"the same command":                     {changes, command(at), encrypted, lossDisproved},
		"a leader whose clock was ahead":       {changes, command(at + 9000), same, lossDisproved},
		"the same, by its stanza":              {changes, command(at + 9000), stanza(at + 9000), lossDisproved},
		"another command, by its stanza":       {changes, command(at - 10), stanza(at), lossConfirmed},
		"the same for a base":                  {base, command(at - 10), stanza(at - 20), lossConfirmed},
		"a later command":                      {changes, command(at + 1), encrypted, lossConfirmed},
		"a clock that was reverted too":        {changes, command(at - 1), other, lossConfirmed},
		"a much earlier command":               {changes, command(at - 60_000), encrypted, lossConfirmed},
		"a smoothed time":                      {changes, command(at - 10), encrypted, lossUnlikely},
		"an election in its place":             {changes, leaderEntry{Revision: 7}, encrypted, lossConfirmed},
		"restored from an older state":         {changes, leaderEntry{Revision: 1e12, Beyond: true}, same, lossConfirmed},
		"restored from this state":             {changes, leaderEntry{Revision: 1e12, Compacted: true}, same, lossUnlikely},
		"a lower revision":                     {changes, leaderEntry{Revision: 4, Compacted: true}, same, lossConfirmed},
		"a command before the base":            {base, command(at - 60_000), encrypted, lossUnlikely},
		"an older command of another timeline": {base, command(at - 60_000), other, lossConfirmed},
		"a command after the base":             {base, command(at + 1), encrypted, lossConfirmed},
		"a command from before the backup":     {base, command(0), same, lossDisproved},
		"an election in the base's place":      {base, leaderEntry{Revision: 7}, other, lossConfirmed},
	} {
		if got := judgeEntry(c.end, c.log, false, func() contents.StoredCommand { return c.stored }); got != c.want {
			t.Errorf("%s: the verdict is %d, want %d", name, got, c.want)
		}
	}
}

// In an encrypted backup, only its time tells the first command of a recovery from the lost write
// whose index it has taken.
func TestARecoveryInThePlaceOfTheLastWriteIsALoss(t *testing.T) {
	const at = 1_800_000_000_000
	encrypted := func() contents.StoredCommand { return contents.StoredCommand{} }
	for _, kind := range []records.Kind{records.KindChanges, records.KindBase} {
		end := records.Extent{Kind: kind, To: 9, Revision: 5, Last: at}
		log := leaderEntry{Revision: 1e12, Hash: records.ParentHash{1}}
		log.Command.Time = local.TimeIn(mvccwire.Recover(1e12, at+1))
		if got := judgeEntry(end, log, true, encrypted); got != lossConfirmed {
			t.Errorf("after a piece of kind %d, the verdict is %d", kind, got)
		}
	}
}

func TestOnlyADescendantsTombstoneExcusesAKeyspace(t *testing.T) {
	view := &catalog.View{}
	view.Groups = []catalog.Group{{Access: catalog.Access{Former: []string{"a"}}}, {ID: 5, Deleted: true}}
	e := records.MissingWritesEntry{End: records.Extent{Name: "a", Group: 5}, SameCluster: true}
	for descends, want := range map[bool]lossVerdict{true: lossUnlikely, false: lossConfirmed} {
		if got := (lossJudge{view: view}).judge(e, &earlierTimeline{isRecoveredFrom: descends}); got != want {
			t.Errorf("descends: %t: the verdict is %d, want %d", descends, got, want)
		}
	}
}

func TestOnlyTheStateOfAnEntrySettlesIt(t *testing.T) {
	end := records.Extent{Name: "a", Group: 5, Revision: 7, Last: 900}
	here := records.MissingWritesEntry{End: end}
	former := records.MissingWritesEntry{End: end, Location: "/former", Own: true}
	returnedTo := records.MissingWritesEntry{End: end, Location: "/present", Own: true}
	for name, c := range map[string]struct {
		entry          records.MissingWritesEntry
		location       string
		revision, time int64
		want           bool
	}{
		"its location":                    {here, "", 7, 950, true},
		"an older state":                  {here, "", 6, 800, false},
		"another name of its location":    {here, "/mounted", 7, 900, true},
		"its former location":             {former, "/former", 7, 950, true},
		"the same id at another location": {former, "", 8, 2000, false},
		"a timeline that continued":       {returnedTo, "", 8, 2000, false},
	} {
		q := ops.MissingWritesRequest{Group: 5, Location: c.location, Revision: c.revision, Time: c.time}
		if got := isRestoredBy(c.entry, q, "/present"); got != c.want {
			t.Errorf("%s settles it: %t", name, got)
		}
	}
}

func TestAnotherGroupIsClearedOnlyByItsOwnHistory(t *testing.T) {
	e, same := records.MissingWritesEntry{Term: 2}, leaderEntry{Command: records.CommandID{Term: 2}}
	leaped := leaderEntry{Index: 100, Compacted: true}
	for name, c := range map[string]struct {
		log        leaderEntry
		isAncestor bool
		want       lossVerdict
	}{
		"its own log":               {same, true, lossUnlikely},
		"a recovery in its place":   {leaderEntry{Command: records.CommandID{Term: 9}}, true, lossConfirmed},
		"a new bootstrap":           {same, false, lossPossible},
		"restored from that state":  {leaderEntry{Compacted: true, Precedes: true}, false, lossDisproved},
		"restored, and compacted":   {leaderEntry{Compacted: true}, false, lossPossible},
		"restored from an old copy": {leaderEntry{Beyond: true}, false, lossConfirmed},

		"leaped from that state":      {leaped.beforeLeap(101), false, lossDisproved},
		"leaped from an old copy":     {leaped.beforeLeap(99), false, lossConfirmed},
		"leaped from a far later one": {leaped.beforeLeap(500), false, lossPossible},
		"leaped without a record":     {leaped.beforeLeap(0), false, lossPossible},
	} {
		if got := judgeOtherGroup(e, c.log, c.isAncestor); got != c.want {
			t.Errorf("%s: the verdict is %d, want %d", name, got, c.want)
		}
	}
}
