package recovery

import (
	"context"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// viewOf returns a catalog with a group for each word, from id 1 on. A word is the group's name, or
// "-" for a tombstone, or "." for an id without a row. A "+" before a name makes it an import.
func viewOf(words string) *catalog.View {
	v := &catalog.View{Groups: []catalog.Group{{}}}
	for i, word := range strings.Fields(words) {
		id := wire.GroupID(i + 1)
		switch name, isImport := strings.CutPrefix(word, "+"); {
		case isImport:
			v.Imports = append(v.Imports, catalog.Import{ID: id, Name: name})
		case word == "-":
			v.Groups = append(v.Groups, catalog.Group{ID: id, Deleted: true})
		case word != ".":
			v.Groups = append(v.Groups, catalog.Group{ID: id, Name: name})
		}
	}
	return v
}

// planMissing returns the state in which the restore of a keyspace that only the backup has is
// planned.
func planMissing(ctx context.Context, at CatalogNode, name string) ops.LostState {
	compare := func(context.Context, []ops.Remains) (c ops.BackupComparison, _ error) {
		c.OnlyInBackup = []ops.GroupRecovery{{Keyspace: name, Backup: ops.BackupCopy{Only: true}}}
		return c, nil
	}
	var reply ops.GroupPlans
	Groups{At: at, CompareBackup: compare}.compareWithBackup(ctx, nil, &reply)
	return reply.OnlyInBackup[0].LostState()
}

func TestWhichDeletionsMakeTheRestoreOfAFreeNameLate(t *testing.T) {
	long := strings.Repeat("x", 45) + "-and-more"
	short := strings.NewReplacer("~", "-restoring-abcdef", "LONG", long[:45])
	for name, c := range map[string]struct {
		keyspace string
		// views are those that the node sees, from the plan to the order.
		views  string
		isLate bool
	}{
		"nothing has changed":                   {"prod", "a - | a -", false},
		"restored and deleted":                  {"prod", "a | a prod | a -", true},
		"that before the node saw the swap":     {"prod", "a | a prod~ | a -", true},
		"that with a long name":                 {long, "a | a LONG~ | a -", true},
		"that before the node saw the group":    {"prod", "a | a -", true},
		"a successor at the plan is deleted":    {"prod", "a prod~ | a prod | a -", true},
		"an import at the plan is deleted":      {"prod", "+prod~ a | prod a | - a", true},
		"an abandoned successor stays":          {"prod", "prod~ - | prod~ -", false},
		"its own successor hides no deletion":   {"prod", "prod~ | - prod~", true},
		"an unrelated keyspace is deleted":      {"prod", "a | a b | - -", false},
		"another's successor is discarded":      {"prod", "a | a pro~ | a -", false},
		"another's import is cancelled":         {"prod", "a | a +b~ | a -", false},
		"another's successor gets its name":     {"prod", "pro~ | pro", false},
		"deleted below a group's chosen id":     {"prod", "a . . b | a prod . b | a - . b", true},
		"a chosen id was deleted before it all": {"prod", "a . . - | a . . -", false},
	} {
		for _, isSwept := range []bool{false, true} {
			views := strings.Split(short.Replace(c.views), "|")
			at := &lastNode{view: viewOf(views[0])}
			planned := planMissing(t.Context(), at, c.keyspace)
			var deleted DeletedNames
			slowWithoutState, err := GuardFreeName(at, c.keyspace, &deleted, ops.LostState{})
			testenv.Must(t, err)

			for _, words := range views[1:] {
				now := viewOf(words)
				for _, g := range now.Groups {
					if g.Deleted {
						deleted.Record(g.ID, at.view)
					}
				}
				at.view = now
			}
			if v := at.view; isSwept {
				v.Spent = v.NextGroupID()
				v.Groups = slices.DeleteFunc(v.Groups, func(g catalog.Group) bool { return g.Deleted && g.ID < v.Spent })
			}

			_, lateErr := GuardFreeName(at, c.keyspace, &deleted, planned)
			slowErr := slowWithoutState.Check(t.Context())
			if (lateErr != nil) != c.isLate || (slowErr != nil) != c.isLate {
				t.Errorf("%s, swept %t: the late order gets %v, and the slow one %v", name, isSwept, lateErr, slowErr)
			}
		}
	}
}

// The node has restarted, and so knows no names of deleted groups.
func TestOwnImportMakesNoOldTombstoneNew(t *testing.T) {
	swept := viewOf("a +prod~")
	swept.Spent = 4
	for _, c := range []struct {
		now    *catalog.View
		isLate bool
	}{
		{viewOf("a +prod~ -"), false},
		{swept, false},
		{viewOf("a +prod~ - -"), true},
	} {
		at := &lastNode{view: viewOf("a . -")}
		guard, err := GuardFreeName(at, "prod", new(DeletedNames), planMissing(t.Context(), at, "prod"))
		testenv.Must(t, err)
		at.view = c.now
		if err := guard.Check(t.Context()); (err != nil) != c.isLate {
			t.Errorf("with %d rows: %v", len(c.now.Groups), err)
		}
	}
}

func TestAForgottenGroupMayHaveHadAnyName(t *testing.T) {
	was := viewOf(strings.Repeat("a ", maxDeletedNames+1))
	var deleted DeletedNames
	for _, g := range was.Groups[1:] {
		deleted.Record(g.ID, was)
	}
	if !deleted.mayHaveHad(1, "prod") || deleted.mayHaveHad(2, "prod") || len(deleted.names) != maxDeletedNames {
		t.Errorf("it has %d names, and should have forgotten just the first", len(deleted.names))
	}
}
