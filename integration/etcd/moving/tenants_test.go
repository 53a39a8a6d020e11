//go:build long

package moving

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/quictransport/pki"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
)

// A tenant is a keyspace with one client, which keeps its certificate throughout a trial and puts
// new keys all the time.
type tenant struct {
	name  string
	conns map[*site]*grpc.ClientConn

	// writing is held during each put. Holding it keeps the keyspace still.
	writing sync.Mutex

	mu      sync.Mutex
	written []write // in the order of acknowledgement
	failure error   // of the last put that has failed
}

// A write is a put that a site has acknowledged.
type write struct {
	at          *site
	key         string
	revision    int64
	sent, acked time.Time
}

// addTenants creates keyspaces at a site, and starts their clients. Every fifth has a CA of its
// own, and the others get a certificate from the CA of that site. A client knows the CAs of both
// sites, to verify their nodes.
func (p *pair) addTenants(at *site, n int) {
	t := p.t
	t.Helper()
	authority, err := pki.LoadCA(at.Path("ca"))
	must(t, err)
	file, certificates := "keyspaces:\n", map[string]tls.Certificate{}
	for i := range n {
		name := fmt.Sprint("team-", len(p.tenants)+i)
		dir := filepath.Join(p.dir, name)
		file += "  - name: " + name + "\n    quota: 16MiB\n"
		if (len(p.tenants)+i)%5 == 1 {
			certificates[name] = p.ownCertificate(dir + ".crt")
			file += "    trust: [{file: " + dir + ".crt}]\n"
			continue
		}

		bundle, err := authority.IssueClientWithRights(
			authority.Cluster(),
			pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name},
			90*24*time.Hour,
		)
		must(t, err)
		must(t, bundle.WriteDir(dir))
		certificates[name], err = tls.LoadX509KeyPair(
			filepath.Join(dir, pki.ClientFile), filepath.Join(dir, pki.ClientKeyFile),
		)
		must(t, err)
	}

	at.admin("apply", "-f", p.writeFile("tenants.yaml", file))
	for range n {
		name := fmt.Sprint("team-", len(p.tenants))
		k := &tenant{name: name, conns: map[*site]*grpc.ClientConn{}}
		secure := credentials.NewTLS(&tls.Config{RootCAs: p.roots, Certificates: []tls.Certificate{certificates[name]}})
		for _, s := range []*site{p.a, p.b} {
			conn, err := grpc.NewClient(
				"passthrough:///"+s.Members[len(p.tenants)%len(s.Members)].Addr,
				grpc.WithTransportCredentials(secure),
				grpc.WithNoProxy(),
				grpc.WithConnectParams(grpc.ConnectParams{
					Backoff:           backoff.Config{BaseDelay: time.Second, Multiplier: 1, MaxDelay: time.Second},
					MinConnectTimeout: rig.Timeout,
				}),
			)
			must(t, err)
			t.Cleanup(func() { _ = conn.Close() })
			k.conns[s] = conn
		}
		p.within(rig.Timeout, "the lock of "+name, func(ctx context.Context) error { return k.takeLock(ctx, at) })
		p.tenants = append(p.tenants, k)
		p.clients.Go(func() { k.keepWriting(p.clientsRun, p) })
	}
}

// ownCertificate writes a new CA to a file, and returns a client's certificate of it. It uses none
// of flotilla's code.
func (p *pair) ownCertificate(file string) tls.Certificate {
	issue := func(template, parent *x509.Certificate, signer *ecdsa.PrivateKey) ([]byte, *ecdsa.PrivateKey) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		must(p.t, err)
		template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(1, 0, 0)
		if signer == nil {
			signer = key
		}
		der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
		must(p.t, err)
		return der, key
	}
	root := &x509.Certificate{
		Subject:               pkix.Name{CommonName: filepath.Base(file)},
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	rootDER, rootKey := issue(root, root, nil)
	must(p.t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: rootDER}), 0o600))
	der, key := issue(&x509.Certificate{Subject: pkix.Name{CommonName: "app"}}, root, rootKey)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// takeLock puts the key "lock" with a lease that outlasts the trial.
func (k *tenant) takeLock(ctx context.Context, at *site) error {
	lease, err := pb.NewLeaseClient(k.conns[at]).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: longTTL})
	if err == nil {
		_, err = pb.NewKVClient(k.conns[at]).Put(ctx, &pb.PutRequest{Key: []byte("lock"), Lease: lease.ID})
	}
	return err
}

// keepWriting tries the sites of pair.endpoints in turn, with a new key each time. All tenants
// together put at most 200 keys a second.
func (k *tenant) keepWriting(ctx context.Context, p *pair) {
	for i := 0; testbed.Sleep(ctx, time.Duration(max(*tenants, 10))*5*time.Millisecond); {
		for _, s := range *p.endpoints.Load() {
			i++
			if k.put(ctx, s, fmt.Sprint("written/", i)) {
				break
			}
		}
	}
}

func (k *tenant) put(ctx context.Context, at *site, key string) bool {
	k.writing.Lock()
	defer k.writing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	sent := time.Now()
	r, err := pb.NewKVClient(k.conns[at]).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(k.name)})
	k.mu.Lock()
	defer k.mu.Unlock()
	if err != nil {
		k.failure = err
		return false
	}
	k.written = append(k.written, write{at, key, r.Header.Revision, sent, time.Now()})
	return true
}

// firstWrite returns the first put that was sent to a site after a time, and acknowledged.
func (k *tenant) firstWrite(at *site, after time.Time) (write, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	i := slices.IndexFunc(k.written, func(w write) bool { return w.at == at && w.sent.After(after) })
	if i < 0 {
		return write{}, fmt.Errorf("%s has none; its last error: %v", k.name, k.failure)
	}
	return k.written[i], nil
}

// stored reads a tenant's keys with the tenant's certificate. It returns the revision of each, and
// whether the lock has a live lease.
func (k *tenant) stored(ctx context.Context, at *site) (revisions map[string]int64, locked bool, _ error) {
	r, err := pb.NewKVClient(k.conns[at]).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil {
		return nil, false, err
	}
	revisions = map[string]int64{}
	for _, kv := range r.Kvs {
		revisions[string(kv.Key)] = kv.ModRevision
		if string(kv.Key) == "lock" && kv.Lease != 0 {
			lease, err := pb.NewLeaseClient(k.conns[at]).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: kv.Lease})
			if err != nil {
				return nil, false, err
			}
			locked = lease.TTL > 0
		}
	}
	return revisions, locked, nil
}
