package tenancy

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/internal/inside"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

// backUpObjects returns all objects as a backup tool restores them: without UID, status and owners.
func (w *testEnv) backUpObjects() (all []kube.Object) {
	for _, list := range []kube.ObjectList{&v1alpha1.KeyspaceList{}, &corev1.SecretList{}, &corev1.ServiceList{}} {
		w.check(w.cfg.API.List(w.Context(), list))
		items, err := meta.ExtractList(list)
		w.check(err)
		for _, item := range items {
			o := item.(kube.Object)
			o.SetUID("")
			o.SetResourceVersion("")
			o.SetOwnerReferences(nil)
			if k, isResource := o.(*v1alpha1.Keyspace); isResource {
				k.Status = v1alpha1.Status{}
			}
			all = append(all, o)
		}
	}
	return all
}

// loseObjects replaces the API server with an empty one.
func (w *testEnv) loseObjects() {
	w.cfg.API = w.fakeAPI()
	w.restart()
}

// restoreObject skips an object that exists. It returns the resources that the controller's watches
// then name.
func (w *testEnv) restoreObject(saved kube.Object) (resources []string) {
	o := saved.DeepCopyObject().(kube.Object)
	w.check(kube.IgnoreAlreadyExists(w.cfg.API.Create(w.Context(), o)))
	switch o.(type) {
	case *v1alpha1.Keyspace:
		return []string{kube.ObjectKeyFromObject(o).String()}
	case *corev1.Secret:
		if secretChanged.Create(event.CreateEvent{Object: o}) {
			return []string{w.controller.resourceOf(w.Context(), o)[0].String()}
		}
	}
	return nil
}

// restoreObjects restores the objects for which wanted is true. After each, it runs the reconcile
// that the controller's watches would cause.
func (w *testEnv) restoreObjects(all []kube.Object, wanted func(kube.Object) bool) {
	for _, o := range all {
		if wanted(o) {
			for _, name := range w.restoreObject(o) {
				w.reconcile(name)
			}
		}
	}
}

func isRecord(o kube.Object) bool { return o.GetLabels()[recordLabel] != "" }
func isResource(o kube.Object) bool {
	_, is := o.(*v1alpha1.Keyspace)
	return is
}

// backUpData returns an archive of the cluster.
func (w *testEnv) backUpData() []byte {
	path := filepath.Join(w.TempDir(), "archive")
	manifest := archive.Manifest{
		ClusterID: w.nodes.Node(1).Host.View().Identity.ClusterID,
		Cluster:   "test",
		Epoch:     1,
		Saved:     time.Now().UTC().Truncate(time.Second),
		Program:   "test",
	}
	f, err := archive.Create(path, manifest, archive.Fresh)
	w.check(err)
	_, err = w.admin().Save(w.Context(), f, nil)
	w.check(err)
	content, err := os.ReadFile(path)
	w.check(err)
	return content
}

// loseVolumes replaces the cluster with an empty one.
func (w *testEnv) loseVolumes() {
	w.nodes.Kill(1)
	w.nodes = w.nodes.Beside(etcdtest.Options{TLS: true})
	w.cfg.Endpoints = []string{w.nodes.Node(1).Host.View().Topology.Nodes[0].Addr}
	w.restart()
	w.check(w.admin().Set(w.Context(), "replication", "1"))
}

// observedRestore lets the controller see a keyspace that has its data, and not yet its trust.
type observedRestore struct {
	*client.Client
	w *testEnv
}

func (c observedRestore) RestoreKeyspace(
	ctx context.Context,
	name string,
	r io.Reader,
	o client.RestoreOptions,
) (client.Imported, error) {
	defer c.w.poll()
	return c.Client.RestoreKeyspace(ctx, name, r, o)
}

// restoreKeyspace is `flotilla keyspace restore NAME --from FILE --yes`.
func (w *testEnv) restoreKeyspace(saved []byte, name string) {
	w.equal("withheld", w.restoreConfirming(saved, name, nil).Withheld, "[]")
}

// restoreConfirming gives this answer when the restore asks whether to let the clients in.
func (w *testEnv) restoreConfirming(saved []byte, name string, answer error) keyspacerestore.Result {
	r, err := archive.NewReader(bytes.NewReader(saved))
	w.check(err)
	id, _ := r.Catalog().Keyspace(name)
	var g *archive.Group
	for g == nil || g.Group != id {
		g, err = r.Next()
		w.check(err)
	}

	done, err := keyspacerestore.Keyspace(w.Context(), observedRestore{w.admin(), w}, keyspacerestore.Request{
		Name:          name,
		Options:       client.RestoreOptions{State: true, Replace: true},
		Source:        keyspacerestore.FromArchive(r, id),
		Timeout:       time.Minute,
		Confirm:       func(bool) error { return nil },
		ConfirmAccess: func(backup.Terms) error { return answer },
		Data:          func() io.Reader { return g },
	})
	w.check(err)
	w.poll()
	return done
}

