package main

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/admin/ops"
	"flotilla/internal/tenant/certauth"
	"flotilla/internal/util/textutil"
	"flotilla/server/survey"
)

// revokeCommands are the subcommands of cert that talk to a cluster.
func revokeCommands(sh *shell) []*cli.Command {
	const each = "how long to try for each certificate, a `DURATION`"
	return []*cli.Command{
		{
			Name: "revoke", ArgsUsage: "WHICH...", Usage: "have all nodes refuse certificates; WHICH is a file, a serial or keyspace:NAME",
			Flags: patientFlags(each), Action: cmdline.Action(sh.certRevoke),
		},
		{Name: "revoked", Usage: "list what is revoked and has not ended", Flags: clientFlags(), Action: cmdline.Action(sh.certRevoked)},
		{Name: "unrevoke", ArgsUsage: "WHICH...", Usage: "take revocations back", Flags: patientFlags(each), Action: cmdline.Action(sh.certUnrevoke)},
	}
}

// suspendCommands are the subcommands of keyspace that shut its clients out and let them in again.
func suspendCommands(sh *shell) []*cli.Command {
	set := func(suspended bool, state string) cli.ActionFunc {
		return cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
			names := readKeyspaceNames(s, len(s.Args))
			return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
				return c.eachKeyspace(sh, names, state, func(ctx context.Context, r *keyspaceResult) error {
					r.Suspended = &suspended
					return c.SetKeyspaceSuspended(ctx, r.Name, suspended)
				})
			})
		})
	}
	return []*cli.Command{
		{Name: "suspend", ArgsUsage: "NAME...", Usage: "refuse all clients of keyspaces; data and leases stay", Flags: clientFlags(), Action: set(true, "suspended")},
		{Name: "resume", ArgsUsage: "NAME...", Usage: "undo suspend; leases get their full time", Flags: clientFlags(), Action: set(false, "resumed")},
	}
}

// serialLike matches a serial without its prefix. A shorter one needs "serial:", so that a mistyped file such as "cafe" revokes nothing.
var serialLike = regexp.MustCompile(`^(?i)[0-9a-f]{16,}$|^[0-9a-f]{2}(:[0-9a-f]{2}){7,}$`)

// readRevocations returns what the arguments name.
func readRevocations(args []string) (all []catalog.Revocation, _ error) {
	const hint = "give a certificate's file, its serial from 'flotilla cert inspect', or keyspace:NAME"
	for _, which := range args {
		_, err := os.Stat(which)
		missing := errors.Is(err, os.ErrNotExist)
		if serial := strings.TrimPrefix(which, "serial="); missing && serialLike.MatchString(serial) { // openssl prints serial=HEX
			if len(strings.ReplaceAll(serial, ":", "")) == 2*sha256.Size { // a serial has 20 bytes at most
				return nil, cmdline.Usagef(hint)("%s is a SHA-256 fingerprint, not a serial", which)
			}
			which = catalog.RevokedSerial + ":" + serial
		}
		kind, name, prefixed := strings.Cut(which, ":")
		r := catalog.Revocation{Kind: kind, Name: name}
		switch {
		case !missing || !prefixed:
			if err := refuseDirectory(which); err != nil {
				return nil, err
			}
			if r, err = revocationInFile(which); err != nil {
				return nil, cmdline.Usagef(hint)("%s: %v", which, err)
			}
		case kind == catalog.RevokedSerial: // as openssl prints it, too
			r.Name = strings.TrimLeft(strings.ToLower(strings.ReplaceAll(name, ":", "")), "0")
		}
		if err := r.Validate(); err != nil {
			return nil, cmdline.Usagef(hint)("%v", err)
		}
		all = append(all, r)
	}
	return all, nil
}

// revocationInFile returns that of the one certificate in a PEM file that is no authority's.
func revocationInFile(path string) (catalog.Revocation, error) {
	text, err := textutil.ReadFile(path, maxAuthoritiesFile)
	if err != nil {
		return catalog.Revocation{}, err
	}
	var holders []*x509.Certificate
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil && !c.IsCA {
			holders = append(holders, c)
		}
	}
	if len(holders) != 1 {
		return catalog.Revocation{}, fmt.Errorf("want one certificate in PEM that is no authority's, found %d", len(holders))
	}
	return certauth.RevocationOf(holders[0]), nil
}

