package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/sync/errgroup"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/admin/declared"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

const (
	// keyspacesAtOnce bounds the creations or deletions under way. Concurrent ones share the commits of the catalog.
	keyspacesAtOnce = 32
	// reach describes --timeout for the commands that move files.
	reach = "how long to try to reach the cluster, a `DURATION`; then it ends when nothing comes for 30s"
)

func keyspaceCommand(sh *shell) *cli.Command {
	const each = "how long to try for each keyspace, a `DURATION`"
	quota := cmdline.Text("quota", "", "the most that the keyspace may hold, a `SIZE` like 8GiB (default: 2GiB)")
	return &cli.Command{
		Name: "keyspace", Usage: "manage keyspaces, each an etcd of its own",
		Subcommands: append([]*cli.Command{
			{
				Name: "create", ArgsUsage: "NAME...", Usage: "make empty keyspaces; a NAME is a DNS label, like team-a",
				Flags: patientFlags(each, quota, yesFlag()), Action: cmdline.Action(sh.keyspaceCreate),
			},
			{
				Name: "list", Usage: "list the keyspaces with size, quota, revision and load",
				Flags: clientFlags(), Action: cmdline.Action(sh.keyspaceList),
			},
			{
				Name: "delete", ArgsUsage: "NAME...", Usage: "delete keyspaces and their data for good",
				Flags: patientFlags(each, cmdline.Toggle("yes", "confirm; needed where there is no terminal to ask on"), cmdline.Toggle("unsafe-force", forcedDeletion),
					cmdline.Toggle("revoke", "also revoke their certificates, so that none opens a later keyspace of the same name")),
				Action: cmdline.Action(sh.keyspaceDelete),
			},
			{
				Name: "import", ArgsUsage: "NAME FILE", Usage: "make a keyspace from a FILE of 'etcdctl snapshot save'; - is standard input",
				Flags: patientFlags(reach, quota, yesFlag(),
					cmdline.Text("prefix", "", "take only the keys that begin with `PREFIX`, with their revisions and leases: one tenant of a shared etcd"),
					cmdline.Text("bump-revision", "", "raise the revision by `N` and compact there, so that watchers list again")),
				Action: cmdline.Action(sh.keyspaceImport),
			},
			{
				Name: "export", ArgsUsage: "NAME FILE", Usage: "write a keyspace to a FILE for 'etcdutl snapshot restore'; - is standard output",
				Flags: patientFlags(reach, cmdline.Toggle("force", "replace FILE if it is there"),
					cmdline.Toggle("stale", "without a quorum, take the most advanced replica in reach; it may lack acknowledged writes")),
				Action: onFile(sh.keyspaceExport),
			},
			{
				Name: "quota", ArgsUsage: "NAME SIZE", Usage: "set the most that a keyspace may hold, like 8GiB",
				Flags: clientFlags(), Action: cmdline.Action(sh.keyspaceQuota),
			},
		}, slices.Concat(restoreCommands(sh), linkCommands(sh), usageCommands(sh), keyspaceSettingCommands(sh), accessCommands(sh), suspendCommands(sh))...),
	}
}

// readKeyspaceNames returns the first n arguments, which name different keyspaces.
func readKeyspaceNames(s *cmdline.Settings, n int) []string {
	for i, name := range s.Args[:n] {
		if err := catalog.CheckKeyspaceName(name); err != nil {
			s.Refuse("%w", err)
		} else if slices.Contains(s.Args[:i], name) {
			s.Refuse("keyspace %s is named twice", name)
		}
	}
	return s.Args[:n]
}

// readQuota returns --quota, or 0 if it is not given.
func readQuota(s *cmdline.Settings) int64 {
	if !s.Given("quota") {
		return 0
	}
	return s.Bytes("quota", declared.MinQuota, declared.MaxQuota)
}