func (w *testEnv) isReady(name string) bool {
	return meta.IsStatusConditionTrue(w.resource(name).Status.Conditions, conditionReady)
}

// savedTenant is a resource whose keyspaces each hold their own name.
type savedTenant struct {
	name      string
	keyspaces []string
	client    *tls.Config
}

func (w *testEnv) tenantWithData(name, spec string) savedTenant {
	s := w.apply(name, spec, reasonAvailable)
	tenant := savedTenant{name, []string{s.Keyspace}, w.clientOf(name)}
	for _, shard := range s.Shards {
		tenant.keyspaces = append(tenant.keyspaces, shard.Keyspace)
	}
	for _, keyspace := range tenant.keyspaces {
		w.swap(tenant.client, keyspace, keyspace)
	}
	return tenant
}

// wantData checks that a tenant's old certificate finds its data. Like a real client, it names only
// the shards.
func (w *testEnv) wantData(tenant savedTenant) {
	w.Helper()
	w.equal("main keyspace of "+tenant.name, w.swap(tenant.client, "", tenant.keyspaces[0]), tenant.keyspaces[0])
	for _, shard := range tenant.keyspaces[1:] {
		w.equal("shard of "+tenant.name, w.swap(tenant.client, shard, shard), shard)
	}
}

// The first orders find the data intact. The others begin on new volumes, and restore the keyspaces
// after or among the objects.
func TestRestoresInSeededOrders(t *testing.T) {
	const withData, withoutData = 8, 4
	w := newTestEnv(t)
	w.nodes.Create("old")
	w.limit("namespaces: {a: {adopt: [old]}}")
	tenants := []savedTenant{
		w.tenantWithData("a/sharded", "deletionPolicy: Delete, shards: [{name: events}]"),
		w.tenantWithData("a/adopted", "existingKeyspace: old"),
		w.tenantWithData("b/plain", ""),
	}
	objects, data := w.backUpObjects(), w.backUpData()
	for seed := range uint64(withData + withoutData) {
		t.Logf("seed %d", seed)
		random := rand.New(rand.NewPCG(seed, 0))
		w.loseObjects()
		var lost, queue []string
		if seed >= withData {
			w.loseVolumes()
			for _, tenant := range tenants {
				lost = append(lost, tenant.keyspaces...)
			}
		}

		var steps, restores []func()
		for _, o := range objects {
			steps = append(steps, func() { queue = append(queue, w.restoreObject(o)...) })
		}

		steps = append(steps, func() { // a new controller reconciles every record
			w.restart()
			for resource := range w.controller.records.all() {
				queue = append(queue, resource.String())
			}
			slices.Sort(queue)
		})
		for _, name := range slices.Clone(lost) {
			restores = append(restores, func() {
				w.restoreKeyspace(data, name)
				lost = slices.DeleteFunc(lost, func(other string) bool { return other == name })
			})
		}

		run := func(steps []func()) {
			for i, next := range random.Perm(len(steps)) {
				steps[next]()
				// otherwise the controller lags, or does not run
				if random.IntN(3) > 0 || i == len(steps)-1 {
					for _, name := range queue {
						w.reconcile(name)
					}
					queue = nil
				}
				for _, tenant := range tenants {
					for _, keyspace := range tenant.keyspaces {
						if slices.Contains(lost, keyspace) && (w.isReady(tenant.name) || w.exists(keyspace)) {
							t.Fatalf("%s is ready, or its keyspace %s was created again", tenant.name, keyspace)
						}
					}
				}
			}
		}
		if seed%2 == 0 {
			steps, restores = append(steps, restores...), nil
		}

		run(steps)
		if len(restores) > 0 {
			for _, tenant := range tenants {
				w.wantReason(tenant.name, reasonKeyspaceMissing)
				w.equal("the message names the restore",
					strings.Contains(w.resource(tenant.name).Status.Conditions[0].Message, "keyspace restore"), true)
			}
			run(restores)
		}

		for _, tenant := range tenants {
			w.wantReason(tenant.name, reasonAvailable)
			w.wantData(tenant)
			tenant.client = w.clientOf(tenant.name)
			w.wantData(tenant)
		}
	}
}

func TestClientOfAMissingShardDoesNotLandInTheMainKeyspace(t *testing.T) {
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", "shards: [{name: events}]")
	data, main, shard := w.backUpData(), tenant.keyspaces[0], tenant.keyspaces[1]
	for _, first := range []string{main, shard} {
		w.loseVolumes()
		w.restoreKeyspace(data, first)
		w.wantReason("a/r", reasonKeyspaceMissing)
		dialled, second := shard, shard
		if first == shard {
			dialled, second = "", main
		}
		if _, err := w.put(tenant.client, dialled, "astray"); err == nil {
			t.Fatalf("with only %s restored, a client of %s has written", first, second)
		}
		w.restoreKeyspace(data, second)
		w.wantReason("a/r", reasonAvailable)
		w.wantData(tenant)
	}
}

