package keyspace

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

	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/util/pemfile"
	"flotilla/quictransport/pki"

	"github.com/urfave/cli/v2"
)

// accessCommands returns the subcommands of "flotilla keyspace" that control who may use a
// keyspace. Besides the certificates of the cluster's own CA, a keyspace can accept those of other
// CAs, which it is said to trust. An open keyspace also admits clients without a certificate.
//
// A command that changes rights describes the change in a shell.Loss, which is the content of a
// confirmation prompt. Connection.ConfirmAndRun shows it, asks the user if necessary, and then
// makes the change.
func accessCommands(sh *shell.Shell) []*cli.Command {
	setOpen := func(open bool) cli.ActionFunc {
		return cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
			return keyspaceSetOpen(ctx, sh, s, open)
		})
	}
	return []*cli.Command{
		{
			Name:      "trust",
			ArgsUsage: "NAME FILE...",
			Usage:     "accept client certificates of the CAs in a FILE; - is standard input",
			Flags: append(connect.Flags(),
				cmdline.Toggle("move-clients", "also route these CAs' clients here if they name no keyspace, whichever keyspace they reach now"),
				cmdline.Toggle("no-home", "also refuse these CAs' clients at every keyspace if they name none"),
				cmdline.Toggle("dry-run", "only show what would change for the clients of other keyspaces"),
				shell.YesFlag()),
			Action: sh.Action(keyspaceTrust),
		},
		{
			Name:      "distrust",
			ArgsUsage: "NAME WHICH...",
			Usage:     "stop trusting a CA, and close its clients' connections; WHICH is a file, a fingerprint or all",
			Flags:     connect.Flags(),
			Action:    sh.Action(keyspaceDistrust),
		},
		{
			Name:      "open",
			ArgsUsage: "NAME...",
			Usage:     "admit clients without a certificate while Auth is off",
			Flags:     connect.Flags(shell.YesFlag()),
			Action:    setOpen(true),
		},
		{
			Name:      "close",
			ArgsUsage: "NAME...",
			Usage:     "undo open, and disconnect the clients that have not logged in",
			Flags:     connect.Flags(shell.YesFlag()),
			Action:    setOpen(false),
		},
		{
			Name:      "access",
			ArgsUsage: "NAME",
			Usage:     "show whether a keyspace is open, and which CAs it trusts",
			Flags:     connect.Flags(),
			Action:    sh.Action(keyspaceAccess),
		},
		{
			Name:      "forget",
			ArgsUsage: "NAME",
			Usage:     "release the host name of a deleted keyspace; clients that dial it are no longer refused",
			Flags: append(connect.Flags(), cmdline.Toggle(
				"yes", "confirm; required without a terminal",
			)),
			Action: sh.Action(keyspaceForget),
		},
	}
}

// caResult is the JSON form of a CA.
type caResult struct {
	Fingerprint string    `json:"fingerprint"`
	Subject     string    `json:"subject"`
	Expires     time.Time `json:"expires"`
}

func fingerprintOf(c *x509.Certificate) string {
	sum := sha256.Sum256(c.Raw)
	return hex.EncodeToString(sum[:])
}

// caResults returns certs in both forms of output: for JSON, and as a table.
func caResults(certs []*x509.Certificate) ([]caResult, *shell.Table) {
	results := []caResult{}
	t := shell.NewTable("fingerprint", "expires", "subject")
	for _, c := range certs {
		r := caResult{fingerprintOf(c), c.Subject.String(), c.NotAfter.UTC()}
		results = append(results, r)
		t.Row(r.Fingerprint[:16], r.Expires.Format(time.DateOnly), r.Subject)
	}
	return results, t
}

// readCAFile returns the contents of a file, or of standard input if path is "-".
func readCAFile(sh *shell.Shell, path string) ([]byte, error) {
	in := sh.In
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	file, err := io.ReadAll(io.LimitReader(in, shell.MaxCAFileBytes+1))
	if len(file) > shell.MaxCAFileBytes {
		return nil, invalidCAFile("%s: it has more than %d bytes", path, shell.MaxCAFileBytes)
	}
	return file, err
}

