package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"flotilla/raft/wire"
)

// Authority is a certificate authority (CA) with its private key. An operator uses it to issue the
// certificates of a cluster's nodes and clients. The nodes get only the CA's certificate, never
// its key.
//
// Each certificate that it issues has a URI with a Name, which states the cluster and whether the
// holder is a node or a client. The URI also has the holder's Rights, such as access to a single
// keyspace.
type Authority struct {
	Certificate *x509.Certificate
	key         crypto.Signer
}

// CreateCA makes a new CA. The cluster's name only helps people to tell CAs apart. It does not
// limit what the CA may sign.
func CreateCA(cluster string) (*Authority, error) {
	if err := ValidateCluster(cluster); err != nil {
		return nil, fmt.Errorf("create CA: %w", err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("create CA key: %w", err)
	}

	tmpl := template(caPrefix+cluster, CAValidity)
	tmpl.IsCA = true
	tmpl.BasicConstraintsValid = true
	tmpl.MaxPathLenZero = true
	tmpl.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	cert, err := sign(tmpl, tmpl, &key.PublicKey, key)
	if err != nil {
		return nil, fmt.Errorf("create CA certificate: %w", err)
	}
	return &Authority{Certificate: cert, key: key}, nil
}

// LoadCA reads ca.crt and ca.key from dir. The key may be RSA, ECDSA or Ed25519. Its file must not
// be readable by other users.
func LoadCA(dir string) (*Authority, error) {
	certs, err := readCertificates(filepath.Join(dir, CAFile))
	if err != nil {
		return nil, err
	}

	path := filepath.Join(dir, CAKeyFile)
	key, err := readKey(path)
	if err != nil {
		return nil, err
	}

	// ca.crt may also hold other CAs, and expired certificates of this one. Use the first
	// certificate that belongs to the key and is usable. If there is none, err says that no
	// certificate belongs to the key, or why the last one that does was refused.
	err = &Error{Fault: FaultKeyMismatch, Path: path}
	for _, c := range certs {
		if !certifies(c, key) {
			continue
		}
		err = checkCA(c, filepath.Join(dir, CAFile))
		if err == nil {
			return &Authority{Certificate: c, key: key}, nil
		}
	}
	return nil, err
}

// checkCA fails if c may not sign certificates, or is not valid at this time.
func checkCA(c *x509.Certificate, path string) error {
	// A certificate before X.509 version 3 cannot say that it is a CA.
	notCA := c.Version >= 3 && !c.IsCA
	usageForbids := c.KeyUsage != 0 && c.KeyUsage&x509.KeyUsageCertSign == 0
	if notCA || usageForbids {
		return &Error{
			Fault:  FaultWrongRole,
			Path:   path,
			Detail: "it may not sign certificates",
			advice: "a CA needs CA:TRUE and keyCertSign",
		}
	}
	err := checkTime(c, path)
	if e, ok := errors.AsType[*Error](err); ok && e.Fault == FaultExpired {
		e.advice = renewCA
	}
	return err
}

// WriteDir writes ca.crt and ca.key (mode 0600) to dir, making dir with mode 0700. It never
// overwrites a CA.
func (a *Authority) WriteDir(dir string) error {
	der, err := x509.MarshalPKCS8PrivateKey(a.key)
	if err != nil {
		return fmt.Errorf("encode CA key: %w", err)
	}
	if err := refuseExisting(filepath.Join(dir, CAKeyFile), filepath.Join(dir, CAFile)); err != nil {
		return err
	}
	return writeFiles(dir,
		file{CAKeyFile, pem.EncodeToMemory(&pem.Block{Type: keyBlock, Bytes: der}), 0o600},
		file{CAFile, a.PEM(), 0o644})
}

// caPrefix comes before the cluster's name in the common name of a CA from CreateCA.
const caPrefix = "flotilla CA "

// Cluster returns the name of the cluster that the CA was made for, or "" if CreateCA has not
// made it.
func (a *Authority) Cluster() string {
	name, ok := strings.CutPrefix(a.Certificate.Subject.CommonName, caPrefix)
	if !ok || ValidateCluster(name) != nil {
		return ""
	}
	return name
}

// PEM returns the CA's certificate in PEM encoding.
func (a *Authority) PEM() []byte { return encodeCertificates(a.Certificate) }

// IssueNode makes the certificate and key of one node. hosts are the DNS names and IP addresses
// under which clients reach the node's HTTP port and its etcd port. Connections between nodes do
// not use them. A name may be a wildcard, such as *.etcd.example.com.
func (a *Authority) IssueNode(cluster string, id wire.NodeID, hosts []string, validity time.Duration) (*Bundle, error) {
	return a.issue(
		NodeName(cluster, id),
		AllRights(),
		hosts,
		validity,
		x509.ExtKeyUsageServerAuth,
		x509.ExtKeyUsageClientAuth,
	)
}

// IssueClient makes the certificate and key of a client that may do everything.
func (a *Authority) IssueClient(cluster string, validity time.Duration) (*Bundle, error) {
	return a.IssueClientWithRights(cluster, AllRights(), validity)
}

// IssueClientWithRights makes the certificate and key of a client that has only the given rights.
func (a *Authority) IssueClientWithRights(cluster string, rights Rights, validity time.Duration) (*Bundle, error) {
	return a.issue(ClientName(cluster), rights, nil, validity, x509.ExtKeyUsageClientAuth)
}

func (a *Authority) issue(
	name Name,
	rights Rights,
	hosts []string,
	validity time.Duration,
	usages ...x509.ExtKeyUsage,
) (*Bundle, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("issue key for %s: %w", name, err)
	}
	cert, err := a.issueFor(name, rights, hosts, validity, &key.PublicKey, usages...)
	if err != nil {
		return nil, err
	}
	return &Bundle{
		Name:        name,
		Certificate: cert,
		CAs:         []*x509.Certificate{a.Certificate},
		key:         key,
	}, nil
}

