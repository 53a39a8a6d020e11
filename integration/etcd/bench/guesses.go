package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"flotilla/integration/etcd/rig"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// loginRate is the number of valid logins per second that the keyspace "honest" gets.
const loginRate = 4

// guesses is the scenario that shows whether a flood of wrong passwords at one keyspace harms the
// others. Checking a password is expensive, and the keyspaces share the nodes. It measures
// two loads:
//   - quiet, which writes to several keyspaces at a low rate;
//   - logins, which logs in to the keyspace "honest" with the right password.
//
// Each round measures them three times: without a flood, with a flood at the default keyspace of
// the first node, and with the same flood at a separate etcd. That etcd shares only the machine
// with the measured cluster, and serves for comparison.
func guesses(ctx context.Context, c *cluster) (err error) {
	quiet, err := c.quietTenants(ctx, *neighbours, 0)
	if err != nil {
		return err
	}

	separateEtcd, err := startCluster(ctx, rig.Options{Server: rig.Etcd, Nodes: 3})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, separateEtcd.close()) }()
	if _, err := c.Admin(ctx, "keyspace", "create", "honest"); err != nil {
		return err
	}

	validUser, err := c.enableAuth(ctx, "honest")
	if err != nil {
		return err
	}

	for _, at := range []*cluster{c, separateEtcd} {
		if _, err := at.enableAuth(ctx, rig.Default); err != nil {
			return err
		}
	}

	logins := pool{validUser}.customLoad(1, loginRate, func(ctx context.Context, _ int) error {
		_, err := validUser.Authenticate(ctx, "root", loadPassword)
		return err
	})
	for range *rounds {
		for _, flooded := range []*cluster{nil, c, separateEtcd} {
			if err := c.measureGuesses(ctx, quiet, logins, flooded); err != nil {
				return err
			}
		}
	}
	return nil
}

// enableAuth switches etcd's Auth on in a keyspace, so that it needs passwords. It returns a client
// of the first node that has not logged in.
func (c *cluster) enableAuth(ctx context.Context, keyspace string) (*clientv3.Client, error) {
	client, err := rig.Client(keyspace, c.Members[0].Addr)
	if err != nil {
		return nil, err
	}
	c.clients = append(c.clients, client)
	return client, rig.EnableAuth(ctx, client, loadPassword)
}

// measureGuesses measures the loads quiet and logins once, and prints the result. Meanwhile a
// second process sends wrong passwords to the cluster flooded. If flooded is nil, there is
// no flood.
func (c *cluster) measureGuesses(ctx context.Context, quiet, logins *load, flooded *cluster) error {
	what, flood := "no flood", sleepFor(*duration)
	if flooded != nil {
		flood = func(ctx context.Context) error {
			rate, err := flooded.noiseFromSubprocess(ctx, "guesser", flooded.Members[0].Addr)
			what = fmt.Sprintf("%.0f guesses a second at %s", rate, flooded.Server.Name)
			return err
		}
	}

	var ofLogins result
	// measure runs its load for as long as the given function takes. So nesting the calls makes the
	// writes, the logins and the flood all run at the same time.
	ofWrites, err := c.measure(ctx, "guesses", quiet, func(ctx context.Context) (err error) {
		ofLogins, err = c.measure(ctx, "guesses-logins", logins, flood)
		return err
	})
	if err != nil {
		return err
	}
	fmt.Printf("%s: %s; logins median %.0f ms, p99 %.0f ms; our nodes use %.2f cores\n",
		what, ofWrites.speed(), ofLogins[p50], ofLogins[p99], ofWrites[cores])
	return c.awaitCPUIdle()
}

// guessPasswords returns a load of clients that log in as root without a pause, each time with a
// new wrong password. A rejection counts as a success of the load, and so does the answer that the
// server is unavailable.
func guessPasswords(client *clientv3.Client, clients int) *load {
	return pool{client}.customLoad(clients, 0, func(ctx context.Context, _ int) error {
		switch _, err := client.Authenticate(ctx, "root", rand.Text()); {
		case err == nil:
			return errors.New("a wrong password was accepted")
		case errors.Is(err, rpctypes.ErrAuthFailed), status.Code(err) == codes.Unavailable:
			return nil
		default:
			return err
		}
	})
}
