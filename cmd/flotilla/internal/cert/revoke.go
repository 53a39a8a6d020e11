package cert

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/util/certlife"
	"flotilla/internal/util/pemfile"
	"flotilla/internal/util/textutil"

	"github.com/urfave/cli/v2"
)

// revokeCommands returns the subcommands of `flotilla cert` that manage revocations, and so talk to
// a cluster. A revocation is a record in the cluster's catalog that makes all nodes refuse one
// certificate, or all certificates of one keyspace.
func revokeCommands(sh *shell.Shell) []*cli.Command {
	const each = "how long to try for each certificate, a `DURATION`"
	return []*cli.Command{
		{
			Name:      "revoke",
			ArgsUsage: "WHICH...",
			Usage:     "have all nodes refuse certificates; WHICH is a file, a serial or keyspace:NAME",
			Flags:     connect.FlagsWithTimeoutHelp(each),
			Action:    sh.Action(certRevoke),
		},
		{
			Name:   "revoked",
			Usage:  "list the revocations in force",
			Flags:  connect.Flags(),
			Action: sh.Action(certRevoked),
		},
		{
			Name:      "unrevoke",
			ArgsUsage: "WHICH...",
			Usage:     "undo revocations",
			Flags:     connect.FlagsWithTimeoutHelp(each),
			Action:    sh.Action(certUnrevoke),
		},
	}
}

// serialLike matches an argument that is taken as a serial even without the prefix "serial:". It
// must have at least 16 hex digits, so that a mistyped file name such as "cafe" revokes nothing.
var serialLike = regexp.MustCompile(`^(?i)[0-9a-f]{16,}$|^[0-9a-f]{2}(:[0-9a-f]{2}){7,}$`)

// ReadRevocations returns a revocation for each argument. An argument is the path of a certificate
// file, a serial number, or KIND:NAME, such as keyspace:NAME or serial:HEX. If a file with the
// argument's name exists, the argument always means that file.
func ReadRevocations(args []string) (all []catalog.Revocation, _ error) {
	for _, arg := range args {
		r, err := readRevocation(arg)
		if err != nil {
			return nil, err
		}
		if err := r.Validate(); err != nil {
			return nil, invalidRevocation("%v", err)
		}
		all = append(all, r)
	}
	return all, nil
}

// invalidRevocation makes the usage error for a wrong argument. It is called like fmt.Errorf.
var invalidRevocation = cmdline.Usagef(
	"give a certificate's file, its serial from 'flotilla cert inspect', or keyspace:NAME")

// readRevocation interprets one argument of ReadRevocations.
func readRevocation(arg string) (catalog.Revocation, error) {
	if _, err := os.Stat(arg); !errors.Is(err, os.ErrNotExist) {
		return readRevocationFile(arg)
	}

	// Accept a bare serial, and "serial=HEX" as openssl prints it.
	if serial := strings.TrimPrefix(arg, "serial="); serialLike.MatchString(serial) {
		// 64 hex digits cannot be a serial, which has at most 20 bytes.
		if len(strings.ReplaceAll(serial, ":", "")) == 2*sha256.Size {
			return catalog.Revocation{}, invalidRevocation("%s is a SHA-256 fingerprint, not a serial", arg)
		}
		return revocationOfSerial(serial), nil
	}

	kind, name, hasKind := strings.Cut(arg, ":")
	switch {
	case !hasKind:
		return readRevocationFile(arg) // This reports that the file is missing.
	case kind == catalog.RevokedSerial:
		return revocationOfSerial(name), nil
	}
	return catalog.Revocation{Kind: kind, Name: name}, nil
}

// revocationOfSerial also accepts openssl's spelling, with colons, capitals and leading zeros.
func revocationOfSerial(serial string) catalog.Revocation {
	digits := strings.ToLower(strings.ReplaceAll(serial, ":", ""))
	return catalog.Revocation{Kind: catalog.RevokedSerial, Name: strings.TrimLeft(digits, "0")}
}

// readRevocationFile returns a revocation for the certificate in a PEM file.
func readRevocationFile(path string) (catalog.Revocation, error) {
	if err := refuseDirectory(path); err != nil {
		return catalog.Revocation{}, err
	}
	leaf, err := leafInFile(path)
	if err != nil {
		return catalog.Revocation{}, invalidRevocation("%s: %v", path, err)
	}
	return certauth.RevocationOf(leaf), nil
}

