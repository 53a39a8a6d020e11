//go:build manual

package restores

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

// site is one release: a node, a controller and their tenants, in namespaces of their own. It is
// set up once, and then serves one round after another. Each round begins with a copy of the same
// volume and bucket, so none depends on an earlier one.
type site struct {
	// t and ctx are those of the round that has the site now.
	t   *testing.T
	ctx context.Context

	api apiServer
	// release is the namespace of the records and Services, and namespaces are those of the
	// tenants.
	release    string
	namespaces []string
	tenants    []*tenant

	cluster *testbed.Cluster
	node    *testbed.Node
	// operator has the administrator's certificate, and nodeCAs verify the node.
	operator client
	nodeCAs  *x509.CertPool
	// bucket has flotilla's backup, and timeline is the id of the cluster's timeline in it.
	bucket, timeline string
	// saved is the backup of Kubernetes.
	saved []object

	// controller is nil while none runs.
	controller  *testbed.Process
	metricsAddr string
}

// must ends the round if err is not nil. If the judge has ended the round, its verdict is the cause
// of err.
func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(cmp.Or(context.Cause(s.ctx), err))
	}
}

// setUp gives the tenants their data, backs everything up, and leaves node and controller stopped.
func (s *site) setUp(name, dir string) {
	bin, err := rig.Flotilla.Path()
	s.must(err)
	s.cluster, err = testbed.New(s.ctx, testbed.Config{Dir: dir, Bin: bin})
	s.must(err)
	s.node, err = s.cluster.Add(s.ctx, testbed.NodeConfig{})
	s.must(err)
	s.node.AddFlags("--groups", "1", "--etcd-listen", s.node.Addr, "--etcd-tls")
	s.metricsAddr, err = s.cluster.ReservePort("tcp")
	s.must(err)
	admin, err := rig.ClientTLS(s.cluster.AdminCertificate(), "")
	s.must(err)
	s.operator = s.clientInDir("the operator", s.cluster.AdminCertificate())
	s.nodeCAs = admin.RootCAs
	s.release, s.namespaces, s.bucket = name+"-flotilla", []string{
		name + "-a", name + "-b", name + "-c",
	}, s.cluster.Path("bucket")
	for _, namespace := range append([]string{s.release}, s.namespaces...) {
		s.must(s.api.create(s.ctx, object{in: "/api/v1/namespaces", Metadata: metadata{Name: namespace}}))
	}

	s.startNode()
	s.declareTenants()
	s.saveObjects()
	s.writeData()
	s.admin("backup", "configure", "--to", s.bucket)
	s.admin("backup", "verify", "--latest") // it waits for the first bases
	var only struct {
		Timeline string `json:"life"`
	}
	s.must(json.Unmarshal([]byte(s.admin("backup", "lives", "-o", "json")), &only))
	s.timeline = only.Timeline
	s.must(s.node.Stop(s.ctx))
	s.copyDir(s.node.Data, s.node.Data+".before")
	s.copyDir(s.bucket, s.bucket+".before")
}

// declareTenants runs the controller until all resources are ready.
func (s *site) declareTenants() {
	allowed := map[string]*limits{}
	for _, namespace := range s.namespaces {
		allowed[namespace] = &limits{}
	}

	for i := range *tenantCount {
		s.tenants = append(s.tenants, s.newTenant(i, allowed))
		s.must(s.api.create(s.ctx, s.tenants[i].resource))
	}

	file, err := json.Marshal(fields{
		"default":    fields{"keyspaces": 3 * *tenantCount, "storage": "1Ti"},
		"namespaces": allowed,
	})
	s.must(err)
	s.must(os.WriteFile(s.cluster.Path("limits.json"), file, 0o600))
	s.startController()
	s.await(func(ctx context.Context) error {
		for _, namespace := range s.namespaces {
			resources, err := s.api.list(ctx, resourcesIn(namespace))
			if err != nil {
				return err
			}
			i := slices.IndexFunc(resources, func(o object) bool { return o.ready().Status != "True" })
			if i >= 0 {
				return fmt.Errorf("before the disaster, %s is not ready: %v", resources[i].path(), resources[i].ready())
			}
		}
		return nil
	})
	s.awaitIdle()
	s.stopController()
}