func TestDistrustedCADoesNotReturnWithABackup(t *testing.T) {
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", "shards: [{name: events}]")
	objects, data := w.backUpObjects(), w.backUpData()
	wantRefused := func(when string) {
		t.Helper()
		w.equal(
			when,
			w.swap(tenant.client, "", "")+" "+w.swap(tenant.client, tenant.keyspaces[1], ""),
			"refused refused",
		)
	}
	w.check(w.admin().DistrustAuthorities(t.Context(), tenant.keyspaces[0]))
	w.loseObjects()
	w.restoreObjects(objects, isRecord)
	wantRefused("with the old record alone")
	w.restoreObjects(objects, isResource)
	wantRefused("with the old objects")
	w.loseVolumes()
	for _, name := range slices.Backward(tenant.keyspaces) {
		w.restoreKeyspace(data, name)
	}
	w.wantReason("a/r", reasonAvailable)
	wantRefused("with the old data")
}

func TestResourceWithoutAMark(t *testing.T) {
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", "deletionPolicy: Delete")
	objects := w.backUpObjects()
	isSecret := func(o kube.Object) bool { return !isRecord(o) && !isResource(o) }
	createdAgain := func(first func(kube.Object) bool, reason string) {
		t.Helper()
		w.loseObjects()
		w.restoreObjects(objects, first)
		w.apply("a/r", "deletionPolicy: Delete", reason)
	}
	createdAgain(isRecord, reasonKeyspaceTaken)
	w.equal("Secret and status of a stranger",
		[]any{len(w.secret("a/r-etcd-client").Data), w.resource("a/r").Status.Keyspace}, "[0 ]")
	w.restoreObjects(objects, isSecret)
	w.wantReason("a/r", reasonAvailable)
	w.wantData(tenant)

	createdAgain(isRecord, reasonKeyspaceTaken)
	w.remove("a/r")
	w.apply("a/r", "", reasonKeyspaceTaken) // the namespace is new too
	w.limit("default: {reclaim: true}")
	w.apply("a/r", "", reasonAvailable)
	w.limit("default: {}")
	w.equal(
		"old and new client",
		w.swap(tenant.client, "", "")+" "+w.swap(w.clientOf("a/r"), "", ""),
		"refused "+tenant.keyspaces[0],
	)

	w.loseVolumes()
	createdAgain(isRecord, reasonKeyspaceMissing)
	createdAgain(isSecret, reasonKeyspaceMissing)
	w.remove("a/r")
	w.apply("a/r", "", reasonAvailable)
}

func TestResourceOfVersion04IsRecognized(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	k := w.resource("a/r")
	k.Annotations = nil
	w.check(w.cfg.API.Update(t.Context(), k))
	objects := w.backUpObjects()
	w.reconcile("a/r")
	w.equal("mark", w.resource("a/r").Annotations[markAnnotation], name)

	w.loseObjects()
	w.loseVolumes()
	w.restoreObjects(objects, isResource)
	w.apply("a/r", "", reasonKeyspaceMissing)
}

func TestReclaimKeepsTheOldCertificates(t *testing.T) {
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", "shards: [{name: events}]")
	objects := w.backUpObjects()
	w.loseObjects()
	w.limit("default: {reclaim: true}")
	w.restoreObjects(objects, isResource)
	w.apply("a/r", "shards: [{name: events}]", reasonAvailable)
	w.wantData(tenant)
	w.check(w.admin().DistrustAuthorities(t.Context(), tenant.keyspaces[0]))
	w.reconcile("a/r")
	w.equal("shard after a distrust", w.swap(tenant.client, tenant.keyspaces[1], ""), "refused")
}

// GitOps creates the resource without its mark, while the operator restores one keyspace after
// the other.
func TestReclaimWaitsForAllKeyspaces(t *testing.T) {
	const spec = "shards: [{name: events}]"
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", spec)
	data := w.backUpData()
	w.limit("default: {reclaim: true}")
	for i, first := range tenant.keyspaces {
		w.loseObjects()
		w.loseVolumes()
		w.restoreKeyspace(data, first)
		w.apply("a/r", spec, reasonKeyspaceMissing)
		w.restoreKeyspace(data, tenant.keyspaces[1-i])
		w.apply("a/r", spec, reasonAvailable)
		w.wantData(tenant)
	}
}

