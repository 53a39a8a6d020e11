//go:build manual

package restores

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"flotilla/integration/etcd/rig"
)

// tenant is a Keyspace resource, and what its owner had before the disaster.
type tenant struct {
	resource object
	// secrets are those of its Secrets that have a certificate, by path.
	secrets map[string]secretKeys
	// keyspaces has the main keyspace and then the shards.
	keyspaces []string
	clients   []client
}

// secretKeys names the entries of a Secret that have the certificate and its private key.
type secretKeys struct{ certificate, key string }

// client has a certificate that must reach all keyspaces of its tenant, or only the main one.
type client struct {
	name        string
	certificate tls.Certificate
	mainOnly    bool
}

// limits is a namespace's entry in the controller's limits.
type limits struct {
	Adopt []string `json:"adopt,omitempty"`
	Trust []string `json:"trust,omitempty"`
}

type fields = map[string]any

// newTenant returns the ith tenant. The periods of its traits differ, so that they meet in many
// combinations. It creates the keyspace that a tenant adopts, and adds to allowed what the operator
// must allow.
func (s *site) newTenant(i int, allowed map[string]*limits) *tenant {
	namespace, name := s.namespaces[i%len(s.namespaces)], fmt.Sprint("plane-", i/len(s.namespaces))
	spec := fields{"quota": "64Mi"}
	k := &tenant{secrets: map[string]secretKeys{}, resource: object{
		in:         resourcesIn(namespace),
		APIVersion: "flotilla.dev/v1alpha1",
		Kind:       "Keyspace",
		Metadata:   metadata{Name: name, Namespace: namespace},
		Spec:       spec,
	}}
	k.askForSecrets(i)
	if i%2 == 1 {
		spec["deletionPolicy"] = "Delete"
	}

	switch events := (fields{"name": "events", "quota": "32Mi"}); {
	case i%9 == 4:
		spec["shards"] = []fields{events, {"name": "leases", "quota": "32Mi"}}
	case i%3 == 1:
		spec["shards"] = []fields{events}
	}
	if i%7 == 3 {
		existing := fmt.Sprint("legacy-", i)
		s.admin("keyspace", "create", existing)
		dir, err := s.cluster.Certificate(s.ctx, existing, "--keyspace", existing)
		s.must(err)
		earlier := s.clientInDir("the client from before the adoption", dir)
		earlier.mainOnly = true
		k.clients = append(k.clients, earlier)
		spec["existingKeyspace"], allowed[namespace].Adopt = existing, append(allowed[namespace].Adopt, existing)
	}

	if i%7 == 4 || i%14 == 10 {
		ca := s.sign(&x509.Certificate{
			Subject:               pkix.Name{CommonName: fmt.Sprint("CA of tenant ", i)},
			IsCA:                  true,
			BasicConstraintsValid: true,
			KeyUsage:              x509.KeyUsageCertSign,
		}, nil)
		k.clients = append(k.clients, s.clientOfCA("a client of the CA in spec.trust", ca))
		spec["trust"] = []fields{{
			"pem": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Leaf.Raw})),
		}}
		allowed[namespace].Trust = append(allowed[namespace].Trust, fmt.Sprintf("%x", sha256.Sum256(ca.Leaf.Raw)))
	}
	return k
}

// askForSecrets takes the formats in turn. Their names and keys are those that keyspace-crd.yaml
// describes.
func (k *tenant) askForSecrets(i int) {
	name := k.resource.Metadata.Name
	spec := k.resource.Spec
	usual := secretKeys{"tls.crt", "tls.key"}
	path := string(secretsIn(k.resource.Metadata.Namespace)) + "/" + name
	switch i % 5 {
	case 0:
		k.secrets[path+"-etcd-client"] = usual
	case 1:
		spec["secrets"] = []fields{{"name": name, "format": "Kamaji"}}
		k.secrets[path] = usual
	case 2:
		spec["secrets"] = []fields{{"name": name, "format": "HyperShift"}}
		k.secrets[path] = secretKeys{"etcd-client.crt", "etcd-client.key"}
	case 3:
		spec["secrets"] = []fields{{"name": name, "format": "ClusterAPI"}}
		k.secrets[path+"-apiserver-etcd-client"] = usual
	case 4:
		spec["secrets"] = []fields{
			{"name": name},
			{"name": name + "-renamed", "keys": fields{"tls.crt": "client.pem"}, "validityDays": 7},
		}
		k.secrets[path], k.secrets[path+"-renamed"] = usual, secretKeys{"client.pem", "tls.key"}
	}
}