// issueFor makes a certificate for the given public key.
func (a *Authority) issueFor(
	name Name,
	rights Rights,
	hosts []string,
	validity time.Duration,
	public *ecdsa.PublicKey,
	usages ...x509.ExtKeyUsage,
) (*x509.Certificate, error) {
	if err := errors.Join(name.Validate(), rights.Validate()); err != nil {
		return nil, fmt.Errorf("issue certificate: %w", err)
	}
	common := name.String()
	if !rights.All() {
		// X.509 limits a common name to 64 characters.
		common = fmt.Sprintf("%.64s", "flotilla "+rights.String())
	}

	tmpl := template(common, validity)
	// A certificate for a proxy gets no common name. etcd takes the common name for a user, and a
	// proxy must have no rights of its own, so etcd's grpc-proxy refuses to start with one.
	if rights.Scope == ScopeProxy {
		tmpl.Subject = pkix.Name{OrganizationalUnit: []string{common}}
	}

	tmpl.URIs = []*url.URL{rights.uri(name)}
	tmpl.KeyUsage = x509.KeyUsageDigitalSignature
	if rights.All() {
		tmpl.ExtKeyUsage = usages
	} else {
		// A certificate with restricted rights gets an extended key usage of our own in place of
		// clientAuth. A server that does not understand rights then refuses the certificate,
		// instead of allowing it everything.
		tmpl.UnknownExtKeyUsage = append(tmpl.UnknownExtKeyUsage, restrictedUsage)
	}

	tmpl.DNSNames, tmpl.IPAddresses = splitHosts(hosts)
	if tmpl.NotAfter.After(a.Certificate.NotAfter) {
		tmpl.NotAfter = a.Certificate.NotAfter
	}

	cert, err := sign(tmpl, a.Certificate, public, a.key)
	if err != nil {
		return nil, fmt.Errorf("issue certificate for %s: %w", name, err)
	}
	return cert, nil
}

// template returns the template for a certificate with a random serial number and the given common
// name. Its validity begins a little in the past (backdate), for nodes whose clocks are behind.
func template(common string, validity time.Duration) *x509.Certificate {
	serial, _ := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127)) // never fails
	now := time.Now()
	return &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: common},
		NotBefore:    now.Add(-backdate),
		NotAfter:     now.Add(validity),
	}
}

func sign(tmpl, parent *x509.Certificate, pub crypto.PublicKey, key crypto.Signer) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, tmpl, parent, pub, key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}
