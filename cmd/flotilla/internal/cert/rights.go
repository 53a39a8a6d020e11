package cert

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/util/certlife"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
)

// oldCertificate is the certificate that --force is about to replace.
//
// `flotilla cert client` and `flotilla cert node` write a new certificate to the directory --out.
// With --force they replace one that is there, which is how a certificate is renewed. A renewal
// must not silently give the holder more rights, or take any away. So the new certificate inherits
// the old one's rights unless flags say otherwise, and the user is told of every difference.
type oldCertificate struct {
	pki.Info
	name   pki.Name
	rights pki.Rights
}

// readReplaced returns the certificate in the directory --out that --force replaces. It returns nil
// without --force, or if neither the certificate nor its key exists. It fails if one of those files
// exists but the certificate's rights cannot be read.
func readReplaced(s *cmdline.Settings, certFile, keyFile string) (*oldCertificate, error) {
	missing := func(file string) bool {
		_, err := os.Lstat(filepath.Join(s.Text("out"), file))
		return errors.Is(err, fs.ErrNotExist)
	}
	if !s.On("force") || (missing(certFile) && missing(keyFile)) {
		return nil, nil
	}
	path := filepath.Join(s.Text("out"), certFile)
	infos, _ := pki.Inspect(path) // Every error of Inspect leads to the one message below.
	for _, info := range infos {
		if name, rights, err := pki.ParseRights(info.Name); err == nil {
			return &oldCertificate{Info: info, name: name, rights: rights}, nil
		}
	}
	return nil, fmt.Errorf("%s is missing, unreadable or not flotilla's", path)
}

// applyRightsFlags returns the rights of a new client certificate. It starts from was, the rights
// of the certificate that is replaced or else all rights, and changes only what a flag mentions. An
// empty flag is an error, so that a script's unset variable cannot widen the rights.
//
// pki.Rights has three parts: a scope, a keyspace and a read-only bit. A role is a value of --role,
// and sets some of them:
//   - "all", "metrics" and "standby" fix all three parts.
//   - "keyspace" and "proxy" set the scope, which limits the certificate to the keyspace in
//     --keyspace.
//   - "read-only" sets the bit, as --read-only does. The bit can be combined with a keyspace.
func applyRightsFlags(s *cmdline.Settings, was pki.Rights) pki.Rights {
	role, rights := "", was
	if s.Given("role") {
		role = s.OneOf("role", "all", "read-only", "metrics", "keyspace", "proxy", "standby")
	}

	fixed, isFixedRole := rightsOfFixedRole(role)
	restricts := s.Given("keyspace") || s.On("read-only")
	switch {
	case isFixedRole && restricts:
		s.Invalid(s.Find("role"), "%s goes with neither --keyspace nor --read-only", role)
	case isFixedRole:
		return fixed
	case role == "":
		refuseHiddenRoleChange(s, was)
	case was.Scope == pki.ScopeMetrics || was.Scope == pki.ScopeStandby:
		// The new role replaces the old one entirely. Start from all rights, and restrict those.
		rights = pki.AllRights()
	}
	return restrictRights(s, rights, role)
}

// rightsOfFixedRole returns the rights of a role that fixes all three parts of pki.Rights. It
// reports false for any other role.
func rightsOfFixedRole(role string) (pki.Rights, bool) {
	switch role {
	case "all":
		return pki.AllRights(), true
	case "metrics":
		return pki.Rights{Scope: pki.ScopeMetrics}, true
	case "standby":
		return pki.StandbyRights(), true
	}
	return pki.Rights{}, false
}

// refuseHiddenRoleChange checks a renewal without --role. If the old certificate has the role
// standby or metrics, a flag that looks like a restriction could widen its rights, and is refused.
func refuseHiddenRoleChange(s *cmdline.Settings, was pki.Rights) {
	switch was.Scope {
	case pki.ScopeStandby:
		if s.Given("keyspace") || s.Given("read-only") {
			s.Refuse("the certificate in --out has the role standby: to change that, name another with --role")
		}
	case pki.ScopeMetrics:
		// A metrics certificate can read no keys, so read-only would be more than it had.
		if s.On("read-only") && !s.Given("keyspace") {
			s.Refuse("the certificate in --out has the role metrics: to let it read all keys, say --role read-only")
		}
	}
}