// leafInFile returns the certificate in a PEM file. Besides the CAs of its chain, the file must
// hold no other, because that one would go on working after the command has succeeded.
func leafInFile(path string) (*x509.Certificate, error) {
	text, err := textutil.ReadFile(path, shell.MaxCAFileBytes)
	if err != nil {
		return nil, err
	}
	certs, err := pemfile.Certificates([]byte(text))
	if err != nil {
		return nil, err
	}
	leaves := slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool { return c.IsCA })
	if len(leaves) != 1 {
		return nil, fmt.Errorf("want one certificate in PEM that is not a CA's, found %d", len(leaves))
	}

	// A client's certificate can be marked as a CA too, which is what `openssl req -x509` does.
	for _, ca := range certs {
		isIssuedByIt := func(c *x509.Certificate) bool {
			return !c.Equal(ca) && bytes.Equal(c.RawIssuer, ca.RawSubject)
		}
		if ca.IsCA && !slices.ContainsFunc(certs, isIssuedByIt) {
			return nil, fmt.Errorf("the CA %.100q has issued no other certificate in the file, and cannot be revoked: "+
				"take it out, and shut its clients out with `flotilla keyspace distrust` if need be", ca.Subject)
		}
	}
	return leaves[0], nil
}

func certRevoke(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	all, err := ReadRevocations(s.Args)
	if err != nil {
		return err
	}
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		for _, r := range all {
			if r.Kind != catalog.RevokedKeyspace {
				continue
			}
			// Warn if the keyspace does not exist, since its name may be mistyped. Do not fail,
			// because the certificates of a deleted keyspace can be revoked too.
			if _, err := c.KeyspaceSettings(ctx, r.Name); errors.Is(err, client.ErrNotFound) {
				sh.PrintNotes([]string{"there is no keyspace " + r.Name + " now: check the name"})
			}
		}
		if err := changeRevocations(c, sh, s.Args, all, true, c.Revoke); err != nil {
			return err
		}
		// The question may take seconds in a large cluster, for which no revocation should wait.
		if mayBeRenewed(ctx, c, s.Args, all) {
			sh.WarnOnce(connect.RenewalEscapes)
		}
		return nil
	})
}

// mayBeRenewed reports whether another CA may renew a certificate that is revoked. args[i] is the
// argument that named all[i]. Only a file shows who has issued the certificate.
func mayBeRenewed(ctx context.Context, c connect.Connection, args []string, all []catalog.Revocation) bool {
	hasUnknownIssuer := false
	for i, r := range all {
		isRenewed := false
		switch leaf := leafInRegularFile(args[i]); {
		case leaf != nil:
			isRenewed = !certlife.IsFromFlotilla(leaf)
		case r.Kind == catalog.RevokedKeyspace:
			isRenewed = c.RenewalWarnings(ctx, r.Name) != nil
		case r.Kind == catalog.RevokedForeign:
			isRenewed = true
		default:
			hasUnknownIssuer = true
		}
		if isRenewed {
			return true
		}
	}
	// After a failover, a serial may be that of a certificate from the former site.
	return hasUnknownIssuer && c.RenewalWarningsOfAll(ctx) != nil
}

// leafInRegularFile returns the certificate in the file at path, or nil. It leaves a pipe alone,
// which cannot be read a second time.
func leafInRegularFile(path string) *x509.Certificate {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return nil
	}
	leaf, _ := leafInFile(path)
	return leaf
}

func certUnrevoke(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	all, err := ReadRevocations(s.Args)
	if err != nil {
		return err
	}

	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		known, err := c.Revocations(ctx)
		if err != nil {
			return err
		}
		for _, r := range all {
			if _, found := certauth.Revocations(known).Find(r.Kind, r.Name); !found {
				return exit.New(
					exit.Precondition,
					fmt.Errorf("%s is not revoked", r),
					"see what is revoked: flotilla cert revoked",
				)
			}
		}
		if err := checkNoneStaysRevoked(known, s.Args, all); err != nil {
			return err
		}
		return changeRevocations(c, sh, s.Args, all, false, c.Unrevoke)
	})
}

