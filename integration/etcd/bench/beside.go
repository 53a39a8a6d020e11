package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/admin/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	shapeList = flag.String("shapes", "put/1,put/100,put/1000,txn/1,txn/100,stale/1,stale/1000,range/1/1,range/100/1,range/10/100,range/2/10000,watch/100/1000,fanout/1/1000,keepalive/64",
		"beside: put/CLIENTS, txn/CLIENTS, range/CLIENTS/KEYS, stale/CLIENTS/KEYS (serializable), watch/CLIENTS/WATCHES (a key each), fanout/CLIENTS/WATCHES (a key per client), keepalive/CLIENTS")
	storedKeys  = flag.Int("stored", 10_000, "beside: keys in the store")
	connections = flag.Int("connections", 3, "beside: instances of etcd's client that the clients share")
	leaderOnly  = flag.Bool("leader", false, "beside: talk to the leader only, not to all nodes in turn")
	withTLS     = flag.Bool("tls", false, "beside, lag: TLS with certificates on both sides for clients, and for etcd's peers")
	withAuth    = flag.Bool("auth", false, "beside: switch Auth on, and measure as a user who may read and write one prefix")
)

// With -auth, the load runs as loadUser, whose keys are those below loadPrefix. Root has the same password.
const loadUser, loadPassword, loadPrefix = "load", "not a secret", "/registry/"

func beside(ctx context.Context, both pair) error {
	return both.compareShapes(ctx, subject{Scenario: "beside", Setting: setting()}, *shapeList)
}

// connectRoot sets c.root. With -auth it first makes the users and switches Auth on.
func (c *cluster) connectRoot(ctx context.Context) (err error) {
	if *withAuth {
		first, err := c.connect(rig.Default)
		if err != nil {
			return err
		}
		if err := rig.AddUser(ctx, first[0], loadUser, loadPassword, loadPrefix, clientv3.PermissionType(clientv3.PermReadWrite)); err != nil {
			return err
		}
		if err := rig.EnableAuth(ctx, first[0], loadPassword); err != nil {
			return err
		}
	}
	c.root, err = c.connectAs("root")
	return err
}

// connectAs returns a client of all nodes, which logs in only with -auth.
func (c *cluster) connectAs(user string) (*clientv3.Client, error) {
	password := loadPassword
	if !*withAuth {
		user, password = "", ""
	}
	client, err := c.Connect(user, password, rig.Default, c.Endpoints()...)
	if err == nil {
		c.clients = append(c.clients, client)
	}
	return client, err
}

func (c *cluster) newPool(ctx context.Context) (p pool, err error) {
	for range *connections {
		client, err := c.connectAs(loadUser)
		if err != nil {
			return nil, err
		}
		p = append(p, client)
		for _, addr := range c.Endpoints() {
			st, err := client.Status(ctx, addr)
			if err != nil {
				return nil, err
			}
			if *leaderOnly && st.Leader == st.Header.MemberId {
				client.SetEndpoints(addr)
			}
		}
	}
	return p, nil
}

// measureShape warms up, measures once, and compacts what that has written.
func (c *cluster) measureShape(ctx context.Context, shape string) (r result, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l, err := c.pool.load(ctx, shape)
	if err != nil {
		return r, err
	}
	if l.err != nil {
		return r, l.err
	}
	defer l.Close()
	if _, err := l.play(ctx, sleepFor(*duration/10)); err != nil {
		return r, err
	}
	if r, err = c.measure(ctx, shape, l, c.compacting); err != nil {
		return r, err
	}
	if err := errors.Join(l.RevokeLeases(ctx), c.compactAll(ctx)); err != nil {
		return r, err
	}
	cancel()
	return r, c.awaitCPUIdle()
}

// awaitCPUIdle waits until the nodes have done their deferred work, which would slow the other system down.
func (c *cluster) awaitCPUIdle() error {
	const step, idleCores = 200 * time.Millisecond, 0.15
	var before usage
	for range 50 {
		now, err := c.usage()
		if err != nil || now.cpuSeconds-before.cpuSeconds < idleCores*step.Seconds() {
			return err
		}
		before = now
		time.Sleep(step)
	}
	return nil
}

// load prepares a shape. Its watches end with ctx.
func (p pool) load(ctx context.Context, shape string) (*load, error) {
	parts := strings.Split(shape+"/1/1", "/")
	clients, _ := strconv.Atoi(parts[1])
	size, _ := strconv.Atoi(parts[2])
	switch kind := parts[0]; {
	case min(clients, size) < 1 || max(clients, size) > *storedKeys:
	case kind == "put":
		return p.shared(clients, *storedKeys, workload.Request{Kind: workload.Put}), nil
	case kind == "txn":
		return p.separate(clients, 0, workload.Mix{Keys: 1}, workload.Request{Kind: workload.Update}), nil
	case kind == "keepalive":
		return p.separate(clients, 0, workload.Mix{Leases: 1}, keepAlive), nil
	case kind == "range" || kind == "stale":
		return p.shared(clients, *storedKeys, workload.Request{Kind: workload.Get, Span: size, Serializable: kind == "stale"}), nil
	case kind == "watch" && size >= clients:
		return p.watched(ctx, clients, size/clients, 1)
	case kind == "fanout" && size >= clients:
		return p.watched(ctx, clients, 1, size/clients)
	}
	return nil, errors.New("no such shape, or larger than -stored")
}

// watched has each client write one of its keys, and wait until all watches of that key have the event.
func (p pool) watched(ctx context.Context, clients, keysEach, watchesEach int) (*load, error) {
	value, watches := randomValue(*valueBytes), make([][]clientv3.WatchChan, clients*keysEach)
	for k := range watches {
		for i := range watchesEach {
			w := p.of(k+i).Watch(ctx, key(k), clientv3.WithCreatedNotify())
			if r := <-w; !r.Created {
				return nil, fmt.Errorf("a watch was not created: %v", r.Err())
			}
			watches[k] = append(watches[k], w)
		}
	}
	return p.repeat(clients, 0, func(ctx context.Context, client int) error {
		k := client*keysEach + rand.N(keysEach)
		put, err := p.of(client).Put(ctx, key(k), value)
		if err != nil {
			return err
		}
		for _, w := range watches[k] {
			select {
			case r := <-w:
				if len(r.Events) != 1 || r.Events[0].Kv.ModRevision != put.Header.Revision {
					return fmt.Errorf("events %v (%v) in place of revision %d", r.Events, r.Err(), put.Header.Revision)
				}
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return nil
	}), nil
}