// restrictRights applies the restrictions that can be combined: read-only, and one keyspace. role
// is the value of --role, or empty.
func restrictRights(s *cmdline.Settings, rights pki.Rights, role string) pki.Rights {
	if s.Given("read-only") || role == "read-only" {
		rights.ReadOnly = s.On("read-only") || role == "read-only"
	}
	needsKeyspace := role == "keyspace" || role == "proxy"
	// --keyspace without a role limits the scope to that keyspace, except that a proxy stays
	// a proxy.
	if role == "proxy" {
		rights.Scope = pki.ScopeProxy
	} else if role == "keyspace" || (s.Given("keyspace") && rights.Scope != pki.ScopeProxy) {
		rights.Scope = pki.ScopeKeyspace
	}
	// Take the keyspace from the flag. The flag is required if the role needs a keyspace and the
	// old certificate has none.
	if s.Given("keyspace") || (needsKeyspace && rights.Keyspace == "") {
		rights.Keyspace = shell.ReadRequired(s, "keyspace")
		if err := rights.Validate(); err != nil && rights.Keyspace != "" {
			s.Invalid(s.Find("keyspace"), "%v", err)
		}
	}
	return rights
}

// requireNamedRights refuses a certificate whose rights neither --role nor --keyspace names. They
// count only on the command line, because an environment variable may have been set for another
// command. unreadable says why the certificate in --out cannot supply them, if there is one.
func requireNamedRights(s *cmdline.Settings, unreadable error) {
	const advice = "give --keyspace NAME for a tenant, --role all for an administrator, or another --role"
	for _, flag := range []string{"role", "keyspace"} {
		if s.FromEnvOrFile(flag) {
			s.Invalid(s.Find(flag), "a new certificate takes no rights from there: unset it, and give --%s if you mean it", flag)
		}
	}
	switch {
	case s.Given("role") || s.Given("keyspace"):
	case unreadable != nil:
		s.Refuse("%v, so its rights cannot be kept: %s", unreadable, advice)
	case s.On("force"):
		s.Refuse("--out has no certificate whose rights could be kept: %s", advice)
	default:
		s.Refuse("name the certificate's rights: %s; to renew the one in --out, add --force", advice)
	}
}

// readClientRights returns the rights of the certificate that `flotilla cert client` issues.
// changes has a note for the user on each way in which it differs from the certificate that it
// replaces.
func readClientRights(s *cmdline.Settings) (rights pki.Rights, changes []string) {
	old, err := readReplaced(s, pki.ClientFile, pki.ClientKeyFile)
	if old == nil {
		requireNamedRights(s, err)
		return applyRightsFlags(s, pki.AllRights()), nil
	}

	rights = applyRightsFlags(s, old.rights)
	if rights != old.rights {
		change := fmt.Sprintf("the certificate's role changes from '%s' to '%s'", old.rights, rights)
		changes = append(changes, change+"; the old certificate works until it ends or is revoked")
		for _, flag := range []string{"role", "keyspace", "read-only"} {
			if s.FromEnvOrFile(flag) { // The setting may be meant for another command.
				s.Invalid(s.Find(flag), "%s: unset the variable, and give --%s if you mean it", change, flag)
			}
		}
	}
	if !s.Given("validity") && old.NotAfter.Sub(old.NotBefore) < pki.NodeValidity {
		changes = append(changes, "the old certificate was valid for less than the default time, which the new one gets: to keep it short, give --validity")
	}
	// Despite its name, UnsafeForProxy is set for a certificate that etcd's grpc-proxy accepts,
	// namely one without a common name.
	if old.UnsafeForProxy && rights.Scope != pki.ScopeProxy {
		changes = append(changes, "etcd grpc-proxy took the old certificate, and will not start with the new one: for a proxy, use --role proxy")
	}
	return rights, changes
}

