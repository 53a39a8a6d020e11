package runner

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"testing"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/config"
	"go.etcd.io/etcd/tests/v3/framework/interfaces"
)

// keyspace lets one of etcd's own tests run against flotilla. Such a test asks for a cluster of
// etcd, and gets a new keyspace in the flotilla cluster that all tests share. keyspace implements
// the tests' interfaces.Cluster, and the cluster's nodes play the members.
//
// A keyspace is either open to anonymous clients, or closed. A closed keyspace admits a client that
// has the keyspace's certificate, or a password once the test has enabled etcd's
// authentication (Auth).
type keyspace struct {
	runner  *Runner
	t       testing.TB
	name    string
	owner   *tls.Config // TLS settings with the keyspace's certificate; nil if the keyspace is open
	members []*member
}

func (k *keyspace) Members() (members []interfaces.Member) {
	for _, m := range k.members {
		members = append(members, m)
	}
	return members
}

func (k *keyspace) Endpoints() []string { return k.runner.cluster.Endpoints()[:len(k.members)] }

// Client returns a new client of the keyspace. If the keyspace is closed and Auth is off, the
// client gets the keyspace's certificate, since nothing else would let it in. If Auth is on, the
// client gets no certificate, and has only the password that options give it, if any.
func (k *keyspace) Client(options ...config.ClientOption) (interfaces.Client, error) {
	cfg := rig.Config(k.owner, k.name, k.Endpoints()...)
	for _, option := range options {
		option(&cfg)
	}
	if k.owner != nil {
		auth, err := k.members[0].client.AuthStatus(k.t.Context())
		// Fail the test, which might mistake a returned error for a refusal that it expects.
		must(k.t, err)
		if auth.Enabled {
			cfg.TLS = &tls.Config{RootCAs: k.owner.RootCAs, ServerName: k.owner.ServerName}
		}
	}

	c, err := clientv3.New(cfg)
	if err != nil {
		return nil, err
	}
	k.t.Cleanup(func() { _ = c.Close() })
	// Adapt wraps etcd's client in the interface that the tests call.
	return k.runner.Adapt(c), nil
}

// WaitLeader waits until all running members agree on a leader that is one of them, and returns the
// leader's index in Members.
func (k *keyspace) WaitLeader(t testing.TB) (leader int) {
	must(t, rig.Eventually(t.Context(), func(ctx context.Context) error {
		leader = -1
		var named []uint64
		for i, m := range k.members {
			if m.stopped {
				continue
			}
			status, err := m.client.Status(ctx, m.node.Addr)
			if err != nil {
				return err
			}
			named = append(named, status.Leader)
			if status.Leader == status.Header.MemberId {
				leader = i
			}
		}

		// The minimum equals the maximum only if all members have named the same leader.
		if leader < 0 || slices.Min(named) != slices.Max(named) {
			return fmt.Errorf("the running members name the leaders %x", named)
		}
		return nil
	}))
	return leader
}

// Close does nothing. The keyspace is kept, so that a failure can be investigated.
func (*keyspace) Close() error { return nil }

// startStoppedNodes restarts the nodes that the test stopped, for the next test.
func (k *keyspace) startStoppedNodes() {
	stopped := slices.DeleteFunc(slices.Clone(k.members), func(m *member) bool {
		return !m.stopped
	})
	if len(stopped) == 0 {
		return
	}
	for _, m := range stopped {
		must(k.t, m.node.Start())
	}
	must(k.t, k.runner.cluster.Wait(context.Background()))
}

// member presents a node to one test as a member of etcd. Its client talks to the test's keyspace
// at that node.
type member struct {
	keyspace *keyspace
	node     *rig.Member
	client   *clientv3.Client
	stopped  bool
}

func (m *member) Client() interfaces.Client { return m.keyspace.runner.Adapt(m.client) }

func (m *member) Stop() {
	m.stopped = true
	must(m.keyspace.t, m.node.Stop(context.Background()))
}

func (m *member) Start(ctx context.Context) error {
	if err := m.node.Start(); err != nil {
		return err
	}
	m.stopped = false
	return m.node.WaitReady(ctx)
}