// invalidCAFile makes the usage error for a wrong file of CAs. It is called like fmt.Errorf.
var invalidCAFile = cmdline.Usagef(
	"give the certificate of the CA that signed the clients' certificates, in PEM or DER")

// readCAs returns the CAs in the file that readCAFile reads. It prints a warning for each
// certificate in the file that cannot be used as a CA.
func readCAs(sh *shell.Shell, path string) ([]*x509.Certificate, error) {
	file, err := readCAFile(sh, path)
	if err != nil {
		return nil, err
	}

	cas, skipped, err := pki.ParseAuthorities(file)
	if err != nil {
		return nil, invalidCAFile("%s: %v", path, err)
	}

	for _, why := range skipped {
		fmt.Fprintln(sh.Err, "flotilla: left out:", escape.Line(why.Error()))
	}
	return cas, nil
}

// keyspaceTrust makes a keyspace accept the client certificates of some CAs.
//
// Several keyspaces may trust the same CA, so new trust can change what the clients of other
// keyspaces reach. keyspaceTrust therefore first asks the cluster for a plan for each CA, whose
// warnings describe such effects. They go into Loss.Rights. ConfirmAndRun prints them, and has the
// user confirm before it makes the change.
func keyspaceTrust(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	var all []*x509.Certificate
	for _, path := range s.Args[1:] {
		cas, err := readCAs(sh, path)
		if err != nil {
			return err
		}
		// Add the CAs that no earlier file had.
		all = append(all, slices.DeleteFunc(cas, func(c *x509.Certificate) bool {
			return slices.ContainsFunc(all, c.Equal)
		})...)
	}

	move, noHome := s.On("move-clients"), s.On("no-home")
	if move && noHome {
		s.Refuse("give either --move-clients or --no-home")
	}
	choice := certauth.ChoiceOf(move, noHome)
	dryRun := s.On("dry-run")
	yes := s.On("yes")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		err := c.About(sh, yes || dryRun, name)
		if err != nil {
			return err
		}
		warnings := []string{}
		for _, ca := range all {
			plan, err := ops.PlanTrust.Call(ctx, c, ops.TrustRequest{
				Keyspace:  name,
				Authority: ca.Raw,
				Move:      move,
				NoHome:    noHome,
			})
			if err != nil {
				return err
			}
			// The node takes a keyspace that trusts the CA of a resource for one of its shards.
			if choice == certauth.KeepHome && certauth.MadeByController(ca) && len(plan.Warnings) > 0 {
				return exit.New(exit.Refused, fmt.Errorf("%.60q is the CA of a Keyspace resource", ca.Subject),
					"nothing was changed; give that resource a shard, or add --no-home or --move-clients")
			}
			warnings = append(warnings, plan.Warnings...)
		}

		if choice == certauth.KeepHome {
			if err := refuseUnchosen(ctx, c, name, all); err != nil {
				return err
			}
		}

		if dryRun {
			sh.Warn(warnings)
			return sh.Show(c.Mode, "nothing was changed", map[string]any{"name": name, "warnings": warnings})
		}

		loss := shell.Loss{
			Question: "Have keyspace " + name + " trust them?",
			Rights:   warnings,
			Yes:      yes,
		}
		err = c.ConfirmAndRun(sh, loss, func(ctx context.Context) error {
			return trust(ctx, c, name, all, choice)
		})
		if err != nil {
			return err
		}
		return printChangedCAs(sh, c.Mode, name, "trusted", all)
	})
}

