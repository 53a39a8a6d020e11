package backup

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/textutil"
	"flotilla/salvage"

	"github.com/urfave/cli/v2"
)

func offlineSaveCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "save", ArgsUsage: "FILE",
		Usage: "save the contents of data directories to a FILE, and report what may be missing; after a disaster, use 'cluster restore', which reads them directly",
		Flags: []cli.Flag{
			cmdline.Text("data", "", "data directories of stopped nodes, `DIR[,DIR]`; give all that are left"),
			cmdline.Toggle("accept-loss", "save even if acknowledged writes may be missing"),
			cmdline.Toggle("accept-empty", "leave out keyspaces that have no usable replica, and save such groups of kv as empty ones"),
			cmdline.Toggle("committed-only",
				"leave out entries not known to be committed; the last acknowledged writes are usually among them"),
			cmdline.Toggle("force", "overwrite FILE if it exists"), shell.OutputFlag(),
		},
		Action: sh.Action(offlineSave),
	}
}

// offlineSave runs "flotilla offline save", which builds an archive from the data directories of
// stopped nodes. If writes may be missing, it prints the report and saves nothing, unless a flag
// accepts the loss.
//
// salvage.Save does the work. For each group it takes a snapshot, or the keyspace's own file (found
// by Config.Kept), and applies the log to it. Its report gives each group a verdict on whether the
// result is complete. A voter of the group is "absent" if none of the directories has an intact log
// of that voter. Such a voter may have had entries that the archive lacks.
func offlineSave(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	mode := shell.ReadOutput(s, sh)
	// The logs are replayed into temporary state machines, whose files lie beside the archive.
	machines := &clusterrestore.Machines{Parent: filepath.Dir(s.Args[0])}
	defer machines.Discard()
	cfg := salvage.Config{
		Dirs:           s.Paths("data"),
		Archive:        s.Args[0],
		Replace:        s.On("force"),
		NewMachine:     machines.Next,
		MachineVersion: clusterrestore.AnyMachineVersion,
		Kept:           clusterrestore.KeyspaceFiles,
		AcceptLoss:     s.On("accept-loss"),
		AcceptEmpty:    s.On("accept-empty"),
		CommittedOnly:  s.On("committed-only"),
		Version:        sh.Version.Version,
		FreeSpace:      fileutil.FreeSpace,
	}
	if len(cfg.Dirs) == 0 || slices.Contains(cfg.Dirs, "") {
		s.Invalid(s.Find("data"), "name the directories that are left: DIR[,DIR]")
	}

	if err := s.Err(); err != nil {
		return err
	}
	for _, dir := range cfg.Dirs {
		if err := checkDataDir(dir); err != nil && !clusterrestore.IsDataDir(dir) {
			return err
		}
	}

	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	p := sh.Progress()
	cfg.Progress = func(g salvage.Group) {
		p.Step(fmt.Sprintf("group %s: saved at index %d", shell.GroupLabel(g.ID, g.Keyspace), g.Index))
	}
	report, err := salvage.Save(ctx, cfg)
	p.End()
	switch flags := overrideFlags(err); {
	case flags != "":
		// Save has refused because of a loss that flags could accept. Print the report, which shows
		// the loss. Ignore an error in printing, so that the refusal is what the command returns.
		_ = printSalvage(sh, mode, cfg.Archive, &report)
		return exit.Named(
			exit.Refused,
			"possible_loss",
			fmt.Errorf("nothing was saved: %w", err),
			overrideHint(&report)+flags,
		)
	case err != nil && ctx.Err() != nil:
		return exit.New(exit.Interrupted, fmt.Errorf("interrupted: %w", err), "nothing was saved")
	case err != nil:
		return classifySalvageError(err)
	}

	return sh.Done(cfg.Archive+" is saved", func() error {
		warnDashFile(sh, cfg.Archive)
		return printSalvage(sh, mode, cfg.Archive, &report)
	})
}

// overrideHint returns the advice for a save that was refused because of a loss. It ends in "repeat
// with", and the caller appends the flags from overrideFlags.
//
// It advises adding directories only if some absent voter is not in r.Nodes, the nodes whose
// directories were read. A voter is also absent if its directory was read but its log is damaged,
// and then adding directories does not help.
func overrideHint(r *salvage.Report) string {
	if r.Unreadable {
		return "a file is unreadable, perhaps only temporarily: check its disk, and save again with the directories of all voters; " +
			"only if that does not help, repeat with"
	}
	unread := func(voter flotilla.NodeID) bool { return !slices.Contains(r.Nodes, voter) }
	for _, g := range r.Groups {
		if g.Verdict != salvage.Complete && slices.ContainsFunc(g.Absent, unread) {
			return "add the directories of absent voters to --data; if they are gone for good, repeat with"
		}
	}
	return "the directories of all voters were read; to save what they still hold, repeat with"
}

