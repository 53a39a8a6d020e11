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

// keyspace stands in for a cluster of etcd in one test.
type keyspace struct {
	runner  *Runner
	t       testing.TB
	name    string
	owner   *tls.Config // has the keyspace's certificate; nil if the keyspace is open
	members []*member
}

func (k *keyspace) Members() (members []interfaces.Member) {
	for _, m := range k.members {
		members = append(members, m)
	}
	return members
}

func (k *keyspace) Endpoints() []string { return k.runner.cluster.Endpoints()[:len(k.members)] }

// Client connects as a tenant would. A closed keyspace is one that admits no anonymous clients.
// There, a client that is made while Auth is off has the keyspace's certificate, since nothing else
// lets it in. One that is made while Auth is on has only its password, if any.
func (k *keyspace) Client(options ...config.ClientOption) (interfaces.Client, error) {
	cfg := rig.Config(k.owner, k.name, k.Endpoints()...)
	for _, option := range options {
		option(&cfg)
	}
	if k.owner != nil {
		auth, err := k.members[0].client.AuthStatus(k.t.Context())
		must(k.t, err) // If this were returned, a test could take it for a refusal that it expects.
		if auth.Enabled {
			cfg.TLS = &tls.Config{RootCAs: k.owner.RootCAs, ServerName: k.owner.ServerName}
		}
	}

	c, err := clientv3.New(cfg)
	if err != nil {
		return nil, err
	}
	k.t.Cleanup(func() { _ = c.Close() })
	return k.runner.Adapt(c), nil
}

// WaitLeader waits until all running members name one of themselves as the leader, and returns
// its index.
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

		if leader < 0 || slices.Min(named) != slices.Max(named) {
			return fmt.Errorf("the running members name the leaders %x", named)
		}
		return nil
	}))
	return leader
}

// Close leaves the keyspace in place, for whoever looks into a failure.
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

// member is a node, as one test sees it.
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
