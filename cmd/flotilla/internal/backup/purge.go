package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/aside"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/purge"
	"flotilla/raft/wire"
	"flotilla/server/backup"

	"github.com/urfave/cli/v2"
)

// purgeCommand returns the command "backup purge". from is the help text of its flag --from.
func purgeCommand(sh *shell.Shell, from string) *cli.Command {
	return &cli.Command{
		Name:      "purge",
		ArgsUsage: "NAME",
		Usage:     "remove a deleted keyspace from the backup; otherwise it stays until the retention ends",
		Flags: sourceFlags(from,
			cmdline.Text("tenant", "", "remove the deleted keyspaces of the tenant with this `ID`, as a deletion prints it (default: the name's last tenant)"),
			cmdline.Text("group", "", "remove only the deleted keyspace of this group `ID`"),
			cmdline.Toggle("earlier", "if the name is in use, remove the deleted keyspaces that had it before"),
			cmdline.Toggle("force", "with --from, remove the keyspace even if it was never deleted, as in the backup of a lost cluster"),
			cmdline.Toggle("accept-unchecked",
				"vouch that the places which flotilla cannot check, such as a standby, do not have the data"),
			cmdline.Toggle("yes", "confirm the removal; required without a terminal")),
		Action: sh.Action(backupPurge),
	}
}

// backupPurge erases a deleted tenant's data from the backup. It fails while the data may remain
// elsewhere. Package purge makes the decisions.
func backupPurge(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	q := readPurgeRequest(s)
	yes, accepted := s.On("yes"), purge.Consent{Unchecked: s.On("accept-unchecked")}
	return withBackup(ctx, sh, s, func(c connect.Connection, reader *backup.Reader) error {
		ctx := c.BaseCtx
		if !yes {
			q.Confirm = func(groups []wire.GroupID) error { return confirmPurge(ctx, sh, reader, q.Name, groups) }
		}
		plan, err := purge.Prepare(ctx, clusterOf(c), reader, q)
		if err != nil {
			if plan.FoundNothing {
				sh.PrintNotes(aside.AfterPurge(c, plan.Subject, plan.Gone, nil, nil))
			}
			return classifyPlanError(ctx, reader, err)
		}
		done, err := plan.Execute(ctx)
		if err != nil {
			return classifyPurgeError(err)
		}

		// The purge has not touched the other timelines, so tell the operator about them.
		others, err := reader.OtherTimelines(ctx)
		if err != nil {
			return exit.New(exit.Unavailable, err, "this timeline of the backup is purged; check for others: flotilla backup lives")
		}
		location := givenFlags(s, "from", "s3-endpoint", "s3-region", "credentials", "cluster-id", "identity")
		sh.PrintNotes(plan.Notes)
		sh.PrintNotes(aside.AfterPurge(c, plan.Subject, slices.Concat(plan.Groups, plan.Gone), others, location))

		removed := progress.Size(done.Bytes) + " of " + q.Name + " are removed"
		if err := reportRemnants(ctx, sh, plan, removed, accepted); err != nil {
			return err
		}
		return sh.ShowDone(c.Mode, fmt.Sprintf("%s from this backup: %s (objects deleted: %d, packs rewritten: %d)",
			describePurged(&q), progress.Size(done.Bytes), done.Objects, done.Packs), done)
	})
}

func readPurgeRequest(s *cmdline.Settings) purge.Request {
	q := purge.Request{
		Name:    shell.ReadKeyspaceNames(s, 1)[0],
		Group:   wire.GroupID(s.Number("group", 1, wire.MaxNumber)),
		Earlier: s.On("earlier"),
		Force:   s.On("force"),
	}
	if tenant := s.Find("tenant"); tenant.Value != "" {
		id, err := strconv.ParseUint(strings.TrimSpace(tenant.Value), 16, 64)
		if err != nil || id == 0 {
			s.Invalid(tenant, "%.40q is no tenant id, which has 16 hexadecimal digits", tenant.Value)
		}
		q.Tenant = id
	}
	if q.Tenant != 0 && q.Group != 0 {
		s.Refuse("give --tenant or --group, not both")
	}
	if q.Force && (q.Earlier || s.Text("from") == "") {
		s.Refuse("--force is for the backup of a cluster that is gone: it needs --from, and does not go with --earlier")
	}
	q.SourceFlags = givenFlags(s, "from", "s3-endpoint", "s3-region", "credentials", "cluster-id", "life", "identity")
	q.ClientConfig = func(saved []string) (*client.Config, error) {
		isInvalid := func(address string) bool { return cmdline.CheckAddress(address) != nil }
		return connect.IfConfigured(s, slices.DeleteFunc(saved, isInvalid))
	}
	return q
}

// givenFlags returns the named flags that are on the command line, each followed by its value.
func givenFlags(s *cmdline.Settings, names ...string) (words []string) {
	for _, name := range names {
		if x := s.Find(name); x.Origin == cmdline.FromFlag {
			words = append(words, "--"+name, x.Value)
		}
	}
	return words
}