// checkNoneStaysRevoked fails if a certificate would still be refused once the revocations in
// undone are taken from known. args[i] is the argument that named undone[i]. Only a file shows the
// certificate's keyspace.
func checkNoneStaysRevoked(known []catalog.Revocation, args []string, undone []catalog.Revocation) error {
	left := slices.DeleteFunc(slices.Clone(known), func(r catalog.Revocation) bool {
		return slices.ContainsFunc(undone, func(u catalog.Revocation) bool { return u.Compare(r) == 0 })
	})
	for _, arg := range args {
		if leaf := leafInRegularFile(arg); leaf != nil && certauth.IsRevoked(left, leaf) {
			return exit.New(
				exit.Precondition,
				fmt.Errorf("%s would stay revoked, together with all certificates of its keyspace", arg),
				"issue a new certificate: flotilla cert client",
			)
		}
	}
	return nil
}

// changeRevocations calls change for each revocation in turn, and prints each success. args[i] is
// the argument that named all[i]. revoked is true if change revokes, and false if it undoes a
// revocation.
func changeRevocations(
	c connect.Connection,
	sh *shell.Shell,
	args []string,
	all []catalog.Revocation,
	revoked bool,
	change func(context.Context, catalog.Revocation) error,
) error {
	// Once anything is revoked, ask all nodes at the end whether they have applied the change, and
	// warn of those that do not confirm it. Do so even if a later revocation fails.
	accessRemoved := false
	defer func() {
		if accessRemoved {
			c.WarnUnconfirmed(sh)
		}
	}()

	for i, r := range all {
		ctx, cancel := c.OperationContext()
		err := change(ctx, r)
		cancel()
		if err != nil {
			return fmt.Errorf("%s: %w", r, err)
		}

		accessRemoved = revoked
		message := r.String() + " is revoked"
		if !revoked {
			message = r.String() + " is no longer revoked"
		}

		// If the argument was a file, describe the certificate in it too.
		summary, known := summaryInFile(args[i])
		if known {
			message += "\n" + summary.String()
		}

		_ = sh.ShowDone(c.Mode, message, struct { // ShowDone never fails
			Revoked bool   `json:"revoked"`
			Which   string `json:"which"`
			certSummary
		}{revoked, r.String(), summary})
	}
	return nil
}

// revocationResult is the JSON form of a revocation. Until is when the revoked certificates expire.
type revocationResult struct {
	Which string    `json:"which"`
	At    time.Time `json:"revoked_at"`
	Until time.Time `json:"until"`
	Note  string    `json:"note,omitempty"`
}

// shownKeyspaces is the maximum number of revocations of whole keyspaces that are shown on a
// terminal. A cluster may have one for each deleted keyspace, and they would bury the other
// revocations.
const shownKeyspaces = 100

// withLatestKeyspaces returns the revocations to show, sorted, and how many it has left out. Of the
// revocations of whole keyspaces it keeps only the latest shownKeyspaces. It keeps all others.
func withLatestKeyspaces(all []catalog.Revocation) (shown []catalog.Revocation, hidden int) {
	keyspaces := 0
	newestFirst := slices.SortedStableFunc(slices.Values(all), func(a, b catalog.Revocation) int {
		return cmp.Compare(b.At, a.At)
	})
	for _, r := range newestFirst {
		if r.Kind == catalog.RevokedKeyspace {
			keyspaces++
			if keyspaces > shownKeyspaces {
				continue
			}
		}
		shown = append(shown, r)
	}
	slices.SortFunc(shown, catalog.Revocation.Compare)
	return shown, len(all) - len(shown)
}

func certRevoked(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		all, err := c.Revocations(ctx)
		if err != nil {
			return err
		}
		if sh.Terminal && !s.Given("output") {
			var hidden int
			all, hidden = withLatestKeyspaces(all)
			if hidden > 0 {
				defer sh.PrintNotes([]string{
					fmt.Sprintf("earlier revocations of keyspaces are left out: add --output table to see %d more",
						hidden),
				})
			}
		}

		var results []revocationResult
		t := shell.NewTable("which", "revoked", "until", "note")
		t.MinorIfBlank("note").Minor("revoked", "until")
		for _, r := range all {
			x := revocationResult{
				Which: r.String(),
				At:    time.Unix(int64(r.At), 0).UTC(),
				Until: time.Unix(int64(r.Until), 0).UTC(),
				Note:  r.Note,
			}
			results = append(results, x)
			t.Row(x.Which, x.At.Format(time.RFC3339), x.Until.Format(time.DateOnly), shell.OrDash(x.Note))
		}
		return shell.PrintRows(sh, c.Mode, results, t)
	})
}
