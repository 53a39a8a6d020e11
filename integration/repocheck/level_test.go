package repocheck_test

import (
	"go/ast"
	"go/token"
	"iter"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"flotilla/internal/format/level"
)

// formatOf says which stored format of the table of levels a constant numbers. An empty name stands
// for a constant that numbers none: one of a protocol that both sides negotiate, or of another
// program.
var formatOf = map[string]string{
	"catalog.commandVersion":                            "catalog command",
	"catalog.currentFormat":                             "catalog",
	"catalog.formatUpgraded":                            "catalog",
	"catalog.sharedFormat":                              "catalog",
	"catalog.formatWithKeyspaces":                       "catalog",
	"catalog.formatWithoutImports":                      "catalog",
	"internal/host/starts.format":                       "starts",
	"internal/host/replica/hashcheck.checkLogFormat":    "checks",
	"internal/host/replica/machinestate.restoresFormat": "restores",
	"internal/format/kvwire.Version":                    "kv command",
	"kv.stateVersion":                                   "kv state",
	"kv/ledger.version":                                 "ledger",
	"mvcc/internal/tree.magic":                          "keyspace file",
	"mvcc/internal/tree.magicNewer":                     "keyspace file",
	"internal/format/state.magic":                       "keyspace state",
	"internal/format/state.magicAuth":                   "keyspace state",
	"raft/logstore.formatVersion":                       "log",
	"raft/logstore.formatWithoutJournal":                "log",
	"raft/logstore.blobVersion":                         "log blob",
	"raft/logstore.stateVersion":                        "log state",
	"raft/multiraft.packVersion":                        "packed commands",
	"server/backup/internal/records.magic":              "backup object",
	"snapshotstream.formatVersion":                      "snapshot",
	"snapshotstream/archive.formatVersion":              "archive",

	// A leader writes this version only for tagged requests, which a node sends from level 6 on.
	"raft/multiraft.taggedPackVersion": "",

	// Older releases ignore this mark, so it is written at every level.
	"mvcc/etcdfile.markMagic": "",

	"internal/host/steward.joinVersion":         "",
	"snapshotstream/courier.version":            "",
	"snapshotstream/courier.sessionVersion":     "",
	"raft/logstore/boltfile.version":            "",
	"internal/format/etcdfield.KeyValueVersion": "",
	"internal/format/etcdfield.CompareVersion":  "",
}

// constants yields the constants that f declares at its top level, each with the position that iota
// has for it.
func constants(f sourceFile) iter.Seq2[int, *ast.ValueSpec] {
	return func(yield func(int, *ast.ValueSpec) bool) {
		for _, decl := range f.ast.Decls {
			if block, ok := decl.(*ast.GenDecl); ok && block.Tok == token.CONST && !f.isTest() {
				for i, spec := range block.Specs {
					if !yield(i, spec.(*ast.ValueSpec)) {
						return
					}
				}
			}
		}
	}
}

var formatConstant = regexp.MustCompile(`(?i)format|version$|magic`)

// formatNumber returns the number that c gives a format: a small one by itself, or the last byte of
// a text like "FLKS\x02".
func formatNumber(c *ast.ValueSpec) (_ uint64, found bool) {
	if c.Type != nil || len(c.Values) == 0 || !formatConstant.MatchString(c.Names[0].Name) {
		return 0, false
	}
	literal, ok := c.Values[0].(*ast.BasicLit)
	if !ok {
		return 0, false
	}
	if text, _ := strconv.Unquote(literal.Value); text != "" {
		return uint64(text[len(text)-1]), text[len(text)-1] < ' '
	}
	number, err := strconv.ParseUint(literal.Value, 0, 5)
	return number, err == nil
}

// A format that a constant numbers is written whatever the operator has finalized, so version 0.10
// must know it. A writer gets any newer number from Level.Format, with the level of its cluster.
func TestEveryStoredFormatNamesItsLevel(t *testing.T) {
	seen := map[string]bool{}
	for _, f := range sources(t) {
		for _, c := range constants(f) {
			number, found := formatNumber(c)
			if !found || strings.HasPrefix(f.path, "integration/") {
				continue
			}
			name := f.pkg() + "." + c.Names[0].Name
			seen[name] = true
			format, known := formatOf[name]
			needed, _ := level.OfFormat(format, number)
			if !known || format != "" && needed > level.MinServing {
				t.Errorf("%s = %d is no released format: give it a level in internal/format/level/table.go, and take the number from Level.Format",
					name, number)
			}
		}
	}

	for name := range formatOf {
		if !seen[name] {
			t.Errorf("there is no constant %s", name)
		}
	}
}

func TestEveryKeyspaceOperationNamesItsLevel(t *testing.T) {
	isOp, ops := regexp.MustCompile(`^Op[A-Z]`), 0
	for _, f := range sources(t) {
		for i, c := range constants(f) {
			if f.pkg() != "internal/format/mvccwire" || !isOp.MatchString(c.Names[0].Name) {
				continue
			}
			ops++
			if _, listed := level.OfKeyspaceOp(byte(ops)); !listed || i+1 != ops {
				t.Errorf("%s has no level in internal/format/level/table.go, or stands outside the list of ops",
					c.Names[0])
			}
		}
	}
	if _, listed := level.OfKeyspaceOp(byte(ops + 1)); listed {
		t.Errorf("the table has more than the %d ops that were found", ops)
	}
}

// A level goes by a command's operation alone. An older replica would skip a new field of a known
// operation, and so diverge. Two fields are exceptions (server/keyspaces/DESIGN.md#seal-then-swap):
// the leader checks the level of a seal by its field, and the mark of mvccwire.OfPresent is only on
// queries.
func TestReleasedKeyspaceOperationsDoNotGrow(t *testing.T) {
	const known = 33
	found := 0
	for _, f := range sources(t) {
		for _, c := range constants(f) {
			kind, _ := c.Type.(*ast.Ident)
			if f.pkg() == "internal/format/ownfield" ||
				f.pkg() == "internal/format/mvccwire" &&
					(kind.String() == "AuthCall" || strings.HasSuffix(c.Names[0].Name, "Field")) {
				found++
			}
		}
	}
	if found != known {
		t.Errorf("operations have %d fields and Auth calls of flotilla's own, not %d: raise the number only for those of a new operation",
			found, known)
	}
}
