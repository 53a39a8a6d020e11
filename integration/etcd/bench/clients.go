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
	withTLS     = flag.Bool("tls", false, "table, fleets, beside: TLS with certificates on both sides for clients, and for etcd's peers")
	withAuth    = flag.Bool("auth", false, "table: switch Auth on, and measure as a user who may read and write one prefix")
)

// With -auth, etcd's authentication is on, and the clients of a load log in as loadUser, who may
// use the keys below loadPrefix. The user root has the same password.
const loadUser, loadPassword, loadPrefix = "load", "not a secret", "/registry/"

// errLeaderMoved says that the leader has changed during a measurement. The result is then useless,
// because a client that should talk to the leader may have talked to a follower, or the reverse.
var errLeaderMoved = errors.New("the leader changed during the round")

// setting returns a label for the conditions of a measurement. It consists of the given words,
// followed by one for each of the flags -tls, -auth and -scale that is in effect.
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

// connectLoad creates the clients of the cluster under test:
//   - c.root has all rights.
//   - c.pool has the connections that the simulated clients of a load share.
//   - c.direct has one client for each member, which talks only to that member.
//
// With -auth it first creates the users and switches authentication on. rig.Default is the name of
// the keyspace that is measured.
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

// connectAs returns a client of the given endpoints. It logs in as user if -auth is set, and is
// anonymous otherwise. The caller closes it.
func (c *cluster) connectAs(user string, endpoints ...string) (*clientv3.Client, error) {
	if !*withAuth {
		return c.Connect("", "", rig.Default, endpoints...)
	}
	return c.Connect(user, loadPassword, rig.Default, endpoints...)
}

// leader returns the index in c.Members of the member that leads the keyspace rig.Default. It tries
// again while a member does not answer or none leads.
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

// stillLeads returns nil if the given member is still the leader, and errLeaderMoved if another
// one is.
func (c *cluster) stillLeads(ctx context.Context, member int) error {
	now, err := c.leader(ctx)
	if err == nil && now != member {
		return errLeaderMoved
	}
	return err
}

// role selects a member by its offset from the leader in the list of members. So aFollower is the
// member after the leader, or the first one if the leader is last.
type role int

const (
	theLeader role = iota
	aFollower
	theOtherFollower
)

// withClientOf calls f with a client that talks only to the member that has the role. It returns
// errLeaderMoved if the leader has changed meanwhile.
func (c *cluster) withClientOf(ctx context.Context, r role, f func(*clientv3.Client) error) error {
	leader, err := c.leader(ctx)
	if err != nil {
		return err
	}
	if err := f(c.direct.of(leader + int(r))); err != nil {
		return err
	}
	return c.stillLeads(ctx, leader)
}
