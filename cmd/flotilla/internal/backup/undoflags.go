package backup

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/undo"
	"flotilla/server/backup"
)

// UndoCommand returns "flotilla keyspace undo".
func UndoCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "undo",
		ArgsUsage: "NAME [KEY...]",
		Usage:     "take back one change, or put keys back as they were at a moment; other keys, and all clients, are left alone",
		Flags: sourceFlags("the backup's `LOCATION`, a directory or s3://BUCKET/PREFIX (default: the cluster's)",
			slices.Concat([]cli.Flag{
				cmdline.Text("change", "", "take back what revision `N`, or the revisions N..M, did; without KEY, to all their keys"),
				cmdline.Text("at", "", "go back to this `TIME`, like 2026-03-01T12:00:00Z or '10 minutes ago'"),
				cmdline.Text("to-revision", "", "go back to the state just after revision `N`, whose own changes stay"),
				cmdline.Toggle("prefix", "select every key that begins with a KEY"),
				cmdline.Toggle("all", "select every key, in place of KEY"),
				cmdline.Toggle("missing-only", "only recreate keys that are missing"),
				cmdline.Toggle("delete-newer", "also delete the selected keys that did not exist at that moment"),
				cmdline.Toggle("skip-leased", "succeed although keys with a lease, which are never written, are not put back"),
				cmdline.Toggle("other-encryption-key", "put back values of Kubernetes that are not encrypted like the live ones"),
				cmdline.Toggle("dry-run", "only show the difference"),
				cmdline.Toggle("yes", "do not ask; required without a terminal"),
			}, etcdclient.PortFlags())...),
		Before: refuseBlankKeys,
		Action: sh.Action(keyspaceUndo),
	}
}

// refuseBlankKeys precedes the general check for blank arguments, whose advice to leave them out
// would select all keys of a change.
func refuseBlankKeys(c *cli.Context) error {
	if slices.ContainsFunc(c.Args().Tail(), func(key string) bool { return strings.TrimSpace(key) == "" }) {
		return cmdline.Usagef("give a key or a prefix; --all selects every key")("KEY is blank")
	}
	return nil
}

// undoRequest is the command line of "keyspace undo". It has either a moment or a change.
type undoRequest struct {
	keys   undo.Selection
	moment backup.Moment
	change revisionRange

	missingOnly, deleteNewer       bool
	skipLeased, otherEncryptionKey bool
	dryRun, yes                    bool
}

// revisionRange is the revisions from first to last, both included.
type revisionRange struct{ first, last int64 }

func (r revisionRange) String() string {
	if r.first == r.last {
		return fmt.Sprint("revision ", r.first)
	}
	return fmt.Sprintf("revisions %d..%d", r.first, r.last)
}

func (q undoRequest) isChange() bool { return q.change.first != 0 }

func readUndoRequest(s *cmdline.Settings) undoRequest {
	q := undoRequest{
		keys:               readSelection(s),
		moment:             backup.Moment{Time: readTime(s, "at"), Revision: int64(s.Number("to-revision", 1, math.MaxInt64))},
		change:             readChange(s),
		missingOnly:        s.On("missing-only"),
		deleteNewer:        s.On("delete-newer"),
		skipLeased:         s.On("skip-leased"),
		otherEncryptionKey: s.On("other-encryption-key"),
		dryRun:             s.On("dry-run"),
		yes:                s.On("yes"),
	}
	given := slices.DeleteFunc([]string{"change", "at", "to-revision"}, func(flag string) bool { return !s.Given(flag) })
	switch {
	case len(given) == 0:
		s.Refuse("give --change N to take back a revision, or --at TIME or --to-revision N to go back to a moment; " +
			"'flotilla backup history' shows the time and revision of each change")
	case len(given) > 1:
		s.Refuse("give only one of --%s", strings.Join(given, " and --"))
	case s.IsRepeated("change"):
		s.Refuse("give --change once: a range like 5..9 takes back several revisions")
	case q.deleteNewer && q.missingOnly:
		s.Refuse("give --delete-newer or --missing-only, not both")
	case q.deleteNewer && s.Given("change"):
		s.Refuse("--delete-newer is for a moment: --change deletes the keys that the change created, and no others")
	}
	return q
}

// readSelection returns the keys that the arguments, --prefix and --all select.
func readSelection(s *cmdline.Settings) undo.Selection {
	names, isPrefix, isAll := s.Args[1:], s.On("prefix"), s.On("all")
	switch {
	case isAll && (len(names) > 0 || isPrefix):
		s.Refuse("--all selects every key: give it without KEY and --prefix")
	case len(names) > 0 && isPrefix:
		return undo.Prefixes(names...)
	case len(names) > 0:
		return undo.Keys(names...)
	case isPrefix || (!isAll && !s.Given("change")):
		// --prefix without KEY is what a script's unset variable leaves.
		s.Refuse("KEY is missing: give keys or prefixes, or --all to select every key")
	}
	return undo.All()
}

// readChange returns the value of --change, or zero without one.
func readChange(s *cmdline.Settings) revisionRange {
	if !s.Given("change") {
		return revisionRange{}
	}
	from, to, isRange := strings.Cut(strings.TrimSpace(s.Text("change")), "..")
	if !isRange {
		to = from
	}
	first, firstErr := strconv.ParseInt(from, 10, 64)
	last, lastErr := strconv.ParseInt(to, 10, 64)
	if firstErr != nil || lastErr != nil || first < 1 || last < first {
		s.Invalid(s.Find("change"), "%.60q is neither a revision like 5 nor a rising range like 5..9", s.Text("change"))
	}
	return revisionRange{first, last}
}
