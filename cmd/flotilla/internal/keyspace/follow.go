package keyspace

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"

	"github.com/urfave/cli/v2"
)

// linkPollInterval is how often a command that waits for a link asks for its progress.
const linkPollInterval = time.Second

// linkCommands returns the subcommands of keyspace for a live migration or a standby, in the order
// of their use. A link makes a keyspace replicate a source, which is an etcd or another keyspace.
// The "switch" later makes the keyspace take the writes itself, and "fences" the source, so that
// the source takes no more.
func linkCommands(sh *shell.Shell) []*cli.Command {
	return []*cli.Command{
		{
			Name:      "follow",
			ArgsUsage: "NAME",
			Usage:     "replicate a running etcd into a keyspace; run it again to change how it follows",
			Flags: connect.FlagsWithTimeoutHelp(connect.TransferTimeoutHelp,
				cmdline.Text("from", "", "client URLs of the source's members, `URL[,URL]`; the source is etcd, or a keyspace of flotilla"),
				cmdline.Text("credentials", "", "absolute `PATH` of a directory on every node, with ca.crt and client.crt, client.key or user, password"),
				cmdline.Toggle("forward", "send clients' writes to the source, so that they can move before the switch; --forward=false ends that"),
				cmdline.Text("quota", "", "the most that the keyspace may hold, a `SIZE` like 8GiB (default: enough for the source)"),
				&cli.BoolFlag{
					Name:               "anew",
					DisableDefaultText: true,
					Usage: "replace the keyspace by a new copy, even if the source was restored " +
						"or is another one; the old content is set aside",
				},
				shell.YesFlag()),
			Action: sh.Action(keyspaceFollow),
		},
		{
			Name:      "compare",
			ArgsUsage: "NAME",
			Usage:     "check that a keyspace has the keys, leases and users of its source",
			Flags: connect.FlagsWithTimeoutHelp(connect.TransferTimeoutHelp, cmdline.Toggle("hash",
				"also compare the history by HashKV, which stalls the writes at one member of etcd")),
			Action: sh.Action(keyspaceCompare),
		},
		switchCommand(sh),
		finishCommand(sh),
	}
}

// readLinkSource returns a function that applies the flags of keyspace follow to a link's settings.
// A flag that is not given changes nothing.
func readLinkSource(s *cmdline.Settings) func(ops.Source) ops.Source {
	from := s.Items(s.Find("from"))
	credentials := s.Text("credentials")
	forward := s.On("forward")
	// Check the URLs here, so that a password in one is never sent to the cluster.
	if _, err := source.ParseEndpoints(from, false); err != nil && s.Given("from") {
		s.Invalid(s.Find("from"), "%v", err)
	}
	if credentials != "" && !path.IsAbs(credentials) {
		s.Invalid(s.Find("credentials"), "%q is not an absolute path: the nodes read this directory, not this command",
			credentials)
	}

	return func(now ops.Source) ops.Source {
		if s.Given("from") {
			now.Endpoints = from
		}
		if s.Given("credentials") {
			now.Credentials = credentials
		}
		if s.Given("forward") {
			now.Forward = forward
		}
		return now
	}
}