// refuseUnchosen fails if the keyspace would share the clients of cas with another, and nobody has
// chosen where they go. The node refuses that too, but only after the user has confirmed it.
func refuseUnchosen(ctx context.Context, c connect.Connection, name string, cas []*x509.Certificate) error {
	want := ops.DeclaredKeyspace{Name: name}
	for _, ca := range cas {
		want.Trust = append(want.Trust, ops.TrustedCA{DER: ca.Raw})
	}
	d, err := ops.Describe.Call(ctx, c, ops.Declaration{Keyspaces: []ops.DeclaredKeyspace{want}})
	if err != nil {
		return err
	}
	for _, k := range d.Keyspaces {
		if refusal := certauth.Refusal(name, k.Unchosen); refusal != "" {
			return exit.New(exit.Refused, errors.New(refusal), "nothing was changed")
		}
	}
	return nil
}

// trust makes the keyspace trust cas, and stores the choice of where their clients go if they name
// no keyspace.
func trust(
	ctx context.Context,
	c connect.Connection,
	name string,
	cas []*x509.Certificate,
	choice certauth.Choice,
) error {
	if choice == certauth.KeepHome {
		return c.TrustAuthorities(ctx, name, cas...)
	}
	for _, ca := range cas {
		q := ops.TrustRequest{Keyspace: name, Authority: ca.Raw, NoHome: choice == certauth.NoHome}
		if _, err := ops.MoveClients.Call(ctx, c, q); err != nil {
			return err
		}
	}
	return nil
}

// keyspaceForget releases the name of a deleted keyspace. Until then, the cluster refuses clients
// that dial the host name of that keyspace. Afterwards they may reach another one, so the command
// always asks for confirmation (Strict).
func keyspaceForget(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	loss := shell.Loss{
		Question: "Forget the name " + name + "?", Strict: true, Yes: s.On("yes"),
		Rights: []string{
			"clients that still dial the host name of " + name + " may then read and write another keyspace",
		},
	}
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		err := c.About(sh, loss.Yes, name)
		if err != nil {
			return err
		}
		return c.ConfirmAndRun(sh, loss, func(ctx context.Context) error {
			if _, err := ops.ForgetName.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name}); err != nil {
				return err
			}
			return sh.ShowDone(c.Mode, "the name "+name+" is forgotten", map[string]any{
				"name":      name,
				"forgotten": true,
			})
		})
	})
}

// printChangedCAs prints the CAs that a command has changed. state is "trusted" or "distrusted".
func printChangedCAs(sh *shell.Shell, mode, name, state string, certs []*x509.Certificate) error {
	results, t := caResults(certs)
	message := fmt.Sprintf("%s by keyspace %s: %d", state, name, len(certs))
	return sh.Done(message, func() error {
		return sh.Show(mode, message+"\n"+t.String(), map[string]any{"name": name, state: results})
	})
}

// fingerprintLike matches a fingerprint or its beginning, once it is in lower case and without the
// colons that openssl prints.
var fingerprintLike = regexp.MustCompile(`^[0-9a-f]{8,64}$`)

