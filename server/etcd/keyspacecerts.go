package etcd

import (
	"crypto/tls"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"flotilla/catalog"
	"flotilla/internal/admin/status/survey"
	"flotilla/quictransport/pki"
)

// keyspaceCertificates are the server certificates of Config.CertificateDir, which has the files
// NAME.crt and NAME.key for a keyspace NAME. They let a tenant that has moved here from its own
// etcd keep that etcd's host name and CA.
//
// A client that dials a host name from such a certificate is shown that certificate, and is served
// by its keyspace. But the certificates were made for separate etcds, so they often list the same
// names, and a guess would lead a client to another tenant. So a name that several keyspaces list
// belongs to none of them.
type keyspaceCertificates struct {
	reloading sync.Mutex
	current   atomic.Pointer[certificateSet] // nil without a directory
}

// certificateSet is the result of reading the directory once. Only ambiguousHost changes
// afterwards.
type certificateSet struct {
	byKeyspace map[string]*tls.Certificate
	// keyspacesByHost maps a host name or a wildcard, in lower case, to the keyspaces whose
	// certificates list it.
	keyspacesByHost map[string][]string
	// loadErrors has an error for each pair of files that was refused.
	loadErrors []error
	// ambiguousHost is the latest host name or wildcard that a client has dialled and that several
	// keyspaces list, or nil. It is kept only so that problems can report it.
	ambiguousHost atomic.Pointer[string]
}

// ReloadCertificateDir reads Config.CertificateDir again. The result applies to new connections. It
// fails only if the directory cannot be read, because one tenant's bad files must not affect the
// others. A keyspace with bad files keeps the certificate that it had, and Findings names
// the files.
func (s *Server) ReloadCertificateDir() error {
	return s.listener.keyspaceCerts.reload(s.cfg.CertificateDir)
}

func (k *keyspaceCertificates) reload(dir string) error {
	if dir == "" {
		return nil
	}
	k.reloading.Lock()
	defer k.reloading.Unlock()

	files, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("read the server certificates of keyspaces: %w", err)
	}

	old := k.current.Load()
	set := &certificateSet{byKeyspace: map[string]*tls.Certificate{}, keyspacesByHost: map[string][]string{}}
	for _, file := range files {
		keyspace, isCertificate := strings.CutSuffix(file.Name(), ".crt")
		if !isCertificate || strings.HasPrefix(keyspace, ".") {
			continue
		}

		cert, err := readKeyspaceCertificate(dir, keyspace)
		switch {
		case err == nil:
			set.add(keyspace, cert)
		case file.Name() == pki.CAFile:
			// A CA's file, which many tools put here, is no error.
		default:
			// The keyspace keeps the certificate that it had, if any.
			set.loadErrors = append(set.loadErrors, err)
			if old != nil && old.byKeyspace[keyspace] != nil {
				set.add(keyspace, old.byKeyspace[keyspace])
			}
		}
	}
	k.current.Store(set)
	return nil
}

// add records a keyspace's certificate, and the host names that it lists.
func (set *certificateSet) add(keyspace string, cert *tls.Certificate) {
	set.byKeyspace[keyspace] = cert
	for _, name := range cert.Leaf.DNSNames {
		name = strings.ToLower(name)
		// Compact keeps a certificate that lists a name twice from counting as two keyspaces.
		set.keyspacesByHost[name] = slices.Compact(append(set.keyspacesByHost[name], keyspace))
	}
}

func readKeyspaceCertificate(dir, keyspace string) (*tls.Certificate, error) {
	path := filepath.Join(dir, keyspace)
	if err := catalog.CheckKeyspaceName(keyspace); err != nil {
		return nil, fmt.Errorf("%s.crt is not named after a keyspace: %w", path, err)
	}
	pair, err := pki.OpenServerCertificate(path+".crt", path+".key")
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(pair.Current().Leaf.DNSNames, func(name string) bool { return name != "localhost" }) {
		return nil, fmt.Errorf("%s.crt lists no host name by which clients could ask for it", path)
	}
	return pair.Current(), nil
}

// choose returns the certificate for a client that dials host. If no keyspace has a certificate for
// host, that is shared, the certificate of the whole node.
//
// If shared is valid for host too, other tenants' clients may be using that name, and a keyspace
// must not capture them by listing it. Such a host selects a keyspace by its first label, as
// shop.etcd.example.com selects shop. Only that keyspace may then show its own certificate.
func (k *keyspaceCertificates) choose(host string, shared *tls.Certificate) shownCertificate {
	set := k.current.Load()
	if set == nil || host == "" || host == "localhost" {
		return shownCertificate{Certificate: shared}
	}

	// name is the host if a certificate lists it exactly, and otherwise the wildcard that matches
	// it. owners are the keyspaces whose certificates list name.
	label, domain, _ := strings.Cut(host, ".")
	name := host
	if set.keyspacesByHost[name] == nil {
		name = "*." + domain
	}

	switch owners := set.keyspacesByHost[name]; {
	case shared.Leaf.VerifyHostname(host) == nil:
		if slices.Contains(owners, label) {
			return shownCertificate{Certificate: set.byKeyspace[label], keyspace: label}
		}
	case len(owners) == 1:
		return shownCertificate{Certificate: set.byKeyspace[owners[0]], keyspace: owners[0]}
	case len(owners) > 1:
		return shownCertificate{Certificate: shared, contested: name}
	}
	return shownCertificate{Certificate: shared}
}

// recordContested notes that a client has dialled a name which several keyspaces list.
func (k *keyspaceCertificates) recordContested(name string) {
	if set := k.current.Load(); len(set.keyspacesByHost[name]) > 1 {
		set.ambiguousHost.Store(&name)
	}
}

// problems returns a text for each problem that keeps clients from verifying a keyspace's
// certificate, now or soon: refused files, an ambiguous host name, and certificates that expire.
func (k *keyspaceCertificates) problems() (texts []string) {
	set := k.current.Load()
	if set == nil {
		return nil
	}
	if len(set.loadErrors) > 0 {
		texts = append(texts, fmt.Sprintf("server certificates of keyspaces were refused (%d), first %v",
			len(set.loadErrors), set.loadErrors[0]))
	}

	if name := set.ambiguousHost.Load(); name != nil {
		texts = append(texts, fmt.Sprintf(
			"clients dial %q, which is in the server certificates of %s, so they get none of these",
			*name,
			survey.Names("keyspace", slices.Clone(set.keyspacesByHost[*name])),
		))
	}

	due := slices.DeleteFunc(slices.Sorted(maps.Keys(set.byKeyspace)), func(name string) bool {
		return !renewalOverdue(set.byKeyspace[name].Leaf)
	})
	if len(due) > 0 {
		texts = append(texts, "the server certificate expires soon, or has expired, for "+survey.Names("keyspace", due))
	}
	return texts
}
