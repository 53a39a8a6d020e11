package tenancy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/testutil/poll"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

func (w *testEnv) condition(name, kind string) metav1.Condition {
	if c := meta.FindStatusCondition(w.resource(name).Status.Conditions, kind); c != nil {
		return *c
	}
	return metav1.Condition{}
}

// connect dials the cluster's own name with a resource's default Secret.
func (w *testEnv) connect(name string) *grpc.ClientConn {
	return w.nodes.Dial(1, "", etcdtest.WithTLS(w.clientOf(name)), grpc.WithAuthority(etcdtest.Domain))
}

// wantTruth polls, and checks the reason of Ready and that a put with the resource's Secret agrees
// with it.
func (w *testEnv) wantTruth(name, reason string) {
	w.Helper()
	_, err := pb.NewKVClient(w.connect(name)).Put(w.Context(), &pb.PutRequest{Key: []byte("probe")})
	w.poll()
	w.wantReason(name, reason)
	c := w.condition(name, conditionReady)
	if (c.Status == metav1.ConditionTrue) != (err == nil) || c.Status == metav1.ConditionUnknown {
		w.Fatalf("Ready is %s (%s), and a put returns %v", c.Status, c.Message, err)
	}
}

func TestReadyMeansThatAClientCanWrite(t *testing.T) {
	w, ctx := newTestEnv(t), t.Context()
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	maintenance := pb.NewMaintenanceClient(w.connect("a/r"))
	for reason, alarms := range map[string][]*pb.AlarmRequest{
		"Alarm":  {{Alarm: pb.AlarmType_NOSPACE, MemberID: 1}, {Alarm: pb.AlarmType_CORRUPT}},
		"Fenced": {{Alarm: pb.AlarmType_CORRUPT, MemberID: 7}},
	} {
		for _, alarm := range alarms {
			for _, alarm.Action = range []pb.AlarmRequest_AlarmAction{
				pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_DEACTIVATE,
			} {
				_, err := maintenance.Alarm(ctx, alarm)
				w.check(err)
				if alarm.Action == pb.AlarmRequest_ACTIVATE {
					w.wantTruth("a/r", reason)
				} else {
					w.wantTruth("a/r", reasonAvailable)
				}
			}
		}
	}

	w.check(w.admin().SetKeyspaceSuspended(ctx, name, true))
	w.wantTruth("a/r", "Suspended")
	w.wantEvent("flotilla keyspace resume " + name)
	w.check(w.admin().SetKeyspaceSuspended(ctx, name, false))

	// No put has raised the alarm yet, and no poll has seen either quota.
	w.swap(w.clientOf("a/r"), "", strings.Repeat("x", 64<<10))
	w.apply("a/r", "quota: 32Ki, forceQuota: true", "Full")
	w.wantTruth("a/r", "Full")
	w.apply("a/r", "", reasonAvailable)

	w.nodes.Node(1).Host.Handle("flotilla.room", func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
		return binary.AppendVarint(nil, 0), nil // the disk has no headroom
	})
	// until the node measures again
	for kv := pb.NewKVClient(w.connect("a/r")); ; time.Sleep(100 * time.Millisecond) {
		if _, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")}); err != nil {
			break
		}
	}
	w.wantTruth("a/r", "DisksFull")
}

func TestAuthCannotLockTheSecretOut(t *testing.T) {
	w, ctx := newTestEnv(t), t.Context()
	w.apply("a/r", "", reasonAvailable)
	auth := pb.NewAuthClient(w.connect("a/r"))
	_, withoutRoot := auth.AuthEnable(ctx, &pb.AuthEnableRequest{})
	_, err := auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"})
	w.check(err)
	_, err = auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	w.check(err)
	_, err = auth.AuthEnable(ctx, &pb.AuthEnableRequest{})
	w.check(err)
	_, deleted := auth.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: "root"})
	_, demoted := auth.UserRevokeRole(ctx, &pb.AuthUserRevokeRoleRequest{Name: "root", Role: "root"})
	w.equal("refused: Auth without root, deleting root, taking its role",
		[]bool{withoutRoot != nil, deleted != nil, demoted != nil}, "[true true true]")
	w.wantTruth("a/r", reasonAvailable)
}

