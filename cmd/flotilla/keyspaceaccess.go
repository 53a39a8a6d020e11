package main

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
)

// maxAuthoritiesFile bounds what is read of a file. It is above the limit of pki.ParseAuthorities, which reports a file that is too large.
const maxAuthoritiesFile = 1 << 20

// accessCommands are the subcommands of keyspace that say who may come in.
func accessCommands(sh *shell) []*cli.Command {
	setOpen := func(open bool) cli.ActionFunc {
		return cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error { return sh.keyspaceSetOpen(ctx, s, open) })
	}
	return []*cli.Command{
		{
			Name: "trust", ArgsUsage: "NAME FILE...", Usage: "accept client certificates of the CAs in a FILE; - is standard input",
			Flags: append(clientFlags(),
				cmdline.Toggle("move-clients", "also take over those of their clients that name no keyspace, wherever they land now"),
				cmdline.Toggle("dry-run", "only show what would change for the clients of other keyspaces"),
				yesFlag()),
			Action: cmdline.Action(sh.keyspaceTrust),
		},
		{
			Name: "distrust", ArgsUsage: "NAME WHICH...", Usage: "take trust back and cut its connections; WHICH is a file, a fingerprint or all",
			Flags: clientFlags(), Action: cmdline.Action(sh.keyspaceDistrust),
		},
		{
			Name: "open", ArgsUsage: "NAME...", Usage: "let anyone without a certificate in while the keyspace has Auth off",
			Flags: clientFlags(yesFlag()), Action: setOpen(true),
		},
		{Name: "close", ArgsUsage: "NAME...", Usage: "undo open, and cut the clients that have not logged in", Flags: clientFlags(yesFlag()), Action: setOpen(false)},
		{
			Name: "access", ArgsUsage: "NAME", Usage: "show whether a keyspace is open, and which CAs it trusts",
			Flags: clientFlags(), Action: cmdline.Action(sh.keyspaceAccess),
		},
		{
			Name: "forget", ArgsUsage: "NAME", Usage: "stop refusing the clients that dial the host name of a deleted keyspace",
			Flags:  append(clientFlags(), cmdline.Toggle("yes", "confirm; needed where there is no terminal to ask on")),
			Action: cmdline.Action(sh.keyspaceForget),
		},
	}
}

// authorityResult is the JSON form of an authority.
type authorityResult struct {
	Fingerprint string    `json:"fingerprint"`
	Subject     string    `json:"subject"`
	Expires     time.Time `json:"expires"`
}

func fingerprintOf(c *x509.Certificate) string {
	sum := sha256.Sum256(c.Raw)
	return hex.EncodeToString(sum[:])
}

func authorityResults(certs []*x509.Certificate) ([]authorityResult, *table) {
	results, t := []authorityResult{}, newTable("fingerprint", "expires", "subject")
	for _, c := range certs {
		r := authorityResult{fingerprintOf(c), c.Subject.String(), c.NotAfter.UTC()}
		results = append(results, r)
		t.row(r.Fingerprint[:16], r.Expires.Format(time.DateOnly), r.Subject)
	}
	return results, t
}

// readAuthorities returns the authorities in a file, and warns of the certificates that it leaves out.
func (sh *shell) readAuthorities(path string) ([]*x509.Certificate, error) {
	in := sh.in
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	file, err := io.ReadAll(io.LimitReader(in, maxAuthoritiesFile))
	if err != nil {
		return nil, err
	}
	authorities, skipped, err := pki.ParseAuthorities(file)
	if err != nil {
		return nil, cmdline.Usagef("give the certificate of the authority that signed the clients', in PEM or DER")("%s: %v", path, err)
	}
	for _, why := range skipped {
		fmt.Fprintln(sh.err, "flotilla: left out:", escape.Line(why.Error()))
	}
	return authorities, nil
}

func (sh *shell) keyspaceTrust(ctx context.Context, s *cmdline.Settings) error {
	name := readKeyspaceNames(s, 1)[0]
	var all []*x509.Certificate
	for _, path := range s.Args[1:] {
		authorities, err := sh.readAuthorities(path)
		if err != nil {
			return err
		}
		all = append(all, slices.DeleteFunc(authorities, func(c *x509.Certificate) bool { return slices.ContainsFunc(all, c.Equal) })...)
	}
	move, dryRun, yes := s.On("move-clients"), s.On("dry-run"), s.On("yes")
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		warnings := []string{}
		for _, ca := range all {
			plan, err := ops.PlanTrust.Call(ctx, c, ops.Trusting{Keyspace: name, Authority: ca.Raw, Move: move})
			if errors.Is(err, client.ErrUsage) && !move && !dryRun { // the nodes are older than 0.4
				break
			} else if err != nil {
				return err
			}
			warnings = append(warnings, plan.Warnings...)
		}
		if dryRun {
			sh.warn(warnings)
			return sh.show(c.mode, "nothing was changed", map[string]any{"name": name, "warnings": warnings})
		}
		l := loss{question: "Have keyspace " + name + " trust them?", rights: warnings, yes: yes}
		if err := c.giveUp(sh, l, func(ctx context.Context) error { return c.trust(ctx, name, all, move) }); err != nil {
			return err
		}
		return sh.doneWithAuthorities(c.mode, name, "trusted", all)
	})
}

