//go:build e2e && upgrade

package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

// The lease of a loggedInTenant. It outlasts any failover, but not a test in which its renewals
// are lost.
const tenantLease, tenantLeaseSeconds = 7, 30

// loggedInTenant uses a keyspace that has Auth on, through each node in turn. As a Store it is the
// user "app", and ties every key to one lease. The methods that take a *testing.T belong to the
// test's goroutine.
type loggedInTenant struct {
	keyspace
	ports     []string
	users     []string // all may use the keys below "app/", and no others
	mebibytes int      // how many large values it has
	turn      atomic.Uint64
	tokens    sync.Map // by user
}

// newTenant creates a keyspace with users, a lease and more than the 16 MiB above which snapshots
// refer to the keyspace's file.
func (c *testCluster) newTenant(t *testing.T, name string) *loggedInTenant {
	t.Helper()
	n := &loggedInTenant{keyspace: c.newKeyspace(t, name)}
	for _, node := range c.nodes {
		n.ports = append(n.ports, node.etcd)
	}

	n.must(t, "", "auth/user/add", fields{"name": "root", "password": "secret of root"})
	n.must(t, "", "auth/user/grant", fields{"user": "root", "role": "root"})
	n.must(t, "", "auth/enable", fields{})
	n.must(t, "root", "auth/role/add", fields{"name": "app"})
	n.must(t, "root", "auth/role/grant", fields{
		"name": "app",
		"perm": fields{"permType": "READWRITE", "key": []byte("app/"), "range_end": []byte("app0")},
	})
	n.addUser(t, "app")
	n.grow(t, 20)
	n.must(t, "app", "lease/grant", fields{"ID": tenantLease, "TTL": tenantLeaseSeconds})
	return n
}

// call sends a request as user, who logs in first if need be. The empty user sends no token.
func (n *loggedInTenant) call(ctx context.Context, user, path string, request fields) (etcdAnswer, error) {
	port := n.ports[n.turn.Add(1)%uint64(len(n.ports))]
	if user == "" {
		return callEtcd(ctx, port, n.name, "", path, request)
	}
	if token, has := n.tokens.Load(user); has {
		answer, err := callEtcd(ctx, port, n.name, token.(string), path, request)
		if !strings.Contains(fmt.Sprint(err), "invalid auth token") {
			return answer, err
		}
	}

	login, err := callEtcd(ctx, port, n.name, "", "auth/authenticate", fields{
		"name":     user,
		"password": "secret of " + user,
	})
	if err != nil {
		return login, err
	}
	n.tokens.Store(user, login.Token)
	return callEtcd(ctx, port, n.name, login.Token, path, request)
}

func (n *loggedInTenant) must(t *testing.T, user, path string, request fields) etcdAnswer {
	t.Helper()
	answer, err := n.call(t.Context(), user, path, request)
	if err != nil {
		t.Fatalf("%s as %q in %s: %v", path, user, n.name, err)
	}
	return answer
}

func (n *loggedInTenant) addUser(t *testing.T, name string) {
	t.Helper()
	n.must(t, "root", "auth/user/add", fields{"name": name, "password": "secret of " + name})
	n.must(t, "root", "auth/user/grant", fields{"user": name, "role": "app"})
	n.users = append(n.users, name)
}

func (n *loggedInTenant) grow(t *testing.T, mebibytes int) {
	t.Helper()
	for range mebibytes {
		key, value := mebibyte(n.mebibytes)
		n.must(t, "app", "kv/put", fields{"key": key, "value": value})
		n.mebibytes++
	}
}

// keepAlive renews the lease until ctx ends. A renewal may meet a node that is down, and verify
// shows whether enough got through.
func (n *loggedInTenant) keepAlive(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
		_, _ = n.call(ctx, "app", "lease/keepalive", fields{"ID": tenantLease})
	}
}

// Put implements Store, at a pace that leaves the CPU to the nodes.
func (n *loggedInTenant) Put(ctx context.Context, key string, value []byte, _ *uint64) (uint64, error) {
	time.Sleep(50 * time.Millisecond)
	if testenv.Quick() { // each key is read back five times
		time.Sleep(75 * time.Millisecond)
	}
	answer, err := n.call(ctx, "app", "kv/put", fields{"key": []byte(key), "value": value, "lease": tenantLease})
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(answer.Header.Revision, 10, 64)
}

// Get implements Store.
func (n *loggedInTenant) Get(ctx context.Context, key string) (value []byte, revision uint64, found bool, err error) {
	answer, err := n.call(ctx, "app", "kv/range", fields{"key": []byte(key)})
	if err != nil || len(answer.Kvs) == 0 {
		return nil, 0, false, err
	}
	if answer.Kvs[0].Lease != tenantLease {
		err = errors.New("it has lost its lease")
	}
	return answer.Kvs[0].Value, answer.Kvs[0].Revision, true, err
}

// verify checks the rights of all users, the large values, and every write of the load.
func (n *loggedInTenant) verify(t *testing.T, writes *WriteLoad) {
	t.Helper()
	for _, user := range n.users {
		n.must(t, user, "lease/keepalive", fields{"ID": tenantLease})
		n.must(t, user, "kv/range", fields{"key": []byte("app/")})
		_, err := n.call(t.Context(), user, "kv/range", fields{"key": []byte("other")})
		if !strings.Contains(fmt.Sprint(err), "permission denied") {
			t.Errorf("%s reads beyond its role: %v", user, err)
		}
	}

	if err := writes.Verify(t.Context(), n); err != nil {
		t.Fatalf("%s: %v", n.name, err)
	}
	for i := range n.mebibytes {
		key, want := mebibyte(i)
		got := n.must(t, "app", "kv/range", fields{"key": key}).Kvs
		if len(got) != 1 || !bytes.Equal(got[0].Value, want) {
			t.Errorf("%s is lost or changed in %s", key, n.name)
		}
	}
}