// keyspaceResult is the JSON form of what a command did to a keyspace.
type keyspaceResult struct {
	Name     string       `json:"name"`
	Group    wire.GroupID `json:"group,omitempty"`
	Quota    int64        `json:"quota_bytes,omitempty"`
	Deleted  bool         `json:"deleted,omitempty"`
	Open     *bool        `json:"open,omitempty"`
	Revision int64        `json:"revision,omitempty"`
	// Stale says that an export may lack acknowledged writes. Time is that of the last change in a restored state.
	Stale bool      `json:"possibly_behind,omitempty"`
	Time  time.Time `json:"time,omitzero"`
	// SavedRevision is the revision that a restored state had in the backup.
	SavedRevision int64    `json:"saved_revision,omitempty"`
	File          string   `json:"file,omitempty"`
	Bytes         int64    `json:"bytes,omitempty"`
	Notes         []string `json:"notes,omitempty"`
	// GivenBack and Withheld are the saved trust, settings and revocations that a restore has applied, and has not.
	GivenBack []string `json:"given_back,omitempty"`
	Withheld  []string `json:"withheld,omitempty"`

	Suspended *bool `json:"suspended,omitempty"`
	Revoked   bool  `json:"revoked,omitempty"`
	// Warning is also printed on stderr.
	Warning string `json:"warning,omitempty"`
}

// eachKeyspace runs do for several names at a time, and prints each success as "keyspace NAME is STATE". A name that is taken or
// missing does not stop the others. After any other failure no more are begun.
func (c connection) eachKeyspace(sh *shell, names []string, state string, do func(context.Context, *keyspaceResult) error) error {
	var (
		mu        sync.Mutex
		failures  []error
		withdrawn bool
	)
	running, going := errgroup.WithContext(c.base)
	running.SetLimit(keyspacesAtOnce)
	for ; len(names) > 0 && going.Err() == nil; names = names[1:] {
		result := keyspaceResult{Name: names[0]}
		running.Go(func() error {
			ctx, cancel := c.operation()
			defer cancel()
			err := do(ctx, &result)
			mu.Lock()
			defer mu.Unlock()
			if result.Warning != "" {
				fmt.Fprintln(sh.err, "flotilla: warning:", escape.Line(result.Warning))
			}
			if err == nil {
				withdrawn = withdrawn || result.takesAccessAway()
				return sh.doneAs(c.mode, "keyspace "+result.Name+" is "+state, result)
			}
			if failures = append(failures, err); gravity(err) == 0 {
				return nil
			}
			return err
		})
	}
	_ = running.Wait() // its error is among the failures
	if withdrawn {
		c.warnUnconfirmed(sh)
	}
	// The first failure decides the exit code.
	slices.SortStableFunc(failures, func(a, b error) int { return gravity(b) - gravity(a) })
	failures = condensed(failures)
	if len(names) > 0 {
		failures = append(failures, fmt.Errorf("%d more were not tried, from %s on", len(names), names[0]))
	}
	return errors.Join(failures...)
}

// condensed keeps the first failure with each message, and lists the others by name.
func condensed(failures []error) (kept []error) {
	same := map[string][]string{}
	for _, err := range failures {
		if e, ok := errors.AsType[*client.Error](err); ok {
			same[e.Message] = append(same[e.Message], e.Key)
		}
	}
	for _, err := range failures {
		switch e, ok := errors.AsType[*client.Error](err); {
		case !ok || len(same[e.Message]) == 1:
			kept = append(kept, err)
		case len(same[e.Message]) > 1:
			others := same[e.Message][1:]
			slices.Sort(others)
			kept = append(kept, err, fmt.Errorf("likewise: %s", list(others)))
			delete(same, e.Message)
		}
	}
	return kept
}

// gravity ranks the failures of eachKeyspace.
func gravity(err error) int {
	switch {
	case errors.Is(err, client.ErrNotFound), errors.Is(err, client.ErrPrecondition) && !is[*wire.Error](err): // that type is about the cluster, not the name
		return 0
	case errors.Is(err, client.ErrOutcomeUnknown):
		return 2
	}
	return 1
}

// sizeLike matches the names that read as a size with a unit. It includes forms like 8g, which --quota refuses as ambiguous.
var sizeLike = regexp.MustCompile(`(?i)^[\d.]+[kmgt]i?b?$|^\d{4,}b$`)