func (c connection) trust(ctx context.Context, name string, authorities []*x509.Certificate, move bool) error {
	if err := c.TrustAuthorities(ctx, name, authorities...); err != nil || !move {
		return err
	}
	for _, ca := range authorities {
		if _, err := ops.MoveClients.Call(ctx, c, ops.Trusting{Keyspace: name, Authority: ca.Raw}); err != nil {
			return err
		}
	}
	return nil
}

func (sh *shell) keyspaceForget(ctx context.Context, s *cmdline.Settings) error {
	name := readKeyspaceNames(s, 1)[0]
	l := loss{
		question: "Forget the name " + name + "?", strict: true, yes: s.On("yes"),
		rights: []string{"clients that still dial the host name of " + name + " may then read and write another keyspace"},
	}
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		return c.giveUp(sh, l, func(ctx context.Context) error {
			if _, err := ops.ForgetName.Call(ctx, c, ops.EntryRequest{Keyspace: name}); err != nil {
				return err
			}
			return sh.doneAs(c.mode, "the name "+name+" is forgotten", map[string]any{"name": name, "forgotten": true})
		})
	})
}

func (sh *shell) doneWithAuthorities(mode, name, state string, certs []*x509.Certificate) error {
	results, t := authorityResults(certs)
	said := fmt.Sprintf("%s by keyspace %s: %d", state, name, len(certs))
	return sh.done(said, func() error { return sh.show(mode, said+"\n"+t.String(), map[string]any{"name": name, state: results}) })
}

// fingerprintLike matches a fingerprint or its beginning, once it is in lower case and without the colons that openssl prints.
var fingerprintLike = regexp.MustCompile(`^[0-9a-f]{8,64}$`)

// namedAuthorities returns those among trusted that an argument of distrust names. To name none is an error, because a mistake must not
// look as if access had been taken away.
func (sh *shell) namedAuthorities(which string, trusted []*x509.Certificate) ([]*x509.Certificate, error) {
	prefix := strings.ToLower(strings.ReplaceAll(which, ":", ""))
	named := func(c *x509.Certificate) bool { return strings.HasPrefix(fingerprintOf(c), prefix) }
	if which == "all" {
		return trusted, nil
	}
	if _, err := os.Stat(which); !fingerprintLike.MatchString(prefix) || !errors.Is(err, os.ErrNotExist) {
		inFile, err := sh.readAuthorities(which)
		if err != nil {
			return nil, err
		}
		named = func(c *x509.Certificate) bool { // a renewed certificate with the same key accepts the same clients
			return slices.ContainsFunc(inFile, func(f *x509.Certificate) bool {
				return slices.Equal(f.RawSubjectPublicKeyInfo, c.RawSubjectPublicKeyInfo)
			})
		}
	}
	found := slices.DeleteFunc(slices.Clone(trusted), func(c *x509.Certificate) bool { return !named(c) })
	if len(found) == 0 {
		return nil, fail(exitPrecondition, fmt.Errorf("the keyspace trusts no authority like %s", which), "see which it trusts: flotilla keyspace access NAME")
	}
	return found, nil
}

func (sh *shell) keyspaceDistrust(ctx context.Context, s *cmdline.Settings) error {
	name := readKeyspaceNames(s, 1)[0]
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		access, err := c.KeyspaceAccess(ctx, name)
		if err != nil {
			return err
		}
		var gone []*x509.Certificate
		var fingerprints [][sha256.Size]byte
		for _, which := range s.Args[1:] {
			named, err := sh.namedAuthorities(which, access.Authorities)
			if err != nil {
				return err
			}
			for _, a := range named {
				if !slices.Contains(gone, a) {
					gone, fingerprints = append(gone, a), append(fingerprints, sha256.Sum256(a.Raw))
				}
			}
		}
		if slices.Contains(s.Args[1:], "all") {
			fingerprints = nil // also those that the node which was asked has not heard of
		}
		if err := c.DistrustAuthorities(ctx, name, fingerprints...); err != nil {
			return err
		}
		defer c.warnUnconfirmed(sh)
		return sh.doneWithAuthorities(c.mode, name, "distrusted", gone)
	})
}

func (sh *shell) keyspaceSetOpen(ctx context.Context, s *cmdline.Settings, open bool) error {
	names, yes := readKeyspaceNames(s, len(s.Args)), s.On("yes")
	verb, describe := "Close ", effectOfClose
	if open {
		verb, describe = "Open ", effectOfOpen
	}
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		if err := sh.announce(c.base, verb+list(names)+"?", c.effects(describe, names...), yes); err != nil {
			return err
		}
		return c.eachKeyspace(sh, names, openOrClosed(open), func(ctx context.Context, r *keyspaceResult) error {
			r.Open = &open
			return c.SetKeyspaceOpen(ctx, r.Name, open)
		})
	})
}

func openOrClosed(open bool) string {
	if open {
		return "open"
	}
	return "closed"
}

func (sh *shell) keyspaceAccess(ctx context.Context, s *cmdline.Settings) error {
	name := readKeyspaceNames(s, 1)[0]
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		access, err := c.KeyspaceAccess(ctx, name)
		if err != nil {
			return err
		}
		results, t := authorityResults(access.Authorities)
		said := fmt.Sprintf("keyspace %s is %s; trusted authorities: %d", name, openOrClosed(access.Open), len(results))
		result := map[string]any{"name": name, "open": access.Open, "trusted": results}
		if access.Suspended {
			said, result["suspended"] = said+"; it is suspended", true
		}
		if t.hasRows() {
			said += "\n" + t.String()
		}
		return sh.show(c.mode, said, result)
	})
}