// reportRemnants prints where the purged data remains, and fails unless the purge is complete.
// removed says what the purge has erased.
func reportRemnants(ctx context.Context, sh *shell.Shell, plan *purge.Plan, removed string, accepted purge.Consent) error {
	left, err := plan.Search(ctx)
	if err != nil {
		return exit.Named(exit.Unknown, "purge_incomplete",
			fmt.Errorf("%s, but the search for remaining data has failed: %w", removed, err), "repeat the command")
	}
	sh.PrintNotes(left.Notes())

	err = left.Check(removed, accepted)
	incomplete, ok := errors.AsType[*purge.IncompleteError](err)
	if !ok {
		return err
	}
	hint := fmt.Sprintf("do what the notes above say, and then check with '%s'", plan.CommandToRepeat())
	if len(incomplete.Unchecked) > 0 {
		hint += "; add --accept-unchecked once you know that the places which flotilla cannot check do not have the data"
	}
	return exit.Named(exit.Unknown, "purge_incomplete", err, hint)
}

// describePurged says what a complete purge has achieved, and claims no more than was asked for.
func describePurged(q *purge.Request) string {
	switch {
	case q.Group != 0:
		return fmt.Sprintf("group %d of keyspace %s is purged", q.Group, q.Name)
	case q.Earlier && q.Tenant == 0:
		return fmt.Sprintf("the deleted keyspaces %s are purged", q.Name)
	}
	return fmt.Sprintf("keyspace %s is purged", q.Name)
}

// confirmPurge shows the history that will be lost, and asks for confirmation. If that history
// cannot be listed, it says so and asks anyway.
func confirmPurge(ctx context.Context, sh *shell.Shell, reader *backup.Reader, name string, toPurge []wire.GroupID) error {
	loss := shell.Loss{
		Question: fmt.Sprintf("Remove keyspace %s (groups %v) from the backup for good?", name, toPurge),
	}
	history, err := describeHistory(ctx, reader, name, toPurge)
	if err != nil {
		loss.Costs = connect.UnknownCost(err)
	}
	loss.Deletions = history
	return sh.ConfirmLoss(ctx, loss)
}

// classifyPlanError gives a refusal of purge.Prepare its exit code and next step.
func classifyPlanError(ctx context.Context, reader *backup.Reader, err error) error {
	if e, ok := errors.AsType[*purge.NotFoundError](err); ok {
		if len(e.Others) > 0 {
			return exit.New(exit.Precondition, err, strings.Join(e.Others, "; "))
		}
		return suggestOtherTimelines(ctx, reader, e.Name, err)
	}
	if e, ok := errors.AsType[*purge.NotDeletedError](err); ok {
		return exit.New(exit.Refused, err, adviseOnUndeleted(e))
	}
	if e, ok := errors.AsType[*purge.OutdatedCatalogError](err); ok {
		return exit.New(exit.Refused, err, strings.Join(e.Others, "; "))
	}
	if exit.HasCause[*purge.UnknownTenantError](err) {
		return exit.New(exit.Refused, err, "give --identity if the backup is encrypted, or choose one with --group")
	}
	return err
}

// adviseOnUndeleted returns the next steps for a purge of keyspaces that still exist.
func adviseOnUndeleted(e *purge.NotDeletedError) string {
	var steps []string
	if e.MayAdviseDeletion {
		var deletions []string
		for _, k := range e.InCluster {
			deletions = append(deletions, "'flotilla keyspace delete "+k.Name+"'")
		}
		steps = append(steps, "first run "+strings.Join(deletions, " and "))
	} else {
		steps = append(steps, "only a deleted keyspace can be purged")
	}
	for _, command := range e.Purges {
		steps = append(steps, fmt.Sprintf("'%s' purges a deleted one", command))
	}
	steps = append(steps, "--earlier takes only the deleted keyspaces of that name, of all its tenants")
	advice := strings.Join(steps, "; ")
	if len(e.InCluster) == 0 {
		advice += ", and --force is for the backup of a lost cluster"
	}
	return advice
}

// classifyPurgeError gives an error of Plan.Execute its exit code and next step.
func classifyPurgeError(err error) error {
	if e, ok := errors.AsType[*purge.PreflightError](err); ok {
		return exit.Classify(e.Err)
	}
	if e, ok := errors.AsType[*purge.EraseError](err); ok {
		return classifyEraseError(e.Err)
	}
	if errors.Is(err, purge.ErrOtherCluster) || errors.Is(err, purge.ErrRunningCluster) {
		return exit.New(exit.Refused, err, "if that one has deleted it, purge it there, without --from and --force")
	}
	return err
}

// classifyEraseError is classifyPurgeError for a purge that may have erased some of the data.
func classifyEraseError(err error) error {
	// An ObjectError names a damaged pack. A purge must rewrite each pack without this keyspace,
	// which fails for a damaged one.
	if exit.HasCause[*backup.ObjectError](err) {
		return exit.New(exit.Corrupt, err,
			"all else is purged; this pack may have data of any keyspace, so delete it yourself or wait for the retention")
	}
	if errors.Is(err, context.Canceled) {
		return err
	}
	return exit.New(exit.Unavailable, err, "a part may be purged already: check that you may write and delete there, and repeat the command")
}

// describeHistory describes each stretch of history that the backup has of the groups ids, which
// were keyspaces called name.
func describeHistory(ctx context.Context, r *backup.Reader, name string, ids []wire.GroupID) ([]string, error) {
	spans, err := r.List(ctx, name)
	if err != nil {
		return nil, err
	}

	var history []string
	for _, span := range spans {
		if slices.Contains(ids, span.Group) {
			history = append(history, fmt.Sprintf("the history from %s to %s, %s",
				span.From.Format(TimeLayout), span.To.Format(TimeLayout), progress.Size(span.Bytes)))
		}
	}
	return history, nil
}