// keyspaceFollow creates a keyspace that follows a source, or changes the link of an existing one.
// It reads the present link, applies the given flags to its settings, and sends the result to the
// cluster. If that would discard data or change who may write, it first asks for confirmation.
//
// The link's state decides what the command means:
//   - While the keyspace follows, it changes the settings.
//   - If the keyspace has diverged from its source, it replaces the data by a new copy.
//   - If the keyspace has switched, the link only keeps the old source fenced, and the command
//     changes how it reaches that source. But if another keyspace has in turn taken over from this
//     one, --from makes this one follow again.
func keyspaceFollow(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	withFlags := readLinkSource(s)
	quota := shell.ReadQuota(s)
	yes := s.On("yes")
	// Ignore a value that is inherited from the environment. FLOTILLA_ANEW is meant for "backup
	// configure --anew", and must not discard a copy here.
	anew := s.On("anew") && !s.Inherited(s.Find("anew"))
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		// Start from the present link. was is zero if the keyspace does not exist yet (ErrNotFound)
		// or has no link.
		was, err := ops.ShowLink.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name})
		switched := was.State == linkwire.Switched.String()
		// Forwarding has no meaning after the switch.
		was.Source.Forward = was.Source.Forward && !switched
		q := ops.FollowRequest{
			Keyspace: name,
			Source:   withFlags(was.Source),
			Quota:    quota,
			Anew:     anew,
		}
		// A keyspace is not a follower if it has no link (State is empty), or has switched. Without
		// --from, the command refuses such a keyspace, except to give a switched one new
		// credentials, with which it keeps its old source fenced.
		exists := err == nil
		notFollower := was.State == "" || switched && !s.Given("credentials")
		switch {
		case err != nil && !errors.Is(err, client.ErrNotFound):
			return err
		case exists && notFollower && !s.Given("from"):
			return exit.New(exit.Precondition, fmt.Errorf("keyspace %s exists, and is not a follower", name),
				"choose another name, or delete that keyspace first; if another has taken over from it, name that one with --from")
		case len(q.Source.Endpoints) == 0:
			// Usagef takes the hint, and returns a function that formats the error.
			return cmdline.Usagef("name the source: flotilla keyspace follow %s --from URL[,URL]",
				name)("there is no keyspace %s yet, and --from is missing", name)
		}

		var followed ops.Followed
		// loss is what the confirmation shows: Rights says who gains or loses access, and Costs
		// which data is given up.
		loss := shell.Loss{
			Question: "Go on?",
			Rights:   effectsOfForwarding(name, was, q.Source),
			Yes:      yes,
		}
		// Warn if the certificates of a deleted keyspace of this name would open the new one.
		// ForReturningClients leaves out the advice to revoke them, because clients that move back
		// from the source to this cluster need them.
		for _, warning := range c.ReusedNames(sh, yes, name) {
			loss.Rights = append(loss.Rights, ops.ForReturningClients(warning))
		}
		if was.State == linkwire.Diverged.String() {
			loss.Costs = []string{
				"this replaces the diverged data of keyspace " + name + " by a new copy of the source",
			}
		} else if q.Anew && exists {
			loss.Costs = []string{
				"this replaces the data of keyspace " + name +
					" by a new copy of the source, and sets it aside under another name",
			}
		}

		err = sh.ConfirmAndRun(c.BaseCtx, loss, func() (err error) {
			followed, err = callLink(sh, c, ops.Follow, name, q, "the cluster copies the source")
			return err
		})
		if err != nil {
			return err
		}
		// If the keyspace had switched before this command, it either still has, or the command has
		// made it a follower again. Ask which it is, to print the right result.
		if switched {
			now, err := ops.ShowLink.Call(c.BaseCtx, c, ops.KeyspaceRequest{Keyspace: name})
			switched = err != nil || now.State == was.State
		}

		sh.PrintNotes(followed.Notes)
		return sh.ShowDone(c.Mode, followedText(q, followed, switched), struct {
			Name string `json:"name"`
			ops.Source
			ops.Followed
		}{name, q.Source, followed})
	})
}

// effectsOfForwarding says who gains or loses the right to write when --forward changes.
func effectsOfForwarding(name string, was ops.Link, next ops.Source) []string {
	switch {
	case was.Source.Forward == next.Forward:
		return nil
	case next.Forward:
		return []string{fmt.Sprintf("whoever may write to keyspace %s will then write to its source", name)}
	}
	return []string{
		fmt.Sprintf("keyspace %s will refuse writes, lease renewals and linearizable reads: move its clients back to the source first",
			name),
	}
}