// collections returns all that the backup of Kubernetes covers.
func (s *site) collections() []collection {
	all := []collection{secretsIn(s.release), servicesIn(s.release)}
	for _, namespace := range s.namespaces {
		all = append(all, secretsIn(namespace), resourcesIn(namespace))
	}
	return all
}

// saveObjects backs Kubernetes up. Each tenant learns the names of its keyspaces, and keeps a copy
// of its Secrets.
func (s *site) saveObjects() {
	byPath := map[string]object{}
	for _, in := range s.collections() {
		objects, err := s.api.list(s.ctx, in)
		s.must(err)
		for _, o := range objects {
			s.saved, byPath[o.path()] = append(s.saved, o), o
		}
	}

	for _, k := range s.tenants {
		status := byPath[k.resource.path()].Status
		k.keyspaces = []string{status.Keyspace}
		for _, shard := range status.Shards {
			k.keyspaces = append(k.keyspaces, shard.Keyspace)
		}
		if shards, _ := k.resource.Spec["shards"].([]fields); len(status.Shards) != len(shards) {
			s.t.Fatalf("%v has asked for the shards %v, and has %v", k, shards, status.Shards)
		}

		for path := range k.secrets {
			secret := byPath[path]
			c, err := k.clientIn(secret, "old")
			s.must(err)
			k.clients = append(k.clients, c)
			if secret.Data["ca.key"] != nil {
				ca, err := tls.X509KeyPair(secret.Data["ca.crt"], secret.Data["ca.key"])
				s.must(err)
				k.clients = append(k.clients, s.clientOfCA("a client that Kamaji has signed", ca))
			}
		}
	}
}

func (s *site) writeData() {
	for _, k := range s.tenants {
		for _, keyspace := range k.keyspaces {
			s.must(s.call(
				s.ctx,
				k.clients[len(k.clients)-1],
				k.hostOf(keyspace),
				func(ctx context.Context, kv pb.KVClient) error {
					_, err := kv.Put(ctx, &pb.PutRequest{Key: keyOf(keyspace)})
					return err
				},
			))
		}
	}
}

// keyspaces returns those of all tenants.
func (s *site) keyspaces() []string {
	return slices.Concat(testbed.Map(s.tenants, func(k *tenant) []string { return k.keyspaces })...)
}

// reset removes the objects, as if this were a new Kubernetes, and puts the bucket back. No
// controller runs, so none sees a deletion.
func (s *site) reset() {
	for _, in := range append(s.collections(), leasesIn(s.release)) {
		s.must(s.api.clear(s.ctx, in))
	}
	s.copyDir(s.bucket+".before", s.bucket)
	s.must(os.Truncate(s.node.Log(), 0))
	s.must(os.Truncate(s.cluster.Path("controller.log"), 0))
}

func (s *site) copyDir(from, to string) {
	s.must(os.RemoveAll(to))
	_, err := testbed.Output(testbed.Command(s.ctx, "cp", "-a", from, to))
	s.must(err)
}

func (s *site) startNode() {
	ctx, cancel := context.WithTimeout(s.ctx, rig.Timeout)
	defer cancel()
	s.must(s.node.Start())
	s.must(s.node.WaitReady(ctx))
}

// wipeNode gives the node a new volume. It keeps its certificate and its addresses.
func (s *site) wipeNode(next testbed.Origin) {
	s.must(s.node.Kill())
	s.must(s.node.Wipe())
	s.node.SetOrigin(next)
}

// admin runs a command that must succeed, and returns what it printed.
func (s *site) admin(args ...string) string {
	s.t.Helper()
	out, err := s.cluster.Run(s.ctx, s.cluster.ClientArgs(s.cluster.Peers(), rig.Timeout, args...)...)
	s.must(err)
	return out
}

// listKeyspaces returns the names of the keyspaces that the node has now.
func (s *site) listKeyspaces() (names []string) {
	for line := range strings.Lines(s.admin("keyspace", "list", "-o", "json")) {
		var k struct{ Name string }
		s.must(json.Unmarshal([]byte(line), &k))
		names = append(names, k.Name)
	}
	return names
}

// halt kills what runs. It may be called at any point of the set-up.
func (s *site) halt() {
	if s.controller != nil {
		noError(s.t, s.controller.Kill())
		s.controller = nil
	}
	if s.node != nil {
		noError(s.t, s.node.Kill())
	}
}