func (sh *shell) certRevoke(ctx context.Context, s *cmdline.Settings) error {
	all, err := readRevocations(s.Args)
	if err != nil {
		return err
	}
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		for _, r := range all {
			if r.Kind != catalog.RevokedKeyspace {
				continue
			}
			if _, err := c.KeyspaceSettings(ctx, r.Name); errors.Is(err, client.ErrNotFound) { // it may have been deleted, so this is no refusal
				sh.tellNotes([]string{"there is no keyspace " + r.Name + " now: check the name"})
			}
		}
		return c.eachRevocation(sh, s.Args, all, true, c.Revoke)
	})
}

func (sh *shell) certUnrevoke(ctx context.Context, s *cmdline.Settings) error {
	all, err := readRevocations(s.Args)
	if err != nil {
		return err
	}
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		known, err := c.Revocations(ctx)
		if err != nil {
			return err
		}
		for _, r := range all {
			if !slices.ContainsFunc(known, func(k catalog.Revocation) bool { return k.String() == r.String() }) {
				return fail(exitPrecondition, fmt.Errorf("%s is not revoked", r), "see what is: flotilla cert revoked")
			}
		}
		return c.eachRevocation(sh, s.Args, all, false, c.Unrevoke)
	})
}

// eachRevocation calls change for one after the other, and prints each success. args are the arguments that named them.
func (c connection) eachRevocation(sh *shell, args []string, all []catalog.Revocation, revoked bool, change func(context.Context, catalog.Revocation) error) error {
	withdrawn := false
	defer func() {
		if withdrawn {
			c.warnUnconfirmed(sh)
		}
	}()
	for i, r := range all {
		ctx, cancel := c.operation()
		err := change(ctx, r)
		if cancel(); err != nil {
			return fmt.Errorf("%s: %w", r, err)
		}
		withdrawn = revoked
		said := r.String() + " is revoked"
		if !revoked {
			said = r.String() + " is no longer revoked"
		}
		g, known := grantIn(args[i])
		if known {
			said += "\n" + g.String()
		}
		_ = sh.doneAs(c.mode, said, struct { // it never fails
			Revoked bool   `json:"revoked"`
			Which   string `json:"which"`
			grant
		}{revoked, r.String(), g})
	}
	return nil
}

// revocationResult is the JSON form of a revocation.
type revocationResult struct {
	Which string    `json:"which"`
	At    time.Time `json:"revoked_at"`
	Until time.Time `json:"until"`
	Note  string    `json:"note,omitempty"`
}

func (sh *shell) certRevoked(ctx context.Context, s *cmdline.Settings) error {
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		all, err := c.Revocations(ctx)
		if err != nil {
			return err
		}
		var results []revocationResult
		t := newTable("which", "revoked", "until", "note")
		for _, r := range all {
			x := revocationResult{r.String(), time.Unix(int64(r.At), 0).UTC(), time.Unix(int64(r.Until), 0).UTC(), r.Note}
			results = append(results, x)
			t.row(x.Which, x.At.Format(time.RFC3339), x.Until.Format(time.DateOnly), orDash(x.Note))
		}
		return eachOr(sh, c.mode, results, t)
	})
}

const unconfirmedNext = "a node that runs and is cut off may still let the clients in: stop it, or reconnect it and run `flotilla cluster confirm`"

func (sh *shell) clusterConfirm(ctx context.Context, s *cmdline.Settings) error {
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		r, err := ops.Confirm.Call(ctx, c, ops.None{})
		if err != nil {
			return err
		}
		if len(r.Unconfirmed) > 0 {
			return fail(exitUnhealthy, errors.New("not confirmed by "+survey.Names("node", r.Unconfirmed)), unconfirmedNext)
		}
		return sh.doneAs(c.mode, "all nodes know of all changes", map[string]bool{"confirmed": true})
	})
}

// warnUnconfirmed follows a change that takes access away, and names the nodes that may not know of it. The change holds either way,
// so the exit code stays.
func (c connection) warnUnconfirmed(sh *shell) {
	ctx, cancel := c.operation()
	defer cancel()
	switch r, err := ops.Confirm.Call(ctx, c, ops.None{}); {
	case errors.Is(err, client.ErrUsage): // the nodes are older than 0.4, and stop by themselves when they are cut off
	case err != nil:
		sh.tellNotes([]string{"warning: no node has confirmed this (" + escape.Line(err.Error()) + "): run `flotilla cluster confirm`"})
	case len(r.Unconfirmed) > 0:
		sh.tellNotes([]string{"warning: not confirmed by " + survey.Names("node", r.Unconfirmed) + "; " + unconfirmedNext})
	}
}