func followedText(q ops.FollowRequest, followed ops.Followed, switched bool) string {
	from := strings.Join(q.Source.Endpoints, ",")
	if switched {
		return fmt.Sprintf("keyspace %s has switched, and fences its source at %s", q.Keyspace, from)
	}
	message := fmt.Sprintf("keyspace %s follows %s, and is at revision %d", q.Keyspace, from, followed.Revision)
	if q.Source.Forward {
		return message + "\nwrites are forwarded; move the clients, then run: flotilla keyspace switch " +
			q.Keyspace + " --dry-run"
	}
	return message + "\nit is read-only; check it with: flotilla keyspace compare " + q.Keyspace
}

func keyspaceCompare(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name, hash := shell.ReadKeyspaceNames(s, 1)[0], s.On("hash")
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		r, err := callLink(
			sh,
			c,
			ops.Compare,
			name,
			ops.CompareRequest{Keyspace: name, Hash: hash},
			"the cluster compares",
		)
		if err != nil {
			return err
		}

		sh.PrintNotes(r.Notes)
		err = sh.Show(c.Mode, comparisonText(name, r), struct {
			Name string `json:"name"`
			ops.Comparison
		}{name, r})
		if failure := r.Failure(); failure != nil {
			return exit.Named(exit.Corrupt, "link_diverged", failure, "see: flotilla explain link_diverged")
		}
		return err
	})
}

func comparisonText(name string, r ops.Comparison) string {
	if !r.Equal {
		return fmt.Sprintf("keyspace %s differs from its source: %s", name, escape.Line(r.Difference.Detail))
	}
	message := fmt.Sprintf("keyspace %s equals its source at revision %d: %s (%s), %s, %s, %s", name, r.Revision,
		phrase.Plural(r.Keys, "key"), progress.Size(r.Bytes), phrase.Plural(r.Leases, "lease"),
		phrase.Plural(r.Users, "user"), phrase.Plural(r.Roles, "role"))
	if r.Hashed {
		message += fmt.Sprint(", and the history with hash ", r.Hash)
	}
	return message
}

// callLink runs a command on the link of a keyspace without a timeout, and shows its progress. work
// describes the command in the progress line.
func callLink[Request, Reply any](
	sh *shell.Shell,
	c connect.Connection,
	op ops.Command[Request, Reply],
	name string,
	q Request,
	work string,
) (Reply, error) {
	var showing sync.WaitGroup
	ctx, stop := context.WithCancel(c.BaseCtx)
	showing.Go(func() { showLinkProgress(ctx, c, sh.Progress(), name, work) })
	reply, err := op.Call(c.BaseCtx, c, q)
	stop()
	showing.Wait()
	if e, ok := errors.AsType[*client.Error](err); ok {
		e.Key = name
		switch {
		case e.Ambiguous():
			e.Hint = "it may have taken effect: see 'flotilla keyspace show " + name +
				"', or run this command again, which is safe"
		case e.Class == protocol.ClassPrecondition && !errors.Is(e, client.ErrNotFound):
			e.Hint = "" // The message already has the next step.
		}
	}
	return reply, err
}

// showLinkProgress polls until ctx ends. It ignores errors, which the command itself reports.
func showLinkProgress(ctx context.Context, c connect.Connection, p *progress.Progress, name, work string) {
	defer p.End()
	began, copied := time.Now(), int64(0)
	for syncutil.Sleep(ctx, linkPollInterval) == nil {
		l, _ := ops.ShowLink.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name})
		switch {
		case ctx.Err() != nil:
			// The command has ended, so there is nothing more to show.
		case l.CopiedBytes > copied:
			p.Transferred("copied", l.CopiedBytes, 0)
		case l.ComparedKeys > 0:
			p.Working("compared: " + phrase.Plural(l.ComparedKeys, "key"))
		default:
			p.Working(fmt.Sprintf("%s (%v)", work, time.Since(began).Round(time.Second)))
		}
		copied = l.CopiedBytes
	}
}