func TestAPollAloneDoesNotChangeReady(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	w.poll()
	for obstacle, checkedSoon := range map[serving.Obstacle]bool{serving.Electing: false, serving.NoQuorum: true} {
		polled := *w.controller.observer.latest.Load()
		facts := polled.keyspaces[name]
		facts.obstacle, polled.keyspaces = obstacle, maps.Clone(polled.keyspaces)
		polled.keyspaces[name] = facts
		w.controller.observer.latest.Store(&polled)
		w.steps = nil
		w.equal("checked again soon after "+obstacle.Text, w.reconcile("a/r") <= pollInterval, checkedSoon)
		w.equal("writes", w.steps, "[]")
	}
}

func TestReadyNeedsACertificateForEachAddress(t *testing.T) {
	w := newTestEnv(t)
	w.cfg.EtcdEndpoints = []string{w.nodes.Node(1).Addr}
	w.restart()
	w.apply("a/r", "", reasonServerCertificate)
	w.wantEvent("do not cover flotilla.system.svc")
	w.cfg.Address = etcdtest.Domain + etcdPort
	w.restart()
	w.apply("a/r", "", reasonAvailable)
	w.apply("a/r", "shards: [{name: events}]", reasonServerCertificate)

	other := string(certPEM(etcdtest.NewAuthority(t, "other").Certificate))
	fault := w.controller.observer.verifyServers(t.Context(), w.cfg.Address, other, "")
	if !strings.Contains(fault, "not from the CAs") {
		t.Errorf("with another CA: %q", fault)
	}
}

func TestReadyEndsWithADamagedRecord(t *testing.T) {
	w := newTestEnv(t)
	w.apply("a/r", "", reasonAvailable)
	record := w.secret(w.cfg.Release.recordKey(key("a/r")).String())
	record.Data = nil
	w.check(w.cfg.API.Update(t.Context(), record))
	_, err := w.controller.Reconcile(t.Context(), reconcile.Request{NamespacedName: key("a/r")})
	w.equal("Ready, tried again", []any{w.condition("a/r", conditionReady).Status, err != nil}, "[Unknown true]")
}

// fullAPI creates nothing, like an API server with a ResourceQuota that is used up.
type fullAPI struct{ kube.Client }

func (fullAPI) Create(context.Context, kube.Object, ...kube.CreateOption) error {
	return errors.New("exceeded quota")
}

func TestReadyNeedsTheSecretAndTheServices(t *testing.T) {
	w := newTestEnv(t)
	shard := &corev1.Service{}
	shard.Namespace, shard.Name = w.cfg.Release.Namespace, w.apply("a/r", "shards: [{name: events}]",
		reasonAvailable).Shards[0].Keyspace
	w.check(w.cfg.API.Get(t.Context(), kube.ObjectKeyFromObject(shard), shard))
	for reason, lost := range map[string]kube.Object{
		reasonServiceMissing: shard,
		reasonSecretUnusable: w.secret("a/r-etcd-client"),
	} {
		w.check(w.cfg.API.Delete(t.Context(), lost))
		w.controller.API = fullAPI{w.cfg.API}
		requests := w.controller.resourceOf(t.Context(), lost)
		w.equal("its watch reconciles", requests, []reconcile.Request{{NamespacedName: key("a/r")}})
		_, err := w.controller.Reconcile(t.Context(), requests[0])
		c := w.condition("a/r", conditionReady)
		w.equal("status, reason, tried again", []any{c.Status, c.Reason, err != nil}, []any{"False", reason, true})
		w.controller.API = w.cfg.API
		w.reconcile("a/r")
		w.wantReason("a/r", reasonAvailable)
	}
}

