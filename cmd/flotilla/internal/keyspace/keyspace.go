package keyspace

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"time"

	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/aside"
	"flotilla/cmd/flotilla/internal/backup"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// Command returns "flotilla keyspace".
func Command(sh *shell.Shell) *cli.Command {
	const each = "how long to try for each keyspace, a `DURATION`"
	quota := cmdline.Text("quota", "", "the most that the keyspace may hold, a `SIZE` like 8GiB (default: 2GiB)")
	return &cli.Command{
		Name: "keyspace", Usage: "manage keyspaces, each an etcd of its own",
		Subcommands: append([]*cli.Command{
			{
				Name:      "create",
				ArgsUsage: "NAME...",
				Usage:     "create empty keyspaces; a NAME is a DNS label, like team-a",
				Flags:     connect.FlagsWithTimeoutHelp(each, quota, shell.YesFlag()),
				Action:    sh.Action(keyspaceCreate),
			},
			{
				Name: "list", Usage: "list the keyspaces with size, quota, revision and load",
				Flags: connect.Flags(), Action: sh.Action(keyspaceList),
			},
			{
				Name:      "delete",
				ArgsUsage: "NAME...",
				Usage:     "delete keyspaces and their data permanently",
				Flags: connect.FlagsWithTimeoutHelp(
					each,
					cmdline.Toggle("yes", "confirm the deletion; required without a terminal"),
					cmdline.Toggle("unsafe-force", connect.ForcedDeletionHelp),
					cmdline.Toggle("revoke", "also revoke their certificates, so that none works if a keyspace is restored"),
				),
				Action: sh.Action(keyspaceDelete),
			},
			{
				Name:      "import",
				ArgsUsage: "NAME FILE",
				Usage:     "create a keyspace from an etcd snapshot; FILE is from 'etcdctl snapshot save', and - is standard input",
				Flags: connect.FlagsWithTimeoutHelp(connect.TransferTimeoutHelp, quota, shell.YesFlag(),
					cmdline.Text("prefix", "", "import only the keys that begin with `PREFIX`, with their revisions and leases: one tenant of a shared etcd"),
					cmdline.Text("bump-revision", "", "raise the revision by `N` and compact there, so that watchers list again")),
				Action: sh.Action(keyspaceImport),
			},
			{
				Name:      "export",
				ArgsUsage: "NAME FILE",
				Usage:     "save a keyspace as an etcd snapshot; FILE is for 'etcdutl snapshot restore', and - is standard output",
				Flags: connect.FlagsWithTimeoutHelp(
					connect.TransferTimeoutHelp,
					cmdline.Toggle("force", "replace FILE if it exists"),
					cmdline.Toggle("stale", "without a quorum, use the most recent replica that is reachable; it may lack acknowledged writes. To bring the keyspace back, use 'cluster recover'"),
				),
				Action: shell.FileAction(sh.Bind(keyspaceExport)),
			},
			{
				Name:      "quota",
				ArgsUsage: "NAME SIZE",
				Usage:     "set the quota of a keyspace; SIZE is like 8GiB",
				Flags:     connect.Flags(forceQuotaFlag()),
				Action:    sh.Action(keyspaceQuota),
			},
			backup.RestoreCommand(sh), backup.UndoCommand(sh), copyCommand(sh), setAsideCommand(sh), reuseCommand(sh),
		},
			slices.Concat(
				linkCommands(sh),
				usageCommands(sh),
				settingCommands(sh),
				accessCommands(sh),
				suspendCommands(sh),
			)...),
	}
}

