package helm

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/quictransport/pki"
)

func TestOnlyANewClusterIsBootstrapped(t *testing.T) {
	w := newTestEnv(t)
	const bootstraps = "initial-cluster: 1=f-0.f-peers.ns.svc.test:7400,2=f-1.f-peers.ns.svc.test:7400\n"
	for range 2 { // Helm has given up the first time
		w.must(w.Prepare(t.Context(), 2))
		if !strings.HasSuffix(w.file(1), bootstraps) {
			t.Fatalf("a new pod has:\n%s", w.file(1))
		}
	}

	w.refuses(w.Prepare(t.Context(), 3), "being bootstrapped with 2 pods")
	w.nodes.members = []client.NodeStatus{
		{ID: 1, Address: w.address(0), State: "up"},
		{ID: 2, Address: w.address(1), State: "up"},
	}
	w.must(w.Finish(t.Context()))
	w.nodes.members = nil // all volumes are lost
	w.must(w.Prepare(t.Context(), 2))
	const joins = `node-id: 2
data: /data/node-2
advertise: f-1.f-peers.ns.svc.test:7400
etcd-advertise: f-1.f-peers.ns.svc.test:2379
join: f-0.f-peers.ns.svc.test:7400,f-1.f-peers.ns.svc.test:7400
`
	if got := w.file(1); got != joins {
		t.Errorf("after the cluster has served, a pod has:\n%s", got)
	}
}

func TestAReaddedPodHasANewID(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(3)
	w.upgrade(5)
	w.wantUp(1, 2, 3, 4, 5)
	w.upgrade(3)
	w.wantUp(1, 2, 3)
	if w.file(3) != "" || w.object("secrets/f-node-3") != nil {
		t.Error("the pod of a removed node keeps its settings or its key")
	}

	w.nodes.members = w.nodes.members[:3] // a status with many nodes leaves out the removed ones
	w.upgrade(4)
	w.upgrade(3)
	w.upgrade(5)
	w.wantUp(1, 2, 3, 204, 105)
	_, err := (certificate{name: pki.NodeName("flotilla", 204), rights: pki.AllRights()}).leafIn(w.secret("f-node-3"))
	if err != nil {
		t.Error(err)
	}
}

func TestALostRosterIsMadeFromTheMembers(t *testing.T) {
	w := newTestEnv(t)
	for _, replicas := range []int{5, 3, 4} {
		w.upgrade(replicas)
	}
	w.put("configmaps/f-roster", nil)
	w.must(w.Prepare(t.Context(), 5))
	for ordinal, want := range map[int]string{0: "node-id: 1\n", 3: "node-id: 104\n", 4: "node-id: 105\n"} {
		if got := w.file(ordinal); !strings.HasPrefix(got, want) || strings.Contains(got, "initial-cluster") {
			t.Errorf("pod %d has:\n%s", ordinal, got)
		}
	}
}

func TestShrinkingRemovesNothingUnlessItIsSafe(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(5)
	w.nodes.members = append(w.nodes.members, client.NodeStatus{ID: 9, Address: "elsewhere:7400", State: "up"})
	w.nodes.voters = 5
	w.refuses(w.Prepare(t.Context(), 4), "too few for the 5 voters")
	w.nodes.voters, w.nodes.leaderless = 3, true
	w.refuses(w.Prepare(t.Context(), 4), "only while the cluster answers")
	w.must(w.Prepare(t.Context(), 5))
	w.wantUp(1, 2, 3, 4, 5, 9)
	w.nodes.leaderless = false
	w.upgrade(3)
	w.wantUp(1, 2, 3, 9)
}

// onWrite calls itself for each line of a log.
type onWrite func(line string)

func (f onWrite) Write(p []byte) (int, error) {
	f(string(p))
	return len(p), nil
}

func TestACancelledRemovalIsUndone(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(4)
	w.nodes.slow = true
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w.Release.Log = slog.New(slog.NewTextHandler(onWrite(func(line string) {
		if strings.Contains(line, "node 4 is leaving") {
			cancel()
		}
	}), nil))
	if err := w.Prepare(ctx, 3); !errors.Is(err, context.Canceled) || w.file(3) == "" {
		t.Fatalf("a pod is let go while its node has replicas: %v", err)
	}
	w.upgrade(4)
	w.wantUp(1, 2, 3, 4)
}

