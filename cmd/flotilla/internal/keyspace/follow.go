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
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"

	"github.com/urfave/cli/v2"
)

// linkPollInterval is how often a long-running command asks the cluster for its progress.
const linkPollInterval = time.Second

// linkCommands returns the subcommands of "flotilla keyspace" for a live migration or a standby, in
// the order of their use.
//
// A link makes a keyspace replicate a source. The keyspace is then said to follow the source. A
// switch later makes the keyspace take the writes itself. It also fences the source, which means
// that the source refuses further writes.
func linkCommands(sh *shell.Shell) []*cli.Command {
	return []*cli.Command{
		{
			Name:      "follow",
			ArgsUsage: "NAME",
			Usage:     "replicate a running etcd into a keyspace; run it again to change how it follows",
			Flags: connect.FlagsWithTimeoutHelp(connect.TransferTimeoutHelp,
				cmdline.Text("from", "", "client URLs of the source's members, `URL[,URL]`; the source is etcd, or a keyspace of flotilla, by default the one called NAME"),
				cmdline.Text("credentials", "", "absolute `PATH` of a directory on every node, with ca.crt and client.crt, client.key or user, password"),
				cmdline.Toggle("forward", "send clients' writes to the source, so that they can move before the switch; --forward=false ends that"),
				cmdline.Text("quota", "", "the most that the keyspace may hold, a `SIZE` like 8GiB (default: enough for the source)"),
				&cli.BoolFlag{
					Name:               "anew",
					DisableDefaultText: true,
					Usage: "replace the keyspace by a new copy, even if the source was restored " +
						"or is another etcd; the old content is set aside",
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

// readSourceFlags returns a function that applies the flags of keyspace follow to a link's
// settings. A flag that is not given changes nothing.
func readSourceFlags(s *cmdline.Settings) func(ops.Source) ops.Source {
	from := s.Items(s.Find("from"))
	credentials := s.Text("credentials")
	forward := s.On("forward")
	// Check the URLs here, so that a URL that contains a password is never sent to the cluster. The
	// argument false only chooses the default scheme, which does not matter for the check.
	if _, err := source.ParseEndpoints(from, false); err != nil && s.Given("from") {
		s.Invalid(s.Find("from"), "%v", err)
	}
	if credentials != "" && !path.IsAbs(credentials) {
		s.Invalid(s.Find("credentials"), "%q is not an absolute path: the nodes read this directory, not this command",
			credentials)
	}

	return func(settings ops.Source) ops.Source {
		if s.Given("from") {
			settings.Endpoints = from
		}
		if s.Given("credentials") {
			settings.Credentials = credentials
		}
		if s.Given("forward") {
			settings.Forward = forward
		}
		return settings
	}
}

// keyspaceFollow creates a keyspace that follows a source, or changes the link of an existing one.
// It reads the current link, applies the given flags to its settings, and sends the result to the
// cluster. If that would discard data or change who may write, it first asks for confirmation.
//
// The link's state decides what the command means:
//   - While the keyspace follows, the command changes the settings.
//   - If the keyspace has diverged, which means that it differs from its source, the command
//     replaces the data by a new copy.
//   - If the keyspace has switched, the link only keeps the old source fenced, and the command
//     changes how the cluster reaches that source. But if the writes have since been switched away
//     from this keyspace to another, --from makes this keyspace a follower again.
//
// The command can take long, so most of its calls use c.BaseCtx, the context without --timeout.
func keyspaceFollow(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	withFlags := readSourceFlags(s)
	quota := shell.ReadQuota(s)
	yes := s.On("yes")
	// Ignore a value that is inherited from the environment. FLOTILLA_ANEW is meant for "backup
	// configure --anew", and must not discard a copy here.
	anew := s.On("anew") && !s.Inherited(s.Find("anew"))
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		err := c.About(sh, yes, name)
		if err != nil {
			return err
		}
		// Start from the current link. oldLink is zero if the keyspace does not exist yet
		// (ErrNotFound) or has no link.
		oldLink, err := ops.ShowLink.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name})
		switched := oldLink.State == linkwire.Switched.String()
		// Forwarding has no meaning after the switch.
		oldLink.Source.Forward = oldLink.Source.Forward && !switched
		request := ops.FollowRequest{
			Keyspace: name,
			Source:   withFlags(oldLink.Source),
			Quota:    quota,
			Anew:     anew,
		}
		exists := err == nil
		if !exists && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		if exists && !mayChangeLink(s, oldLink) {
			return exit.New(exit.Precondition, fmt.Errorf("keyspace %s exists, and is not a follower", name),
				"choose another name, or free this one with 'flotilla keyspace set-aside "+name+"'; "+
					"if another has taken over from it, name that one with --from")
		}
		if len(request.Source.Endpoints) == 0 {
			errorf := cmdline.Usagef("name the source: flotilla keyspace follow %s --from URL[,URL]", name)
			return errorf("there is no keyspace %s yet, and --from is missing", name)
		}

		// loss is what the confirmation shows: Rights says who gains or loses access, and Costs
		// which data is given up.
		loss := shell.Loss{
			Question: "Continue?",
			Rights:   effectsOfForwarding(name, oldLink, request.Source),
			Yes:      yes,
		}
		if exists {
			loss.Costs = costsOfReplacing(request, oldLink)
		}

		var followed ops.Followed
		err = sh.ConfirmAndRun(c.BaseCtx, loss, func() (err error) {
			followed, err = callWithLinkProgress(sh, c, ops.Follow, name, request, "the cluster copies the source")
			return err
		})
		if err != nil {
			return err
		}
		// Read the link to print the right result. Its URLs may have got the name of a keyspace,
		// and a keyspace that had switched may be a follower again.
		newLink, err := ops.ShowLink.Call(c.BaseCtx, c, ops.KeyspaceRequest{Keyspace: name})
		if err == nil {
			switched = switched && newLink.State == oldLink.State
			if _, named := source.CutKeyspace(newLink.Source.Endpoints); named != "" {
				request.Source.Endpoints = newLink.Source.Endpoints
			}
		}

		sh.PrintNotes(followed.Notes)
		return sh.ShowDone(c.Mode, followedText(request, followed, switched), struct {
			Name string `json:"name"`
			ops.Source
			ops.Followed
		}{name, request.Source, followed})
	})
}

// mayChangeLink reports whether "keyspace follow" may act on an existing keyspace with this link.
// Without --from, it acts only on a follower, or to change the credentials of a switched keyspace,
// which still needs them to keep its old source fenced.
func mayChangeLink(s *cmdline.Settings, link ops.Link) bool {
	if s.Given("from") {
		return true
	}
	if link.State == linkwire.Switched.String() {
		return s.Given("credentials")
	}
	hasLink := link.State != ""
	return hasLink
}

// costsOfReplacing says which data of an existing keyspace the request gives up, if any.
func costsOfReplacing(q ops.FollowRequest, oldLink ops.Link) []string {
	switch {
	case oldLink.State == linkwire.Diverged.String():
		return []string{
			"this replaces the diverged data of keyspace " + q.Keyspace +
				" by a new copy of the source, and sets it aside under another name",
		}
	case q.Anew:
		return []string{
			"this replaces the data of keyspace " + q.Keyspace +
				" by a new copy of the source, and sets it aside under another name",
		}
	}
	return nil
}

// effectsOfForwarding describes who gains or loses the right to write when --forward changes. With
// forwarding, a follower passes its clients' writes on to its source.
func effectsOfForwarding(name string, oldLink ops.Link, next ops.Source) []string {
	switch {
	case oldLink.Source.Forward == next.Forward:
		return nil
	case next.Forward:
		return []string{fmt.Sprintf("whoever may write to keyspace %s will then write to its source", name)}
	}
	return []string{
		fmt.Sprintf("keyspace %s will refuse writes, lease renewals and linearizable reads: move its clients back to the source first",
			name),
	}
}

// followedText returns the message that keyspace follow prints when it has succeeded.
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
		r, err := callWithLinkProgress(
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

// callWithLinkProgress calls the cluster's operation op with the request q, and meanwhile shows the
// progress of the named keyspace's link. The call has no timeout. work describes the operation in
// the progress line. An error from the cluster gets the keyspace's name, and a hint that suits it.
func callWithLinkProgress[Request, Reply any](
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
		// Name the keyspace in the error. An ambiguous error leaves open whether the operation
		// took effect.
		e.Key = name
		switch {
		case e.Ambiguous():
			e.Hint = "it may have taken effect: see 'flotilla keyspace show " + name +
				"', or run this command again, which is safe"
		case e.Class == protocol.ClassPrecondition && !errors.Is(e, client.ErrNotFound):
			e.Hint = "" // The message already says what to do.
		}
	}
	return reply, err
}

// showLinkProgress polls the link of a keyspace and shows its progress, until ctx ends. It ignores
// errors, because the operation itself reports any that matter.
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