// result is the JSON form of what a command did to a keyspace.
type result struct {
	Name     string       `json:"name"`
	Group    wire.GroupID `json:"group,omitempty"`
	Quota    int64        `json:"quota_bytes,omitempty"`
	Deleted  bool         `json:"deleted,omitempty"`
	Open     *bool        `json:"open,omitempty"`
	Revision int64        `json:"revision,omitempty"`
	// Stale says that an export may lack acknowledged writes.
	Stale bool     `json:"possibly_behind,omitempty"`
	File  string   `json:"file,omitempty"`
	Bytes int64    `json:"bytes,omitempty"`
	Notes []string `json:"notes,omitempty"`

	Suspended *bool `json:"suspended,omitempty"`
	Revoked   bool  `json:"revoked,omitempty"`
	// Reusable says that the name may go to a new tenant.
	Reusable bool `json:"reusable,omitempty"`
	// KeptAs is the name of a keyspace that is set aside, and stays until it is deleted.
	KeptAs string `json:"kept_as,omitempty"`
	// StillIn names the places that have, or may have, the data of a deleted keyspace.
	StillIn []string `json:"still_in,omitempty"`
	// Warning is also printed on stderr.
	Warning string `json:"warning,omitempty"`
}

// eachKeyspace runs do for each name, several at a time, and prints each success as "keyspace NAME
// is STATE". do gets the connection for its keyspace, and fills in the result. A failure because
// the name is already taken, or does not exist, does not stop the other names. After any other
// failure eachKeyspace starts no more calls.
func eachKeyspace(
	c connect.Connection,
	sh *shell.Shell,
	names []string,
	state string,
	do func(context.Context, connect.Connection, *result) error,
) error {
	outcomes := keyspaceOutcomes{sh: sh, mode: c.Mode, state: state}
	starting, stopStarting := context.WithCancel(c.BaseCtx)
	defer stopStarting()
	var running sync.WaitGroup
	window := newWindow(c.Timeout)
	untried := names
	for len(untried) > 0 {
		// Take the slot before the check, because the call that frees it may have failed.
		window.enter()
		if starting.Err() != nil {
			break
		}
		r := result{Name: untried[0]}
		untried = untried[1:]
		running.Go(func() {
			began := time.Now()
			ctx, cancel := c.OperationContext()
			defer cancel()
			own := c
			own.Client = c.ForName(r.Name)
			err := do(ctx, own, &r)
			failsOtherNamesToo := err != nil && connect.Severity(err) > 0
			if failsOtherNamesToo {
				stopStarting()
			}
			took := time.Since(began)
			outcomes.add(r, err)
			window.leave(took, err)
		})
	}

	running.Wait()
	// Warn of nodes that have not confirmed the change, since they may still admit the clients.
	if outcomes.accessRemoved {
		c.WarnUnconfirmed(sh)
	}

	failures := outcomes.worstFirst()
	if len(untried) > 0 {
		failures = append(failures, fmt.Errorf("%d more were not tried, from %s on", len(untried), untried[0]))
	}
	return errors.Join(failures...)
}

// keyspaceOutcomes prints and collects the outcomes of the concurrent calls of eachKeyspace.
type keyspaceOutcomes struct {
	sh          *shell.Shell
	mode, state string

	mu       sync.Mutex
	failures []error
	// accessRemoved says that some success has taken access away (see result.takesAccessAway).
	accessRemoved bool
}

// add prints a success, or records a failure.
func (o *keyspaceOutcomes) add(r result, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if r.Warning != "" {
		fmt.Fprintln(o.sh.Err, "flotilla: warning:", escape.Line(r.Warning))
	}
	if err != nil {
		o.failures = append(o.failures, err)
		return
	}
	o.accessRemoved = o.accessRemoved || r.takesAccessAway()
	text := "keyspace " + r.Name + " is " + o.state
	if r.Reusable && r.Revoked {
		text += "; its certificates are revoked, so issue new ones"
	}
	if r.KeptAs != "" {
		text += "; it does not expire, and stays as " + r.KeptAs + " until you delete it"
	}
	// ShowDone turns a failure to print into a warning.
	_ = o.sh.ShowDone(o.mode, text, r)
}

// worstFirst returns the failures, and merges those that have the same message. The worst comes
// first, because the first decides the exit code. All calls must have ended.
func (o *keyspaceOutcomes) worstFirst() []error {
	slices.SortStableFunc(o.failures, func(a, b error) int {
		return connect.Severity(b) - connect.Severity(a)
	})
	return connect.GroupFailures(o.failures)
}

