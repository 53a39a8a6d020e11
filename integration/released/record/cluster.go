package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"flotilla/integration/internal/testbed"
	"flotilla/integration/released"
)

// The first release that has each feature.
const (
	withKeyspaces    = 2
	withTenants      = 3 // users, trust, revocations, settings, the backup and restores in place
	withLevels       = 4
	withSetAside     = 8 // and deletions that wait for the backup
	withTenures      = 9 // a resumed keyspace is a copy
	withReservations = 10
)

const nodes = 3

// cluster is some processes of a released program. It uses only that program, also for the
// certificates and the commands.
type cluster struct {
	program string
	// site begins the names of the cluster's folders, as in released.Port.
	site              string
	peers, etcd, http []string
	running           [nodes]*testbed.Process
	// held keeps the ports reserved.
	held []io.Closer
}

func startCluster(site string, size int) *cluster {
	c := &cluster{program: *program, site: site}
	c.run(c.withName("cert", "init", "--out", c.certDir(released.CA))...)
	c.issue("client", released.Admin)
	for id := 1; id <= size; id++ {
		c.issueNode(released.NodeDir(id), id)
		c.peers = append(c.peers, c.reserve("udp"))
		c.etcd = append(c.etcd, c.reserve("tcp"))
		c.http = append(c.http, c.reserve("tcp"))
	}
	for id := 1; id <= size; id++ {
		c.start(id)
	}
	for id := 1; id <= size; id++ {
		c.awaitReady(id)
	}
	return c
}

// withName adds the cluster's name to the arguments of a command, unless that is the default.
func (c *cluster) withName(args ...string) []string {
	if c.site == released.SourceSite {
		return append(args, "--cluster", released.SourceCluster)
	}
	return args
}

func (c *cluster) certDir(name string) string { return released.CertDir(c.site + name) }

func (c *cluster) reserve(network string) string {
	addr, held, err := testbed.ReservePort(network)
	must(err)
	c.held = append(c.held, held)
	return addr
}

func (c *cluster) issue(kind, name string, flags ...string) {
	args := []string{"cert", kind, "--ca", c.certDir(released.CA), "--out", c.certDir(name)}
	c.run(append(args, flags...)...)
}

func (c *cluster) issueNode(name string, id int) {
	c.issue("node", name, "--node-id", strconv.Itoa(id), "--host", "127.0.0.1,*"+released.Domain)
}

func (c *cluster) start(id int) {
	var founders []string
	for i, peer := range c.peers {
		founders = append(founders, fmt.Sprint(i+1, "=", peer))
	}
	args := []string{
		"serve",
		"--node-id", strconv.Itoa(id),
		"--data", c.site + released.NodeDir(id),
		"--tls-dir", c.certDir(released.NodeDir(id)),
		"--listen", c.peers[id-1],
		"--http", c.http[id-1],
		"--initial-cluster", strings.Join(founders, ","),
		"--groups", "2",
		"--election-timeout", "3s",
		// This makes small log files, and snapshots that refer to the file of a keyspace of 16 KiB.
		"--snapshot-threshold", "64KiB",
	}
	if *release >= withKeyspaces {
		args = append(args, "--etcd-listen", c.etcd[id-1], "--etcd-tls")
	}
	c.running[id-1] = get(testbed.StartProcess(c.program, logOf(c.site, id), c.withName(args...)...))
}

func (c *cluster) awaitReady(id int) {
	until(c.running[id-1].WaitReady)
}

// roll restarts one node after the other with another program.
func (c *cluster) roll(program string) {
	c.program = program
	for id := 1; id <= nodes; id++ {
		get(c.running[id-1].Stop(context.Background()))
		c.start(id)
		c.awaitReady(id)
	}
}

func (c *cluster) kill(ids ...int) {
	for _, id := range ids {
		must(c.running[id-1].Kill())
	}
}

func (c *cluster) port() released.Port { return released.Port{Addr: c.etcd[0], Site: c.site} }

func (c *cluster) run(args ...string) string {
	return get(testbed.Output(testbed.Command(context.Background(), c.program, args...)))
}

// command runs a command at node 1, and returns its output, which is JSON.
func (c *cluster) command(args ...string) string { return get(c.tryCommand(args...)) }

func (c *cluster) tryCommand(args ...string) (string, error) {
	return testbed.Output(testbed.Command(context.Background(), c.program, append(args,
		"--endpoints", c.peers[0], "--tls-dir", c.certDir(released.Admin), "--timeout", time.Minute.String(),
	)...))
}

// rows runs a command, and decodes each line of its output.
func rows[T any](c *cluster, args ...string) (all []T) {
	for line := range strings.Lines(c.command(args...)) {
		var row T
		must(json.Unmarshal([]byte(line), &row))
		all = append(all, row)
	}
	return all
}