func (k *tenant) String() string {
	return k.resource.Metadata.Namespace + "/" + k.resource.Metadata.Name
}

// clientIn returns a client with the certificate in one of k.secrets.
func (k *tenant) clientIn(secret object, age string) (client, error) {
	keys := k.secrets[secret.path()]
	certificate, err := tls.X509KeyPair(secret.Data[keys.certificate], secret.Data[keys.key])
	return client{name: fmt.Sprintf("the %s Secret %s", age, secret.Metadata.Name), certificate: certificate}, err
}

// clientInDir returns a client with a certificate of `flotilla cert client`.
func (s *site) clientInDir(name, dir string) client {
	certificate, err := tls.LoadX509KeyPair(dir+"/client.crt", dir+"/client.key")
	s.must(err)
	return client{name: name, certificate: certificate}
}

func (s *site) clientOfCA(name string, ca tls.Certificate) client {
	return client{name: name, certificate: s.sign(&x509.Certificate{
		Subject:     pkix.Name{CommonName: "root"},
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, &ca)}
}

// sign makes a key, and a certificate for it. If ca is nil, the key signs its own certificate.
func (s *site) sign(template *x509.Certificate, ca *tls.Certificate) tls.Certificate {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	s.must(err)
	if ca == nil {
		ca = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Minute), time.Now().AddDate(1, 0, 0)
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Leaf, key.Public(), ca.PrivateKey)
	s.must(err)
	leaf, err := x509.ParseCertificate(der)
	s.must(err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}
}

// keyOf returns the key that only this keyspace has. It stands for the tenant's data.
func keyOf(keyspace string) []byte { return []byte("/data/" + keyspace) }

// hostOf returns what a client of k dials to reach a keyspace. As in the chart, only the host of a
// shard names a keyspace.
func (k *tenant) hostOf(keyspace string) string {
	if keyspace == k.keyspaces[0] {
		return "127.0.0.1"
	}
	return rig.ServerName(keyspace)
}

// call runs f on a new connection to the node, and repeats it until the node has served or
// refused it.
func (s *site) call(
	ctx context.Context,
	c client,
	host string,
	f func(context.Context, pb.KVClient) error,
) (err error) {
	security := credentials.NewTLS(&tls.Config{
		RootCAs: s.nodeCAs, CurvePreferences: []tls.CurveID{tls.X25519},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &c.certificate, nil
		},
	})
	_ = rig.Eventually(ctx, func(ctx context.Context) error { // err has the result of the last try
		var conn *grpc.ClientConn
		conn, err = grpc.NewClient(
			"passthrough:///"+s.node.Addr,
			grpc.WithTransportCredentials(security),
			grpc.WithAuthority(host),
			grpc.WithNoProxy(),
		)
		if err != nil {
			return nil
		}
		defer conn.Close()
		err = f(ctx, pb.NewKVClient(conn))
		if status.Code(err) == codes.Unavailable {
			return err
		}
		return nil
	})
	return err
}

// isRefusal reports whether the node has answered that it does not let the client in. If the main
// keyspace is missing and two shards are back, its clients are told with InvalidArgument to name a
// keyspace.
func isRefusal(err error) bool {
	return slices.Contains(
		[]codes.Code{codes.Unauthenticated, codes.PermissionDenied, codes.NotFound, codes.InvalidArgument},
		status.Code(err),
	)
}
