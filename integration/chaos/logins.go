package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"flotilla/integration/chaos/cluster"
)

const (
	// The fault restartUnderLogins uses loginKeyspaces keyspaces in which etcd's authentication
	// (Auth) is on. Each has one user, and clientsPerKeyspace clients that use etcd's Go library.
	loginKeyspaces, clientsPerKeyspace = 4, 25
	loginUser, loginPassword           = "root", "for tests only"
	// loginTimeout is how long such a client waits for an answer before it tries again.
	loginTimeout = 5 * time.Second
)

// passwordClient is a client that has logged in, and watches a key of its own.
type passwordClient struct {
	*clientv3.Client
	keyspace, key string
	node          *cluster.Node
	watch         clientv3.WatchChan
}

func (c *passwordClient) disconnect() {
	if c.Client != nil {
		_ = c.Close() // The client's checks are over, so an error does not matter.
	}
}

// restartUnderLogins is a fault of the chaos run. It kills and restarts the nodes while many
// clients are logged in with passwords. Each client must then be able to write again, and its old
// watch must go on. A keyspace without passwords must work meanwhile.
func (r *run) restartUnderLogins(ctx context.Context, fault *activeFault) error {
	names, err := r.makeCanaries(ctx, fault, 1+loginKeyspaces)
	if err != nil {
		return err
	}

	// makeCanaries has made temporary keyspaces. Switch Auth on in all but the first.
	withoutAuth, withAuth := names[:1], names[1:]
	if err := each(ctx, withAuth, r.enableAuth); err != nil {
		return err
	}

	var clients []*passwordClient
	members := r.cluster.Members()
	for i := range loginKeyspaces * clientsPerKeyspace {
		c := &passwordClient{keyspace: withAuth[i/clientsPerKeyspace], node: members[i%len(members)]}
		c.key = fmt.Sprintf("client %d of %s at node %d", i, c.keyspace, c.node.ID)
		defer c.disconnect()
		clients = append(clients, c)
	}

	// All clients log in and start their watches concurrently. The context named setup ends when
	// they have done so. A watch must outlive it, and so uses ctx.
	err = each(ctx, clients, func(setup context.Context, c *passwordClient) error {
		err := r.eventually(setup, judgeLogins, c.key+" logs in", func(context.Context) (err error) {
			c.Client, err = r.cluster.Connect([]*cluster.Node{c.node}, c.keyspace, loginUser, loginPassword)
			return err
		})
		if err != nil {
			return err
		}
		// Watch blocks until the node answers. If that takes too long, a timer closes the watcher.
		// The timer is stopped when this function returns.
		defer time.AfterFunc(r.healTimeout, func() { _ = c.Watcher.Close() }).Stop()
		c.watch = c.Watch(ctx, c.key, clientv3.WithRev(1))
		return r.checkClient(setup, c)
	})
	if err != nil {
		return err
	}

	// r.kill kills the nodes and restarts them. Then check the clients, and at the same time that
	// the keyspace without passwords works (checkMajorities).
	if err := r.kill(ctx, fault); err != nil {
		return err
	}
	started := time.Now()
	judged := make(chan error, 1)
	go func() { judged <- r.checkMajorities(ctx, fault, r.cluster.Members(), withoutAuth) }()
	err = each(ctx, clients, r.checkClient)
	took := time.Since(started)
	if err := errors.Join(err, <-judged); err != nil {
		return err
	}
	fault.detail += fmt.Sprintf("; %d clients were back after %.1f s", len(clients), took.Seconds())
	return nil
}

// enableAuth adds the root user to a keyspace and switches Auth on. Each of its steps can safely be
// repeated after an unknown outcome.
func (r *run) enableAuth(ctx context.Context, name string) error {
	return r.eventually(ctx, judgeHealing, "Auth is switched on in "+name, func(ctx context.Context) error {
		c, err := r.cluster.Connect(r.cluster.Members()[:1], name, loginUser, loginPassword)
		if err != nil {
			return err
		}
		defer c.Close()
		_, err = c.UserAdd(ctx, loginUser, loginPassword)
		if err != nil && !errors.Is(err, rpctypes.ErrUserAlreadyExist) {
			return err
		}
		if _, err := c.UserGrantRole(ctx, loginUser, "root"); err != nil {
			return err
		}
		_, err = c.AuthEnable(ctx)
		return err
	})
}

// checkClient checks that c can put a value, and that its watch delivers that value. It retries
// after most errors. But a real program would give up if its login were refused or its watch ended,
// so those make the judge reject immediately.
func (r *run) checkClient(ctx context.Context, c *passwordClient) error {
	value := rand.Text()
	return r.eventually(ctx, judgeLogins, c.key+" writes and watches", func(bounded context.Context) error {
		bounded, cancel := context.WithTimeout(bounded, loginTimeout)
		defer cancel()
		_, err := c.Put(bounded, c.key, value)
		if errors.Is(err, rpctypes.ErrAuthFailed) || errors.Is(err, rpctypes.ErrPermissionDenied) {
			r.board.Reject(judgeLogins, "%s is refused: %v", c.key, err)
		}
		if err != nil {
			return err
		}
		return r.awaitWatchEvent(ctx, c, value, bounded.Done())
	})
}

// awaitWatchEvent waits until the watch of c delivers value, or timeout is closed. A watch that
// ends makes the judge reject, unless ctx has ended too.
func (r *run) awaitWatchEvent(ctx context.Context, c *passwordClient, value string, timeout <-chan struct{}) error {
	for {
		select {
		case <-timeout:
			return errors.New("its watch is silent")
		case response, open := <-c.watch:
			if (!open || response.Canceled) && ctx.Err() == nil {
				r.board.Reject(judgeLogins, "the watch of %s has ended: %v", c.key, response.Err())
				return errRejected
			}
			for _, e := range response.Events {
				if string(e.Kv.Value) == value {
					return nil
				}
			}
		}
	}
}
