package etcd

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

var (
	coldKeyspaces = flag.Int("cold-keyspaces", 2, "keyspaces of TestColdStartWithLogins, each with one user")
	coldClients   = flag.Int("cold-clients", 20, "its clients, each connected to all three nodes")
	coldMemory    = flag.String("cold-memory", "", "the --memory of its nodes, if not the default")
	coldWithin    = flag.Duration("cold-within", 0, "the time in which they must be back; if it is given, elections take their default time")
)

// TestColdStartWithLogins kills all nodes under clients that have only a password, and starts them
// again. A client is back when it has written a key, and the watch that it opened before the kill
// has shown that write.
func TestColdStartWithLogins(t *testing.T) {
	onlyFlotilla(t)
	t.Parallel()
	flags := []string{"--etcd-passwords"}
	if *coldMemory != "" {
		flags = append(flags, "--memory", *coldMemory)
	}

	c := start(t, rig.Options{Server: subject, Nodes: 3, Secure: true, FastElections: *coldWithin == 0, Flags: flags})
	for i := range *coldKeyspaces {
		addPasswordTenant(t, c, fmt.Sprint("t", i))
	}

	clients := make([]passwordClient, *coldClients)
	outcomes := make(chan error, *coldClients)
	for i := range clients {
		client, keyspace := &clients[i], fmt.Sprint("t", i%*coldKeyspaces)
		client.key = fmt.Sprint("client-", i)
		go func() {
			outcomes <- rig.Eventually(t.Context(), func(context.Context) error {
				return client.connect(t.Context(), c, keyspace)
			})
		}()
	}

	for range clients {
		must(t, <-outcomes)
	}
	for _, m := range c.Members {
		must(t, m.Kill())
	}

	ctx, began := testContext(t), time.Now()
	for _, m := range c.Members {
		must(t, m.Start())
	}

	for _, client := range clients {
		go func() { outcomes <- client.comeBack(ctx) }()
	}
	var took []time.Duration
	for range clients {
		must(t, <-outcomes)
		took = append(took, time.Since(began).Round(100*time.Millisecond))
	}

	last := slices.Max(took)
	t.Logf("%d clients of %d keyspaces: the first was back after %v, half after %v, all after %v",
		len(took), *coldKeyspaces, took[0], took[len(took)/2], last)
	if *coldWithin > 0 && last > *coldWithin {
		t.Errorf("want all back within %v", *coldWithin)
	}
}

func addPasswordTenant(t *testing.T, c *rig.Cluster, keyspace string) {
	ctx := testContext(t)
	_, err := c.Admin(ctx, "keyspace", "create", keyspace)
	must(t, err)
	owner, err := c.Connect("", "", keyspace, c.Endpoints()...)
	must(t, err)
	defer owner.Close()
	must(t, rig.Eventually(ctx, func(ctx context.Context) error {
		// An election may leave the outcome of a step unknown. The last one fails unless the others
		// have taken effect.
		_, _ = owner.UserAdd(ctx, "root", "password of "+keyspace)
		_, _ = owner.UserGrantRole(ctx, "root", "root")
		_, err := owner.AuthEnable(ctx)
		return err
	}))
}

// passwordClient watches a key of its own.
type passwordClient struct {
	*clientv3.Client
	key    string
	events clientv3.WatchChan
}

// connect uses TLS without a certificate, until ctx ends. Unlike the rig's clients, it keeps gRPC's
// backoff between reconnects.
func (p *passwordClient) connect(ctx context.Context, c *rig.Cluster, keyspace string) error {
	secure, err := rig.ClientTLS(c.AdminCertificate(), "")
	if err != nil {
		return err
	}
	secure.Certificates, secure.GetClientCertificate = nil, nil
	client, err := clientv3.New(clientv3.Config{
		Endpoints: c.Endpoints(), TLS: secure, Username: "root@" + keyspace, Password: "password of " + keyspace,
		DialTimeout: rig.Timeout, DialOptions: []grpc.DialOption{grpc.WithNoProxy()}, Logger: zap.NewNop(),
	})
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = client.Close() })
	p.Client, p.events = client, client.Watch(ctx, p.key, clientv3.WithCreatedNotify(), clientv3.WithRev(1))
	created := <-p.events
	return created.Err()
}

func (p *passwordClient) comeBack(ctx context.Context) error {
	for {
		try, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, err := p.Put(try, p.key, "back")
		cancel()
		if err == nil {
			break
		}
		if !testbed.Sleep(ctx, time.Second) {
			return fmt.Errorf("%s cannot write: %w", p.key, err)
		}
	}
	select {
	case response := <-p.events:
		if len(response.Events) == 0 {
			return fmt.Errorf("the watch of %s has ended: %v", p.key, response.Err())
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("the watch of %s stays silent", p.key)
	}
}
