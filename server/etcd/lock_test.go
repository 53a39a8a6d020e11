package etcd_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/mvcc/watch"
	"flotilla/server/etcd/etcdtest"
)

// lockReply has the fields of all replies of the Lock and Election services in JSON.
type lockReply struct {
	Key     []byte
	Leader  json.RawMessage
	KV      struct{ Value []byte }
	Result  *lockReply
	Message string // of an error
}

// postAsync posts a request to the gateway and returns its replies.
func (c leaseClient) postAsync(ctx context.Context, path, format string, args ...any) <-chan lockReply {
	replies := make(chan lockReply, 16)
	go func() {
		defer close(replies)
		request, _ := http.NewRequestWithContext(
			ctx,
			http.MethodPost,
			c.url+"/v3/"+path,
			strings.NewReader(fmt.Sprintf(format, args...)),
		)
		response, err := c.web.Do(request)
		if err != nil {
			replies <- lockReply{Message: err.Error()}
			return
		}
		defer response.Body.Close()

		for d := json.NewDecoder(response.Body); ; {
			var r lockReply
			if d.Decode(&r) != nil {
				return
			}
			replies <- r
		}
	}()
	return replies
}

// expect returns the next reply, which must have this error message or none.
func (c leaseClient) expect(message string, replies <-chan lockReply) lockReply {
	c.t.Helper()
	c.until("a reply", func() (bool, error) { return len(replies) > 0, nil })
	r := <-replies
	if r.Message != message {
		c.t.Fatalf("error %q, want %q", r.Message, message)
	}
	return r
}

// lock asks for the lock "a" with a lease, and waits until the keyspace has reached revision.
func (c leaseClient) lock(ctx context.Context, lease, revision int64) <-chan lockReply {
	c.t.Helper()
	c.grant(lease, 3600)
	replies := c.postAsync(ctx, "lock/lock", `{"name": "YQ==", "lease": %d}`, lease)
	c.until("a claim", func() (bool, error) {
		r, err := c.Range(c.t.Context(), &pb.RangeRequest{Key: []byte("a")})
		return r.GetHeader().GetRevision() >= revision, err
	})
	return replies
}

func TestLockPassesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseClient(t, etcdtest.Simulate(t, etcdtest.Options{}), 1)
		ctx := t.Context()
		c.expect("etcdserver: requested lease not found", c.postAsync(ctx, "lock/lock", `{"name": "YQ==", "lease": 1}`))
		if r := c.expect("", c.lock(ctx, 0xff, 2)); string(r.Key) != "a/ff" {
			t.Fatalf("the lock's key is %q", r.Key)
		}

		abandoned, cancel := context.WithCancel(ctx)
		c.lock(abandoned, 5, 3)
		lost := c.lock(ctx, 4, 4)
		c.lock(abandoned, 3, 5)
		last := c.lock(ctx, 2, 6)
		// it keeps its position in the queue although the first request is withdrawn
		repeated := c.lock(ctx, 3, 7)
		c.lock(abandoned, 5, 8) // it is withdrawn, because both requests are cancelled
		cancel()
		c.expect("", c.postAsync(ctx, "lease/revoke", `{"ID": 4}`))
		c.awaitKeys(3)
		if len(repeated)+len(last) > 0 {
			t.Fatal("a waiter was answered while the lock is held")
		}

		c.expect("", c.postAsync(ctx, "lock/unlock", `{"key": "YS9mZg=="}`))
		c.expect("mutex: session is expired", lost)
		c.expect("", repeated)
		c.awaitKeys(2)
		if len(last) > 0 {
			t.Fatal("two hold the lock")
		}
		c.expect("", c.postAsync(ctx, "kv/lease/revoke", `{"ID": 3}`))
		c.expect("", last)
	})
}

func TestElectionIsObserved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseClient(t, etcdtest.Simulate(t, etcdtest.Options{}), 1)
		ctx := t.Context()
		observed := c.postAsync(ctx, "election/observe", `{"name": "YQ=="}`)
		wantLeader := func(want string) {
			t.Helper()
			asked := c.expect("", c.postAsync(ctx, "election/leader", `{"name": "YQ=="}`))
			seen := c.expect("", observed).Result
			if string(asked.KV.Value) != want || string(seen.KV.Value) != want {
				t.Fatalf("the leader says %q, an observer hears %q, want %q", asked.KV.Value, seen.KV.Value, want)
			}
		}
		c.expect("election: no leader", c.postAsync(ctx, "election/leader", `{"name": "YQ=="}`))
		c.expect(`"leader" field must be provided`, c.postAsync(ctx, "election/resign", `{}`))
		c.grant(1, 3600)
		first := c.expect("", c.postAsync(
			ctx, "election/campaign", `{"name": "YQ==", "lease": "1", "value": "MQ=="}`,
		)).Leader
		if want := `{"name":"YQ==","key":"YS8x","rev":"2","lease":"1"}`; string(first) != want {
			t.Fatalf("leader key %s, want %s", first, want)
		}

		wantLeader("1")
		second := c.postAsync(ctx, "election/campaign", `{"name": "YQ==", "value": "Mw=="}`)
		c.awaitKeys(2)
		c.expect("", c.postAsync(ctx, "election/proclaim", `{"leader": %s, "value": "Mg=="}`, first))
		wantLeader("2")
		c.expect("", c.postAsync(ctx, "election/resign", `{"leader": %s}`, first))
		c.expect("", second)
		wantLeader("3")
		c.expect("election: not leader", c.postAsync(ctx, "election/proclaim", `{"leader": %s}`, first))
	})
}

// A request that its client has cancelled may reach the log after the client's next try. This runs
// on the real clock, because a simulated one stands still while a goroutine waits for the
// feed's mutex.
func TestLateRequestLeavesAHeldLockAlone(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t, etcdtest.Options{Complete: true})
	c := newLeaseClient(t, cluster, 1)
	ctx := t.Context()
	node := cluster.Node(1).Keyspaces
	g := cluster.Create("default")
	c.expect("", c.lock(ctx, 0xff, 2))
	c.grant(3, 3600)
	mustValue(c.Put(ctx, &pb.PutRequest{Key: []byte("a/3"), Lease: 3})) // the next try
	cancelled, cancel := context.WithCancel(ctx)
	defer cancel()

	c.lock(cancelled, 3, 4)
	c.until("the late request to wait", func() (bool, error) { return node.Watches(g) == 1, nil })
	feed := mustValue(node.Feed(ctx, g))
	defer feed.Release()

	feed.Do(func(*watch.Hub) { // the late request sees the cancellation first
		c.expect("", c.postAsync(ctx, "lock/unlock", `{"key": "YS9mZg=="}`))
		cancel()
		time.Sleep(200 * time.Millisecond)
	})
	time.Sleep(200 * time.Millisecond) // on a slow machine the test passes without showing anything
	if mustValue(c.Range(ctx, everyKey())).Count != 1 {
		t.Fatal("the holder's key is gone, so the lock is free for a second holder")
	}
}