// overrideFlags returns the flags that would let the command go on despite err. Each flag has a
// leading space.
func overrideFlags(err error) (flags string) {
	if errors.Is(err, salvage.ErrLoss) {
		flags += " --accept-loss"
	}
	if errors.Is(err, salvage.ErrEmpty) {
		flags += " --accept-empty"
	}
	return flags
}

// classifySalvageError adds an exit code and a hint to an error of salvage.Save.
func classifySalvageError(err error) error {
	switch {
	case errors.Is(err, salvage.ErrMismatch):
		// Two of the directories do not belong together. The error names them.
		return exit.Named(exit.Refused, "mismatch", err, "leave one of the two out of --data")
	case errors.Is(err, clusterrestore.ErrKind):
		// A group has a state machine that only the user's own program contains.
		return exit.New(exit.Usage, err, "call salvage.Save from the program that has it")
	case fileutil.IsDiskFull(err):
		const hint = "free disk space, or put FILE on another disk: it needs space for the archive, and about twice the largest group beside it"
		return exit.Named(exit.Unhealthy, "no_space", fmt.Errorf("nothing was saved: %w", err), hint)
	case errors.Is(err, syscall.EIO):
		return exit.Named(
			exit.Unavailable,
			"file",
			fmt.Errorf("nothing was saved: %w", err),
			"an I/O error may be temporary: check that disk, and save again",
		)
	case exit.HasCause[*flotilla.ConfigError](err):
		return exit.New(exit.Usage, err, "see: flotilla offline save --help")
	case exit.HasCause[*catalog.CorruptionError](err):
		return exit.New(exit.Corrupt, err, "that directory has no keyspace that can be read without its catalog: leave it out of --data")
	case exit.Classify(exit.ClassifyFileError(err)).Code == exit.Internal:
		// The error is of no known kind. It may come from a state machine that this program does
		// not have.
		return exit.New(exit.Internal, err, "if a program with its own state machine wrote the directories, call salvage.Save from that program")
	}
	return exit.ClassifyFileError(err)
}

// printSalvage prints the report r about the archive at path, as a table or as JSON. r.Bytes is 0
// if nothing was saved.
func printSalvage(sh *shell.Shell, mode, path string, r *salvage.Report) error {
	saved, checksum := r.Bytes > 0, ""
	if saved {
		checksum = hex.EncodeToString(r.Sum[:])
	}

	// Columns appends the column "keyspace" only if named is set, that is, if some group is a
	// keyspace.
	named := slices.ContainsFunc(r.Groups, func(g salvage.Group) bool { return g.Keyspace != "" })
	t := shell.NewTable(shell.Columns(named, []string{
		"group", "verdict", "index", "committed", "voters", "absent", "from", "written",
		"lacks",
	}, "keyspace")...)
	t.MinorIfBlank("absent").Minor("committed", "index", "voters", "written", "from")
	for _, g := range r.Groups {
		written := "-"
		if !g.Written.IsZero() {
			written = g.Written.Format(time.RFC3339)
		}
		t.Row(shell.Columns[any](
			named,
			[]any{
				g.ID, g.Verdict, g.Index, g.Committed, shell.FormatList(g.Voters),
				shell.FormatList(g.Absent), shell.OrDash(g.From), written, describeMissing(&g),
			},
			shell.OrDash(g.Keyspace),
		)...)
	}

	lines := append([]string{sh.FormatTable(t)}, r.Notes...)
	if saved {
		next := textutil.Command{"flotilla", "cluster", "restore", "--from", path}
		lines = append(lines, fmt.Sprintf("%s: cluster %s, %s; next: %s",
			path, r.Cluster, progress.Size(int64(r.Bytes)), next))
	}

	return sh.Show(mode, strings.Join(lines, "\n"), struct {
		File     string          `json:"file"`
		Saved    bool            `json:"saved"`
		Cluster  string          `json:"cluster"`
		Bytes    uint64          `json:"bytes"`
		Checksum string          `json:"checksum"`
		Groups   []salvage.Group `json:"groups"`
		Notes    []string        `json:"notes"`
	}{path, saved, r.Cluster, r.Bytes, checksum, r.Groups, append([]string{}, r.Notes...)})
}

// describeMissing says in words what a saved group does not have. g.Index is the last entry that
// was saved, and g.Committed the last that is known to be committed.
func describeMissing(g *salvage.Group) string {
	// Damaged means that parts of the state were intact in no directory, so keys are lost as well
	// as entries.
	if g.Damaged {
		damage := fmt.Sprintf("%d keys and what the notes name", len(g.LostKeys))
		if g.Index < g.Committed {
			return fmt.Sprintf("%s; entries %d to %d, perhaps more", damage, g.Index+1, g.Committed)
		}
		return fmt.Sprintf("%s; perhaps entries after %d", damage, g.Committed)
	}
	switch g.Verdict {
	case salvage.Complete:
		return "nothing"
	case salvage.Uncertain:
		return fmt.Sprintf("perhaps entries after %d", g.Committed)
	case salvage.Incomplete:
		return fmt.Sprintf("entries %d to %d, perhaps more", g.Index+1, g.Committed)
	}
	return "everything"
}
