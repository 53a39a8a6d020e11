//go:build manual

package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	coordination "k8s.io/api/coordination/v1"
	v1 "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

const (
	leases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
	// renewEvery and renewWithin are how kube-controller-manager renews its leader's Lease.
	renewEvery, renewWithin = 2 * time.Second, 5 * time.Second
	// An API server renews the Lease of its own identity every ten seconds.
	maxIdentityAge = 15 * time.Second
)

// Careless controllers write config maps and events as fast as they can. Events have leases of
// etcd. No request may fail, and the Lease objects must be renewed in time.
func TestControlPlaneAtItsWriteRate(t *testing.T) {
	c := startFlotilla(t)
	_, err := c.Admin(t.Context(), "keyspace", "set", rig.Default, "write-rate", "64KiB/s", "--yes")
	must(t, err)
	var p *plane
	timed(t, "the start", func() { p = startPlane(t, keyspaceFlags(t, c, rig.Default)...) })
	must(t, p.fill(t.Context(), "careless", "careless", 0, 1))
	leader := `{"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "leader"}}`
	must(t, p.RESTClient().Post().AbsPath(leases).Body([]byte(leader)).Do(t.Context()).Error())

	stopFlood := p.flood(t)
	var slowest, oldest time.Duration
	for end := time.Now().Add(time.Minute); time.Now().Before(end); testbed.Sleep(t.Context(), renewEvery) {
		slowest = max(slowest, p.renewLeader(t))
		oldest = max(oldest, p.ageOfIdentity(t))
		must(t, p.RESTClient().Get().AbsPath("/readyz").Do(t.Context()).Error())
		_, err := p.ConfigMaps("careless").List(t.Context(), meta.ListOptions{Limit: 10})
		must(t, err)
	}
	shown, err := c.Admin(t.Context(), "keyspace", "show", rig.Default, "-o", "table")
	must(t, err)
	created := stopFlood()

	t.Logf("%d objects were created; the slowest renewal took %v; the server's own Lease was at most %v old",
		created, slowest.Round(time.Millisecond), oldest.Round(time.Millisecond))
	if oldest > maxIdentityAge {
		t.Error("that is too old")
	}
	if !strings.Contains(shown, "64KiB/s; writes wait") {
		t.Errorf("the keyspace was not held at its rate:\n%s", shown)
	}
}

// flood creates objects until stop is called, which returns their number.
func (p *plane) flood(t *testing.T) (stop func() int64) {
	ctx, cancel := context.WithCancel(t.Context())
	object := meta.ObjectMeta{GenerateName: "flood-", Namespace: "careless"}
	createMap := func() error {
		m := &v1.ConfigMap{ObjectMeta: object, Data: map[string]string{"text": strings.Repeat("x", 4<<10)}}
		_, err := p.ConfigMaps("careless").Create(ctx, m, meta.CreateOptions{})
		return err
	}
	createEvent := func() error {
		e := &v1.Event{ObjectMeta: object, InvolvedObject: v1.ObjectReference{Namespace: "careless"}}
		_, err := p.Events("careless").Create(ctx, e, meta.CreateOptions{})
		return err
	}

	var writers sync.WaitGroup
	var created atomic.Int64
	for range 20 {
		for _, create := range []func() error{createMap, createEvent} {
			writers.Go(func() {
				err := create()
				for ; err == nil; err = create() {
					created.Add(1)
				}
				if ctx.Err() == nil {
					t.Error("a write of the flood:", err)
				}
			})
		}
	}
	t.Cleanup(writers.Wait)
	return func() int64 {
		cancel()
		writers.Wait()
		return created.Load()
	}
}

// renewLeader renews the Lease "leader", and returns how long that took.
func (p *plane) renewLeader(t *testing.T) time.Duration {
	ctx, cancel := context.WithTimeout(t.Context(), renewWithin)
	defer cancel()
	began := time.Now()
	patch := fmt.Appendf(nil, `{"spec": {"renewTime": %q}}`, began.UTC().Format(meta.RFC3339Micro))
	must(t, p.RESTClient().Patch(types.MergePatchType).AbsPath(leases, "leader").Body(patch).Do(ctx).Error())
	return time.Since(began)
}

// ageOfIdentity returns how long ago the API server has renewed its own Lease.
func (p *plane) ageOfIdentity(t *testing.T) time.Duration {
	body, err := p.RESTClient().Get().AbsPath(leases).
		Param("labelSelector", "apiserver.kubernetes.io/identity").
		SetHeader("Accept", "application/json").
		DoRaw(t.Context())
	must(t, err)
	var list coordination.LeaseList
	must(t, json.Unmarshal(body, &list))
	if len(list.Items) != 1 {
		t.Fatalf("the API server has %d Leases", len(list.Items))
	}
	return time.Since(list.Items[0].Spec.RenewTime.Time)
}