func (sh *shell) keyspaceCreate(ctx context.Context, s *cmdline.Settings) error {
	names, quota, yes := readKeyspaceNames(s, len(s.Args)), readQuota(s), s.On("yes")
	if i := slices.IndexFunc(names, sizeLike.MatchString); i >= 0 && len(names) > 1 {
		s.Refuse("%s reads as a size: use --quota SIZE, or create a keyspace of this name by itself", names[i])
	}
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		if err := sh.announce(c.base, "Create "+list(names)+"?", c.reusedNames(sh, yes, names...), yes); err != nil {
			return err
		}
		return c.eachKeyspace(sh, names, "made", func(ctx context.Context, r *keyspaceResult) (err error) {
			if r.Group, r.Warning, err = c.CreateKeyspaceWithWarning(ctx, r.Name); err != nil || quota == 0 {
				return err
			}
			ctx, cancel := c.operation()
			defer cancel()
			r.Quota = quota
			if err := c.SetKeyspaceQuota(ctx, r.Name, quota); err != nil {
				return quotaUnset(r.Name, err)
			}
			return nil
		})
	})
}

// quotaUnset is the error of a creation that is half done. Any class but an unknown outcome would say that nothing was changed.
func quotaUnset(name string, err error) error {
	p := protocol.ProblemOf(&wire.Error{Code: wire.CodeUnknownOutcome})
	p.Message, p.Hint = "it is made, but may have the default quota: "+err.Error(), "set it with: flotilla keyspace quota NAME SIZE"
	return &client.Error{Op: "create keyspace", Key: name, Problem: p}
}

func (r *keyspaceResult) takesAccessAway() bool {
	return r.Deleted || r.Suspended != nil && *r.Suspended || r.Open != nil && !*r.Open
}

func (sh *shell) keyspaceList(ctx context.Context, s *cmdline.Settings) error {
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		all, err := c.Keyspaces(ctx)
		if err != nil {
			return err
		}
		return eachOr(sh, c.mode, all, withLinks(withUsage(keyspaceTable(all), all), all))
	})
}

func (sh *shell) keyspaceDelete(ctx context.Context, s *cmdline.Settings) error {
	names, yes := readKeyspaceNames(s, len(s.Args)), s.On("yes")
	remove, state, revoke := (*client.Client).DeleteKeyspace, "deleted", s.On("revoke")
	if revoke {
		remove, state = (*client.Client).DeleteKeyspaceAndRevoke, "deleted, and its certificates are revoked"
	}
	if force := s.On("unsafe-force"); force && revoke {
		remove = (*client.Client).ForceDeleteKeyspaceAndRevoke
	} else if force {
		remove = (*client.Client).ForceDeleteKeyspace
	}
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		l := loss{question: "Delete " + list(names) + ", with all keys, for good?", costs: c.contentCosts("deletes", names...), strict: true, yes: yes}
		if yes && c.mode == "json" { // scripts written for 0.3 take output on stderr for an error, so only a link's warnings remain
			l.costs = slices.DeleteFunc(l.costs, func(cost string) bool { return strings.HasPrefix(cost, "this deletes ") })
		}
		return sh.giveUp(c.base, l, func() error {
			return c.eachKeyspace(sh, names, state, func(ctx context.Context, r *keyspaceResult) error {
				r.Deleted, r.Revoked = true, revoke
				return remove(c.Client, ctx, r.Name)
			})
		})
	})
}

func (sh *shell) keyspaceQuota(ctx context.Context, s *cmdline.Settings) error {
	name := readKeyspaceNames(s, 1)[0]
	quota, err := declared.ParseQuota(s.Args[1])
	if err != nil {
		s.Refuse("%w", err)
	}
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		if err := c.SetKeyspaceQuota(ctx, name, quota); err != nil {
			return err
		}
		return sh.doneAs(c.mode, "keyspace "+name+" has a quota of "+textutil.FormatSize(quota), keyspaceResult{Name: name, Quota: quota})
	})
}
