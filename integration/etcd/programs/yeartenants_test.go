//go:build programs && linux && manual

package programs

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"flotilla/integration/etcd/rig"
)

// A tenant pauses between two writes, so that two cores carry the load beside the other programs.
// One in ten is busy, because a connection that is cut fails only the requests that are under way.
const (
	usualPause = 200 * time.Millisecond
	busyPause  = 2 * time.Millisecond
)

const (
	keyPrefix = "/keys/"
	leasedKey = "/alive"
)

// keyOf returns the key of a tenant's nth write.
func keyOf(n int) string { return fmt.Sprintf("%s%07d", keyPrefix, n) }

// A tenant has one client of etcd for all its life. It writes keys that it never overwrites,
// watches them, and keeps a lease alive.
type tenant struct {
	name        string
	certificate *holder
	client      *clientv3.Client
	stopWriting func()
	// acknowledged and revision, that of the last acknowledged write, belong to the writer until
	// stopWriting returns.
	acknowledged map[string]string
	revision     int64

	mu struct {
		sync.Mutex
		watched map[string]string
	}
}

// connect returns a client as etcd's manual makes it, which reads its files for each connection.
func (y *year) connect(h *holder) *clientv3.Client {
	secure, err := rig.ClientTLS(h.dir(), "")
	y.must(err)
	client, err := clientv3.New(clientv3.Config{
		Endpoints:         everyAddress("https://%s:2379"),
		TLS:               secure,
		DialKeepAliveTime: 30 * time.Second,
		Logger:            zap.NewNop(),
	})
	y.must(err)
	y.Cleanup(func() { _ = client.Close() })
	return client
}

// createKeyspace returns the holder of the new keyspace's certificate.
func (y *year) createKeyspace(name string) *holder {
	y.admin("keyspace", "create", name)
	return y.ca.admitTenant(name)
}

func (y *year) addTenant() {
	number := len(y.tenants) + len(y.departed) + 1
	t := &tenant{name: fmt.Sprint("tenant-", number), acknowledged: map[string]string{}}
	t.mu.watched = map[string]string{}
	t.certificate = y.createKeyspace(t.name)
	t.client = y.connect(t.certificate)
	go t.watch(y.Context(), y.holdLease(t))

	pause := usualPause
	if number%10 == 2 {
		pause = busyPause
	}
	// This is what Client.Put calls. That would replace the reason of a timeout by ctx.Err().
	kv := clientv3.RetryKVClient(t.client)
	sent := 0
	t.stopWriting = y.repeat(pause, func(ctx context.Context) {
		sent++
		key, value := keyOf(sent), rand.Text()
		y.ledger.request(t.name, func() error {
			answer, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value)}, grpc.WaitForReady(true))
			if err == nil {
				t.acknowledged[key], t.revision = value, answer.Header.Revision
			}
			return err
		})
	})
	y.tenants = append(y.tenants, t)
	y.say("%s has come", t.name)
}

// holdLease writes leasedKey with a lease that the client keeps alive, and returns the revision.
func (y *year) holdLease(t *tenant) int64 {
	ctx, cancel := context.WithTimeout(y.Context(), requestTimeout)
	defer cancel()
	lease, err := t.client.Grant(ctx, 60)
	y.must(err)
	put, err := t.client.Put(ctx, leasedKey, "yes", clientv3.WithLease(lease.ID))
	y.must(err)
	renewals, err := t.client.KeepAlive(y.Context(), lease.ID)
	y.must(err)
	go func() {
		for range renewals { // judgeTenant looks at the key instead
		}
	}()
	return put.Header.Revision
}

// watch notes the tenant's keys from revision on. A watch that ends is not made again, so
// judgeTenant then misses keys.
func (t *tenant) watch(ctx context.Context, revision int64) {
	for answer := range t.client.Watch(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithRev(revision)) {
		t.mu.Lock()
		for _, event := range answer.Events {
			if event.Type == clientv3.EventTypePut {
				t.mu.watched[string(event.Kv.Key)] = string(event.Kv.Value)
			}
		}
		t.mu.Unlock()
	}
}

func (t *tenant) watched() map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.mu.watched)
}

// removeTenant lets the oldest tenant leave. Its renewals end before its certificates are revoked.
func (y *year) removeTenant() {
	t := y.tenants[0]
	y.judgeTenant(t)
	y.must(t.client.Close())
	y.ca.retire(t.certificate)
	y.ca.shutOut(t.certificate.provisioner)
	y.admin("keyspace", "delete", t.name, "--revoke", "--yes")
	y.tenants, y.departed = y.tenants[1:], append(y.departed, t)
	y.say("%s has left", t.name)
}

// loseWrite deletes the oldest tenant's first key behind its back.
func (y *year) loseWrite() {
	t := y.tenants[0]
	answer, err := t.client.Delete(y.Context(), keyOf(1))
	y.must(err)
	y.say("SPOILED: %s has lost %d key", t.name, answer.Deleted)
}

// forgetRenewals lets the oldest tenant's certificate run out.
func (y *year) forgetRenewals() {
	t := y.tenants[0]
	y.ca.retire(t.certificate)
	y.say("SPOILED: the certificate of %s is no longer renewed", t.name)
}

// read returns the keys below prefix.
func (y *year) read(client *clientv3.Client, prefix string) map[string]string {
	y.Helper()
	ctx, cancel := context.WithTimeout(y.Context(), requestTimeout)
	defer cancel()
	answer, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	y.must(err)
	found := map[string]string{}
	for _, kv := range answer.Kvs {
		found[string(kv.Key)] = string(kv.Value)
	}
	return found
}

// judgeTenant ends the tenant's writes. Its keyspace and its watch must have all that were
// acknowledged, and its lease must be alive.
func (y *year) judgeTenant(t *tenant) {
	t.stopWriting()
	y.judgeKept(t.name, t.acknowledged, y.read(t.client, keyPrefix))
	if len(y.read(t.client, leasedKey)) == 0 {
		y.Errorf("%s has lost its lease", t.name)
	}
	y.until("the watch of "+t.name+" has every write", func() error {
		watched := t.watched()
		for key, value := range t.acknowledged {
			if watched[key] != value {
				return fmt.Errorf("it lacks %s", key)
			}
		}
		return nil
	})
}