// selectCAs returns those of the CAs in accepted that selector, an argument of "keyspace distrust",
// stands for. It is the beginning of a fingerprint if it looks like one and no file has that name.
// Otherwise it is a file.
//
// The fingerprint, or each certificate in the file, must match a CA. Otherwise a mistyped argument,
// or an intermediate CA whose root stays trusted, would look as if access had been taken away.
func selectCAs(sh *shell.Shell, selector string, accepted []*x509.Certificate) ([]*x509.Certificate, error) {
	var found []*x509.Certificate
	add := func(what string, matches func(*x509.Certificate) bool) error {
		if !slices.ContainsFunc(accepted, matches) {
			return exit.New(exit.Precondition, fmt.Errorf("the keyspace trusts no CA that matches %s", what),
				"nothing was changed; see which it trusts, and give their fingerprints: flotilla keyspace access NAME")
		}
		for _, ca := range accepted {
			if matches(ca) {
				found = append(found, ca)
			}
		}
		return nil
	}

	prefix := strings.ToLower(strings.ReplaceAll(selector, ":", ""))
	_, statErr := os.Stat(selector)
	if fingerprintLike.MatchString(prefix) && errors.Is(statErr, os.ErrNotExist) {
		err := add(selector, func(ca *x509.Certificate) bool { return strings.HasPrefix(fingerprintOf(ca), prefix) })
		return found, err
	}

	file, err := readCAFile(sh, selector)
	if err != nil {
		return nil, err
	}
	inFile, err := pemfile.CertificatesOrDER(file)
	if err != nil {
		return nil, invalidCAFile("%s: %v", selector, err)
	}
	for _, c := range inFile {
		// Compare the keys: a renewed certificate with the same key accepts the same clients.
		err := add(fmt.Sprintf("%.100q in %s", c.Subject, selector), func(ca *x509.Certificate) bool {
			return slices.Equal(ca.RawSubjectPublicKeyInfo, c.RawSubjectPublicKeyInfo)
		})
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// keyspaceDistrust withdraws a keyspace's trust in the CAs that the arguments select. It never asks
// for confirmation.
func keyspaceDistrust(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		access, err := c.KeyspaceAccess(ctx, name)
		if err != nil {
			return err
		}

		// The keyspace also accepts certificates from the CAs of other flotilla clusters.
		accepted := slices.Clone(access.Authorities)
		for _, issuer := range c.IssuersOf(ctx, name) {
			if ca, err := x509.ParseCertificate([]byte(issuer.CA)); err == nil {
				accepted = append(accepted, ca)
			}
		}

		var gone []*x509.Certificate
		var fingerprints [][sha256.Size]byte
		for _, selector := range s.Args[1:] {
			named := accepted
			if selector != "all" {
				named, err = selectCAs(sh, selector, accepted)
				if err != nil {
					return err
				}
			}
			for _, a := range named {
				if !slices.ContainsFunc(gone, a.Equal) {
					gone = append(gone, a)
					fingerprints = append(fingerprints, sha256.Sum256(a.Raw))
				}
			}
		}

		if slices.Contains(s.Args[1:], "all") {
			// nil means all CAs, including any that the answering node has not heard of yet.
			fingerprints = nil
		}
		// Get the warnings that "flotilla apply" would give for trusting only the remaining CAs.
		// planChange makes that plan, and WarnAfter has its warnings printed after the change,
		// without a question.
		kept := slices.DeleteFunc(access.Authorities, func(ca *x509.Certificate) bool {
			return slices.ContainsFunc(gone, ca.Equal)
		})
		loss := connect.WarnAfter(planChange(c, declared.Keyspace{Trust: declared.CAsOf(kept)}, name))
		err = c.ConfirmAndRun(sh, loss, func(ctx context.Context) error {
			return c.DistrustAuthorities(ctx, name, fingerprints...)
		})
		if err != nil {
			return err
		}
		// After the result, warn of nodes that have not confirmed the change.
		defer c.WarnUnconfirmed(sh)
		return printChangedCAs(sh, c.Mode, name, "distrusted", gone)
	})
}

func openOrClosed(open bool) string {
	if open {
		return "open"
	}
	return "closed"
}

func keyspaceAccess(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		access, err := c.KeyspaceAccess(ctx, name)
		if err != nil {
			return err
		}

		results, t := caResults(access.Authorities)
		message := fmt.Sprintf("keyspace %s is %s; trusted authorities: %d",
			name, openOrClosed(access.Open), len(results))
		result := map[string]any{"name": name, "open": access.Open, "trusted": results}
		if access.Suspended {
			message = message + "; it is suspended"
			result["suspended"] = true
		}
		if t.HasRows() {
			message += "\n" + t.String()
		}

		if clusters := issuingClusters(ctx, c, name); len(clusters) > 0 {
			message += "\nit also accepts the certificates that were issued for it by " +
				survey.Names("cluster", clusters)
			result["issuers"] = clusters
		}
		return sh.Show(c.Mode, message, result)
	})
}

// issuingClusters returns the names of the clusters whose certificates a keyspace accepts.
func issuingClusters(ctx context.Context, c connect.Connection, name string) (clusters []string) {
	for _, issuer := range c.IssuersOf(ctx, name) {
		clusters = append(clusters, issuer.Cluster)
	}
	return slices.Compact(clusters)
}