// lostHosts returns a warning if a node's old certificate is valid for host names or addresses for
// which the new one, in b, is not. Otherwise it returns nil.
func lostHosts(old *oldCertificate, b *pki.Bundle) []string {
	if old == nil || old.name != b.Name { // Another node's certificate is never replaced.
		return nil
	}
	lost := slices.DeleteFunc(slices.Clone(old.Hosts), func(host string) bool {
		return b.Certificate.VerifyHostname(host) == nil
	})
	if len(lost) == 0 {
		return nil
	}
	return []string{
		"clients can no longer dial this node as " + strings.Join(lost, ", ") +
			"; without --host, a renewal keeps all hosts",
	}
}

// lostValidity returns a warning if the new certificate in b, which was issued for the time ttl, is
// valid for less time than the old one was, or ends before it. Otherwise it returns nil.
func lostValidity(old *oldCertificate, b *pki.Bundle, ttl time.Duration) []string {
	if old == nil {
		return nil
	}
	was := old.NotAfter.Sub(old.NotBefore) - certlife.Backdate
	oldEnd, newEnd := old.NotAfter.Format(time.RFC3339), b.Certificate.NotAfter.UTC().Format(time.RFC3339)
	switch {
	case ttl+time.Second < was: // A certificate's times are whole seconds.
		if was > 30*24*time.Hour { // Its CA may have cut it short by an odd amount.
			was = was.Round(24 * time.Hour)
		}
		return []string{fmt.Sprintf("this shortens the validity from %s to %s, so the new certificate ends on %s: "+
			"to keep it long, give --validity %[1]s", textutil.FormatDuration(was), textutil.FormatDuration(ttl), newEnd)}
	case b.Certificate.NotAfter.Before(old.NotAfter):
		return []string{fmt.Sprintf("this shortens the validity: the old certificate ends on %s, and the new one on %s",
			oldEnd, newEnd)}
	}
	return nil
}

// certSummary is what the certificate commands print about a certificate.
type certSummary struct {
	Role     string    `json:"role,omitempty"`
	Keyspace string    `json:"keyspace,omitempty"`
	NotAfter time.Time `json:"not_after,omitzero"`
}

func summaryOf(name pki.Name, rights pki.Rights, end time.Time) certSummary {
	if name.Role == pki.RoleNode {
		return certSummary{Role: "node " + name.Node.String(), NotAfter: end.UTC()}
	}
	return certSummary{Role: rights.String(), Keyspace: rights.Keyspace, NotAfter: end.UTC()}
}

// keyspaceText describes the keyspaces to which the certificate gives access. The special values
// are in parentheses, which no keyspace's name can contain.
func (summary certSummary) keyspaceText() string {
	switch {
	case summary.Keyspace != "":
		return summary.Keyspace
	case summary.Role == "metrics":
		return "(none)"
	case summary.Role == "foreign":
		return "(those that trust its authority)"
	}
	return "(all)"
}

func (summary certSummary) String() string {
	return fmt.Sprintf("role: %s; keyspace: %s; ends: %s",
		summary.Role, summary.keyspaceText(), summary.NotAfter.Format(time.RFC3339))
}

// summaryInFile describes the certificate of a node or client in the file at path. It skips the
// certificates of CAs. The role is "foreign" if flotilla has not issued the certificate. It reports
// false if path is not such a file, for example because the user has given a serial number in
// its place.
func summaryInFile(path string) (certSummary, bool) {
	// Skip anything but a regular file. The caller has read it once already, and a pipe cannot be
	// read a second time.
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return certSummary{}, false
	}
	infos, _ := pki.Inspect(path)
	for _, info := range infos {
		if name, rights, err := pki.ParseRights(info.Name); err == nil {
			return summaryOf(name, rights, info.NotAfter), true
		} else if !info.CA {
			return certSummary{Role: "foreign", NotAfter: info.NotAfter}, true
		}
	}
	return certSummary{}, false
}