func TestKeyspacesGetTheirOwnCertificates(t *testing.T) {
	w := newTestEnv(t)
	w.Keyspaces = []string{"team-a"}
	w.upgrade(1)
	w.upgrade(1)
	if len(w.nodes.keyspaces) != 1 {
		t.Errorf("made the keyspaces %v", w.nodes.keyspaces)
	}
	want := certificate{
		name:   pki.ClientName("flotilla"),
		rights: pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "team-a"},
	}
	if _, err := want.leafIn(w.secret("f-keyspace-team-a")); err != nil {
		t.Error(err)
	}
}

func TestCertificatesChangeOnlyForAReason(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(1)
	caData := w.object("secrets/f-ca")
	changes := func(reason string, want bool, job func()) {
		t.Helper()
		before := w.secret("f-node-0")[certKey]
		job()
		if bytes.Equal(before, w.secret("f-node-0")[certKey]) == want {
			t.Errorf("%s: changed is %v", reason, !want)
		}
	}
	changes("an upgrade", false, func() { w.upgrade(1) })
	changes("new hosts", true, func() {
		w.Hosts = []string{"*.etcd.example.com", "192.0.2.1"}
		w.upgrade(1)
	})
	changes("the same hosts", false, func() { w.upgrade(1) })
	changes("under half of the validity", true, func() {
		w.Validity = 49 * time.Hour
		w.upgrade(1)
	})
	changes("a renewal", true, func() { w.must(w.Renew(t.Context())) })
	if !bytes.Equal(caData, w.object("secrets/f-ca")) {
		t.Error("the CA has changed")
	}

	w.Cluster = "other"
	w.refuses(w.Prepare(t.Context(), 1), "belongs to cluster flotilla")
	w.put("secrets/f-ca", nil)
	w.refuses(w.Prepare(t.Context(), 1), "f-ca is gone")
}

// The stand-in for cert-manager signs what a Certificate asks for, so the jobs pass only if that is
// what the nodes need.
func TestCertManagerIsAskedForTheRightNames(t *testing.T) {
	w := newTestEnv(t)
	w.must(w.createCA(t.Context()))
	signer, err := w.openCA(t.Context())
	w.must(err)
	w.put("secrets/f-ca", nil)
	w.Issuer, w.Keyspaces = Issuer{Name: "ours"}, []string{"team-a"}
	w.applied = func(key string, object []byte) {
		if !strings.HasPrefix(key, "certificates/") {
			return
		}
		var asked struct {
			Spec struct {
				SecretName                          string
				IssuerRef                           Issuer
				URIs, DNSNames, IPAddresses, Usages []string
			}
		}
		err := json.Unmarshal(object, &asked)
		spec := asked.Spec
		name, rights, errName := pki.ParseRights(strings.Join(spec.URIs, ","))
		err = errors.Join(err, errName, signer.issue(t.Context(), certificate{
			spec.SecretName,
			name,
			rights,
			append(spec.DNSNames, spec.IPAddresses...),
		}))
		if err != nil ||
			spec.IssuerRef.Name != "ours" ||
			slices.Contains(spec.Usages, "server auth") != (name.Role == pki.RoleNode) {
			t.Errorf("%s: %v", object, err)
		}
	}
	for _, replicas := range []int{4, 3, 4, 3} {
		w.upgrade(replicas)
	}

	if w.object("certificates/f-node-2") == nil ||
		w.object("certificates/f-node-3") != nil ||
		w.object("secrets/f-ca") != nil {
		t.Error("want Certificates for the pods that are there, and no CA beside the issuer")
	}
}

func TestALostRosterBootstrapsNothingWhileTheClusterIsDown(t *testing.T) {
	w := newTestEnv(t)
	for _, replicas := range []int{4, 3, 4} {
		w.upgrade(replicas)
	}
	w.put("configmaps/f-roster", nil)
	w.nodes.leaderless = true
	w.refuses(w.Prepare(t.Context(), 1), "only while the cluster answers")
	w.must(w.Prepare(t.Context(), 4))
	got := w.file(3)
	if !strings.HasPrefix(got, "node-id: 104\n") || strings.Contains(got, "initial-cluster") {
		t.Errorf("pod 3 has:\n%s", got)
	}
}