func TestTenantMovesInFromALiveSource(t *testing.T) {
	const spec = "existingKeyspace: moved"
	w, ctx := newTestEnv(t), t.Context()
	node, old := w.nodes.Node(1), w.apply("b/old", "", reasonAvailable).Keyspace
	sourceID := link.ClusterID(node.Host.View(), w.actual(old).Group)
	w.swap(w.clientOf("b/old"), "", "from the source")
	w.limit("namespaces: {a: {adopt: [moved]}}")
	w.apply("a/r", spec, reasonKeyspaceMissing)
	w.wantEvent("flotilla keyspace follow moved")

	// This is the first step of `keyspace follow`. Without credentials, the keyspace stays empty.
	source := ops.Source{Endpoints: []string{w.nodes.URL(1)}, Credentials: t.TempDir()}
	_, err := node.Keyspaces.Lifecycle().ImportLinked(
		ctx,
		"moved",
		nil,
		1<<30,
		linkwire.Source{Endpoints: source.Endpoints, Credentials: source.Credentials},
		sourceID,
		catalog.Provenance{},
	)
	w.check(err)
	w.apply("a/r", spec, "Following")
	w.wantEvent("no copy of its source yet")
	early := w.clientOf("a/r")

	source.Credentials = filepath.Join(t.TempDir(), "prod") // as the chart mounts them
	for key, data := range w.secret("b/old-etcd-client").Data {
		w.check(os.WriteFile(source.Credentials+"."+key, data, 0o600))
	}

	for _, stage := range []string{"Following", reasonAvailable} {
		source.Forward = stage == reasonAvailable
		_, err = ops.Follow.Call(ctx, w.admin(), ops.FollowRequest{Keyspace: "moved", Source: source})
		w.check(err)
		w.wantTruth("a/r", stage)
	}

	w.equal("with the first Secret", w.swap(early, "", "forwarded"), "from the source")

	switched, err := ops.Switch.Call(ctx, w.admin(), ops.SwitchRequest{
		Keyspace:      "moved",
		IgnoreWriters: true,
		QuietMS:       1,
	})
	if err != nil || !switched.Switched {
		t.Fatalf("%+v: %v", switched, err)
	}
	w.wantTruth("a/r", reasonAvailable)
	w.wantTruth("b/old", "Fenced")
	w.equal("after the switch", w.swap(early, "", ""), "forwarded")
}

func TestAdoptedHistoryIsNotDiscardedInSilence(t *testing.T) {
	const kamaji = ", secrets: [{name: s, format: Kamaji}]"
	w := newTestEnv(t)
	w.nodes.Create("a")
	w.nodes.Create("b")
	w.limit("namespaces: {a: {adopt: [a]}, b: {adopt: [b]}}")
	for _, c := range []struct{ keyspace, more, want string }{
		{"a", kamaji, "1h "},
		{"b", "", "default NoRetention"},
		{"b", kamaji, "default NoRetention"}, // as after an upgrade of the controller
		{"b", ", settings: {compaction: off}", "off "},
	} {
		name := c.keyspace + "/r"
		w.apply(name, "existingKeyspace: "+c.keyspace+c.more, reasonAvailable)
		w.equal(
			name+c.more,
			w.actual(c.keyspace).Settings[settingCompaction]+" "+w.condition(name, conditionCompaction).Reason,
			c.want,
		)
	}
	w.wantEvent("set spec.settings.compaction")
}

// A poll without a quorum takes its whole timeout.
func TestLostQuorumEndsReady(t *testing.T) {
	w := newTestEnv(t)
	second := w.nodes.Join()
	w.nodes.Join()
	w.apply("a/r", "settings: {replication: 3}", reasonAvailable)
	name := w.resource("a/r").Status.Keyspace
	for ; ; time.Sleep(100 * time.Millisecond) { // until the new nodes are voters
		_, g, err := w.admin().ShowKeyspace(t.Context(), name)
		w.check(err)
		if len(g.Voters) == 3 && g.State == "ok" {
			break
		}
	}

	w.poll()
	pollUntil := func(want string) {
		t.Helper()
		// as the controller polls in an outage
		poll.Every(time.Second).For(time.Minute).Must(t, func() error {
			for _, resource := range w.controller.poll(t.Context()) {
				// the status has the error
				_, _ = w.controller.Reconcile(t.Context(), reconcile.Request{NamespacedName: resource})
			}
			if c := w.condition("a/r", conditionReady); string(c.Status)+" "+c.Reason != want {
				return fmt.Errorf("got %v, want %s", c, want)
			}
			return nil
		})
	}
	w.nodes.Kill(second)
	w.nodes.Kill(second + 1)
	pollUntil("False NoQuorum")
	w.restart() // a new controller finds the same
	w.reconcile("a/r")
	w.wantReason("a/r", "NoQuorum")
	w.nodes.Restart(second)
	pollUntil("True Available")
}
