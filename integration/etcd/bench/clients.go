package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	connections = flag.Int("connections", 3, "instances of etcd's client that the clients of a load share")
	withTLS     = flag.Bool("tls", false, "table, fleets: TLS with certificates on both sides for clients, and for etcd's peers")
	withAuth    = flag.Bool("auth", false, "table: switch Auth on, and measure as a user who may read and write one prefix")
)

// With -auth, the load runs as loadUser, whose keys are those below loadPrefix. Root has the same
// password.
const loadUser, loadPassword, loadPrefix = "load", "not a secret", "/registry/"

// errLeaderMoved says that a round has not measured what it should, because a follower and the
// leader have changed places.
var errLeaderMoved = errors.New("the leader changed during the round")

// setting describes the conditions of a measurement: the given words, followed by those flags that
// change the table's loads.
func setting(words ...string) string {
	if *withTLS {
		words = append(words, "TLS")
	}
	if *withAuth {
		words = append(words, "Auth")
	}
	if *scale != 1 {
		words = append(words, fmt.Sprint("scale ", *scale))
	}
	return strings.Join(words, ", ")
}

// connectLoad makes the cluster's clients: c.root has all rights, c.pool is shared by the clients
// of a load, and c.direct has one client for each member, which talks only to that member. With
// -auth it first makes the users and switches Auth on.
func (c *cluster) connectLoad(ctx context.Context) error {
	if *withAuth {
		first, err := c.connect(rig.Default)
		if err != nil {
			return err
		}
		readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
		if err := rig.AddUser(ctx, first[0], loadUser, loadPassword, loadPrefix, readWrite); err != nil {
			return err
		}
		if err := rig.EnableAuth(ctx, first[0], loadPassword); err != nil {
			return err
		}
	}

	var errs []error
	connect := func(user string, endpoints ...string) *clientv3.Client {
		client, err := c.connectAs(user, endpoints...)
		errs = append(errs, err)
		if err == nil {
			c.clients = append(c.clients, client)
		}
		return client
	}
	c.root = connect("root", c.Endpoints()...)
	for range *connections {
		c.pool = append(c.pool, connect(loadUser, c.Endpoints()...))
	}

	for _, m := range c.Members {
		c.direct = append(c.direct, connect(loadUser, m.Addr))
	}
	return errors.Join(errs...)
}

// connectAs returns a client that logs in only with -auth. The caller closes it.
func (c *cluster) connectAs(user string, endpoints ...string) (*clientv3.Client, error) {
	if !*withAuth {
		return c.Connect("", "", rig.Default, endpoints...)
	}
	return c.Connect(user, loadPassword, rig.Default, endpoints...)
}

// leader returns the index of the member that leads the keyspace Default.
func (c *cluster) leader(ctx context.Context) (index int, err error) {
	err = rig.Eventually(ctx, func(ctx context.Context) error {
		for i, m := range c.Members {
			if st, err := c.root.Status(ctx, m.Addr); err != nil || st.Leader == st.Header.MemberId {
				index = i
				return err
			}
		}
		return errors.New("no node leads")
	})
	return index, err
}

// stillLeads returns errLeaderMoved if another member leads.
func (c *cluster) stillLeads(ctx context.Context, member int) error {
	now, err := c.leader(ctx)
	if err == nil && now != member {
		return errLeaderMoved
	}
	return err
}

// role selects a member by its offset from the leader in the list of members.
type role int

const (
	theLeader role = iota
	aFollower
)

// at calls f with a client that talks only to the member that has the role. It returns
// errLeaderMoved if the leader has changed meanwhile.
func (c *cluster) at(ctx context.Context, r role, f func(*clientv3.Client) error) error {
	leader, err := c.leader(ctx)
	if err != nil {
		return err
	}
	if err := f(c.direct.of(leader + int(r))); err != nil {
		return err
	}
	return c.stillLeads(ctx, leader)
}