// sizeLike matches the keyspace names that look like a size with a unit, such as 8gib. It includes
// forms like 8g, which --quota refuses as ambiguous.
var sizeLike = regexp.MustCompile(`(?i)^[\d.]+[kmgt]i?b?$|^\d{4,}b$`)

func keyspaceCreate(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	names := shell.ReadKeyspaceNames(s, len(s.Args))
	quota := shell.ReadQuota(s)
	yes := s.On("yes")
	// In "create a 8GiB", the second word is probably meant as a quota.
	if i := slices.IndexFunc(names, sizeLike.MatchString); i >= 0 && len(names) > 1 {
		s.Refuse("%s reads as a size: use --quota SIZE, or create a keyspace of this name by itself", names[i])
	}

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		// Ask the cluster what the creation would entail, as "flotilla apply" does. The plan has
		// costs, which need the user's consent, and notices, which only inform. LossOf turns it
		// into a shell.Loss, the content of a confirmation prompt.
		plan := c.Review(declared.ReviewCreation, asApplyFile(declared.Keyspace{Quota: s.Text("quota")}, names...))
		loss := connect.LossOf(plan, "Create "+shell.FormatList(names)+"?", yes)
		// With --yes or without a terminal there is no prompt, so print only the notices. The
		// plan's other warnings are about earlier keyspaces of these names, and createAll prints
		// those with each keyspace's result.
		if loss.Yes || !sh.Interactive {
			loss = shell.Loss{Costs: plan.Notices, Yes: true}
		}
		err := sh.ConfirmAndRun(c.BaseCtx, loss, func() error {
			return createAll(c, sh, names, quota, plan.Replaced)
		})
		if err == nil {
			printHowToConnect(sh, c, names[0])
		}
		return err
	})
}

// createAll creates the keyspaces and sets their quota, unless quota is 0. replaced lists the
// earlier keyspaces of these names that had data. The result for each such name gets a warning.
func createAll(c connect.Connection, sh *shell.Shell, names []string, quota int64, replaced []ops.PastKeyspace) error {
	earlier := map[string]string{}
	for _, k := range replaced {
		earlier[k.Name] = k.Warning()
	}

	return eachKeyspace(c, sh, names, "made", func(ctx context.Context, c connect.Connection, r *result) (err error) {
		r.Group, err = c.CreateKeyspace(ctx, r.Name)
		if err != nil {
			return err
		}
		r.Warning = earlier[r.Name]
		if quota == 0 {
			return nil
		}

		ctx, cancel := c.OperationContext()
		defer cancel()
		r.Quota = quota
		if err := c.SetKeyspaceQuota(ctx, r.Name, quota); err != nil {
			return quotaNotSetError(r.Name, err)
		}
		return nil
	})
}

// quotaNotSetError returns the error for a keyspace that was created, but whose quota could not be
// set. It has the code for an unknown outcome, because any other code would tell the caller that
// nothing was changed.
func quotaNotSetError(name string, err error) error {
	p := protocol.ProblemOf(&wire.Error{Code: wire.CodeUnknownOutcome})
	p.Message = "it was created, but may have the default quota: " + err.Error()
	p.Hint = "set it with: flotilla keyspace quota NAME SIZE"
	return &client.Error{Op: "create keyspace", Key: name, Problem: p}
}

// takesAccessAway reports whether the command has deleted or suspended the keyspace, or has closed
// it to callers without a certificate.
func (r *result) takesAccessAway() bool {
	return r.Deleted || r.Revoked || (r.Suspended != nil && *r.Suspended) || (r.Open != nil && !*r.Open)
}

func keyspaceList(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		all, err := c.Keyspaces(ctx)
		if err != nil {
			return err
		}
		return shell.PrintRows(sh, c.Mode, all, WithStages(WithLinks(withUsage(Table(sh, all), all), all), all))
	})
}