func TestAnInterruptedInstallationStillBootstraps(t *testing.T) {
	for _, last := range []string{
		"secrets/f-ca", "secrets/f-admin", "configmaps/f-roster", "secrets/f-node-0", "secrets/f-node-1",
	} {
		t.Run(last, func(t *testing.T) {
			w := newTestEnv(t)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			w.applied = func(key string, _ []byte) {
				if key == last {
					cancel()
				}
			}
			_ = w.Prepare(ctx, 2) // the last answer may arrive or not
			w.must(w.Prepare(t.Context(), 2))
			if !strings.Contains(w.file(1), "initial-cluster") {
				t.Errorf("pod 1 has:\n%s", w.file(1))
			}
		})
	}
}

func TestOnlyNodesThatTakeReplicasCountForAShrink(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(5)
	w.nodes.voters = 3
	for _, state := range []string{"draining", "removed"} {
		w.nodes.find(2).State = state
		w.refuses(w.Prepare(t.Context(), 3), "too few for the 3 voters of group 1 (team-a)")
		w.wantUp(1, 3, 4, 5)
	}
	w.upgrade(4)
	w.wantUp(1, 3, 4, 102)
}

func TestTheDomainOfABootstrappedClusterStays(t *testing.T) {
	w := newTestEnv(t)
	w.Domain = "mistyped"
	w.must(w.Prepare(t.Context(), 2))
	w.Domain = "test"
	w.upgrade(2)
	w.Domain, w.nodes.leaderless = "cluster.local", true // no name of that domain resolves
	w.refuses(w.Prepare(t.Context(), 2), "the nodes were not set up as")
}

func TestCertManagerIsNotAskedForAnotherCluster(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(1)
	w.Issuer, w.Cluster = Issuer{Name: "ours"}, "other"
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w.applied = func(string, []byte) { cancel() }
	w.refuses(w.Prepare(ctx, 1), "the nodes were not set up as")
}

func TestStartingOverDeletesOnlyThisRelease(t *testing.T) {
	w := newTestEnv(t)
	got := w.reinstallAdvice()
	if !strings.Contains(got, "-n ns ") ||
		!strings.Contains(got, "app.kubernetes.io/name=flotilla,app.kubernetes.io/instance=f'") {
		t.Error(got)
	}
}

func TestOnlyTheValueFinalizesAnUpgrade(t *testing.T) {
	w := newTestEnv(t)
	w.nodes.level = level.Top - 1
	for _, value := range []level.Level{0, level.Top - 1, level.Top} {
		w.UpgradeLevel = value
		w.upgrade(3)
		if w.nodes.level != max(value, level.Top-1) {
			t.Errorf("with upgradeLevel %d, the cluster is at level %d", value, w.nodes.level)
		}
	}
	// The job may run before the first new pod has raised the cluster to the minimum serving level.
	w.nodes.level, w.UpgradeLevel = level.MinServing-1, level.MinServing
	w.must(w.Finish(t.Context()))
	if w.nodes.level > level.MinServing {
		t.Errorf("with the minimum serving level as upgradeLevel, the cluster is at level %d", w.nodes.level)
	}
	w.UpgradeLevel = level.Top + 1
	w.refuses(w.Finish(t.Context()), "this image can raise it to")
	w.nodes.level = level.Top + 1
	w.refuses(w.Prepare(t.Context(), 3), "this image knows levels up to")
}

func TestPodsOlderThanTheLastReleaseStopAnUpgrade(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(3)
	w.nodes.level = level.MinServing - 1
	w.nodes.versions = []ops.UpgradeNode{{ID: 1, Level: level.MinServing, Up: true}, {ID: 2, Level: level.MinServing - 1}}
	w.must(w.Prepare(t.Context(), 3))

	w.nodes.versions[1].Up = true
	w.refuses(w.Prepare(t.Context(), 3), "beside which this image cannot run")
	w.Dial = func(context.Context, client.Config) (Nodes, error) { return nil, client.ErrOldNode }
	w.refuses(w.Prepare(t.Context(), 3), "beside which this image cannot run")
}