func TestRetainedDataIsNotForgottenOnNewVolumes(t *testing.T) {
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", "")
	data := w.backUpData()
	w.remove("a/r")
	w.loseVolumes()
	w.reconcile("a/r")
	w.apply("a/r", "", reasonKeyspaceMissing)
	w.restoreKeyspace(data, tenant.keyspaces[0])
	w.wantReason("a/r", reasonAvailable)
	w.equal(
		"old and new client",
		w.swap(tenant.client, "", "")+" "+w.swap(w.clientOf("a/r"), "", ""),
		"refused "+tenant.keyspaces[0],
	)
}

func TestOnlyADeletedKeyspaceIsMadeAnew(t *testing.T) {
	w := newTestEnv(t)
	lost := keyspaceName(key("a/lost"), "")
	// as `cluster restore` does
	w.check(inside.Admin(w.nodes.Node(1).Host).NoteMissing(t.Context(), lost, []catalog.Missing{{Name: property.Keys}}))
	w.apply("a/lost", "", reasonKeyspaceMissing)
	w.wantEvent("flotilla keyspace restore " + lost)

	name := w.tenantWithData("a/r", "deletionPolicy: Delete").keyspaces[0]
	// the copy that this sets aside outlives the keyspace, as a backup does
	w.restoreKeyspace(w.backUpData(), name)
	w.remove("a/r")
	past, err := declared.Past(t.Context(), w.admin(), name)
	w.check(err)
	w.equal("keyspaces that had data", len(past.Keyspaces), 1)
	w.apply("a/r", "", reasonAvailable)
	w.wantEvent(past.Keyspaces[0].Known)
	w.equal("data", w.swap(w.clientOf("a/r"), "", ""), "")
	// An operator may have issued certificates of the cluster for the earlier keyspace.
	_, isRevoked := w.nodes.Node(1).Host.View().FindRevocation(catalog.RevokedKeyspace, name)
	w.equal("the name is revoked", isRevoked, true)
}

func TestKeyspaceDeletedWhileInUseIsNotMadeAnew(t *testing.T) {
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", "deletionPolicy: Delete")
	name, data := tenant.keyspaces[0], w.backUpData()
	// the copy that this sets aside outlives the keyspace, as a backup does
	w.restoreKeyspace(data, name)
	w.check(w.admin().DeleteKeyspace(t.Context(), name))
	w.loseObjects()
	w.apply("a/r", "deletionPolicy: Delete", reasonKeyspaceMissing)
	w.wantEvent("bring it back with")
	w.equal("made anew", w.exists(name), false)

	_, err := ops.ForgetName.Call(t.Context(), w.admin(), ops.KeyspaceRequest{Keyspace: name})
	w.check(err)
	w.apply("a/r", "deletionPolicy: Delete", reasonKeyspaceMissing) // a retry does not ask again
	w.remove("a/r")
	w.apply("a/r", "deletionPolicy: Delete", reasonAvailable)

	w.check(w.admin().DeleteKeyspace(t.Context(), name))
	w.replace(name)
	w.apply("a/r", "deletionPolicy: Delete", reasonAvailable)
	w.remove("a/r")
	w.apply("a/r", "", reasonAvailable) // the last deletion was the resource's
}

func TestCertificatesOutliveARestore(t *testing.T) {
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", "")
	name, revoked, oldObjects := tenant.keyspaces[0], tenant.client, w.backUpObjects()
	w.check(w.admin().Revoke(t.Context(), catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name}))
	w.poll()
	tenant.client = w.clientOf("a/r")
	data := w.backUpData()
	wantSameClients := func(when string) {
		t.Helper()
		w.wantReason("a/r", reasonAvailable)
		w.equal(when, w.swap(tenant.client, "", name)+" "+w.swap(revoked, "", ""), name+" refused")
	}

	w.loseVolumes()
	w.restoreConfirming(data, name, errors.New("no --yes"))
	w.apply("a/r", "", reasonKeyspaceMissing)
	w.check(w.admin().DeleteKeyspace(t.Context(), name))
	w.restoreKeyspace(data, name)
	wantSameClients("in a new cluster")

	w.loseObjects()
	w.restoreObjects(oldObjects, func(kube.Object) bool { return true })
	wantSameClients("with a record that is older than the CA")
	tenant.client = w.clientOf("a/r")
	wantSameClients("with the new Secret")
}

func TestReclaimingIsNoGrowth(t *testing.T) {
	w := newTestEnv(t)
	w.apply("a/r", "quota: 8Gi", reasonAvailable)
	w.loseObjects()
	w.limit("default: {keyspaces: 0, storage: 1Gi, quota: 1Gi, reclaim: true}")
	w.apply("a/r", "quota: 9Gi", reasonLimitExceeded)
	w.apply("a/r", "quota: 8Gi", reasonAvailable)
	w.apply("a/new", "quota: 1Mi", reasonLimitExceeded)
}