func keyspaceDelete(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	names := shell.ReadKeyspaceNames(s, len(s.Args))
	yes := s.On("yes")
	force, revoke := s.On("unsafe-force"), s.On("revoke")
	state := "deleted"
	if revoke {
		state = "deleted, and its certificates are revoked"
	}

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		err := c.About(sh, yes, names...)
		if err != nil {
			return err
		}
		guard := func() error {
			if !force {
				return nil // The deletion needs the keyspace's quorum.
			}
			return c.Guard(preflight.KeyspaceDeletion(names...), names...)
		}
		if err := guard(); err != nil {
			return err
		}

		// loss is the content of the confirmation prompt. Strict makes it require --yes without a
		// terminal.
		loss := shell.Loss{
			Question: "Delete " + shell.FormatList(names) + ", with all keys, for good?",
			Strict:   true,
			Yes:      yes,
		}
		// loss.Deletions says how much data each keyspace holds. If a keyspace follows a source,
		// loss.Costs says what becomes of that source.
		loss.Deletions, loss.Costs = c.Content(names...)
		if revoke {
			asking, cancel := c.OperationContext()
			loss.Rights = c.RenewalWarnings(asking, names...)
			cancel()
		}
		// Scripts may treat any output on stderr as an error. With --yes and JSON output the caller
		// is a script, so do not print the deletions.
		if yes && c.Mode == "json" {
			loss.Deletions = nil
		}

		return sh.ConfirmAndRun(c.BaseCtx, loss, func() error {
			// Ask again once for all names, so that the client need not ask for each.
			if err := guard(); err != nil {
				return err
			}
			places := aside.BeforeDeletion(c, names)
			if !yes || c.Mode != "json" {
				defer func() { sh.PrintNotes(places.OfDeleted()) }()
			}
			return eachKeyspace(c, sh, names, state, func(ctx context.Context, c connect.Connection, r *result) error {
				r.Deleted, r.Revoked = true, revoke
				warning, err := c.WithoutPreflight().DeleteKeyspaceWith(ctx, r.Name, client.Deletion{Force: force, Revoke: revoke})
				r.Warning = warning
				if err == nil {
					r.StillIn = places.Deleted(r.Name)
				}
				return err
			})
		})
	})
}

// StateCell formats the state of a group or keyspace for a table. On a terminal it shows
// protocol.GroupShort as "under-replicated", the word that the status command uses. Piped output
// keeps the original word, because scripts depend on it.
func StateCell(sh *shell.Shell, state string) string {
	if sh.Terminal && state == protocol.GroupShort {
		return "under-replicated"
	}
	return shell.OrDash(state)
}

// Table returns a table with a row for each keyspace. A dash marks a value that no replica has
// reported.
func Table(sh *shell.Shell, keyspaces []protocol.KeyspaceStatus) *shell.Table {
	// The columns "access" and "trusts" appear only if some keyspace has something to show there.
	// shell.Columns appends its last arguments to the list only if access is true.
	access := slices.ContainsFunc(keyspaces, protocol.KeyspaceStatus.HasAccess)
	t := shell.NewTable(shell.Columns(access, []string{
		"keyspace", "group", "state", "size", "quota", "keys", "revision", "writes/s",
		"watches", "alarm",
	}, "access", "trusts")...)
	// These lists include the columns that withUsage and WithLinks may append.
	t.MinorIfBlank("alarm", "latency", "lag").Minor(
		"leases", "conns", "bytes/s", "trusts", "revision", "compared", "watches", "latency", "refused",
		"reads/s", "keys", "access", "writes/s", "quota", "backup", "size",
	)
	for _, k := range keyspaces {
		cells := []any{k.Name, k.Group, StateCell(sh, k.State), "-", "-", "-", "-", "-", k.Watches, "-"}
		if k.Measured {
			cells = []any{
				k.Name,
				k.Group,
				StateCell(sh, k.State),
				progress.Size(k.SizeBytes),
				progress.Size(k.QuotaBytes),
				k.Keys,
				k.Revision,
				fmt.Sprintf("%.1f", k.WritesPerSecond),
				k.Watches,
				shell.OrDash(k.Alarm),
			}
		}
		t.Row(shell.Columns[any](access, cells, openOrClosed(k.Open), k.Authorities)...)
	}
	return t
}
