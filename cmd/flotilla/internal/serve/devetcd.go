package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"sync"
	"syscall"
	"time"

	"flotilla"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/inside"
	"flotilla/internal/node"
	"flotilla/internal/util/syncutil"
	"flotilla/server/etcd"
)

const (
	devBasePort  = 7400
	loopbackHost = "127.0.0.1"
)

// devEtcd manages the etcd ports of "flotilla dev", which runs a whole cluster in one process. It
// also creates the keyspace "default" that clients reach at those ports. It is used in this order:
//  1. newDevEtcd chooses the port numbers, and expose may open the ports to other machines.
//  2. options gives each node a listener that holds its clients back.
//  3. Once the nodes are ready, beginEtcd lets the clients in.
type devEtcd struct {
	// port is the etcd port of node 1, and each further node has the next one. If a node's port is
	// busy, the node fails if fixed is set, and otherwise takes any free port.
	port  int
	fixed bool
	// unsafeHost is the value of --etcd-unsafe-host. If it is empty, the ports are on loopback.
	unsafeHost string
	limits     etcd.Limits
	// onDemand delays the creation of the keyspace "default" until a client connects.
	onDemand bool
	// ensureDefault creates the keyspace "default". Only its first call has an effect. beginEtcd
	// sets this field, and then closes the channel ready.
	ensureDefault func()
	ready         chan struct{}
	// bound maps the number of each node that has listened to its address. A node that is restarted
	// must listen at the same address.
	bound map[int]string
}

// newDevEtcd chooses the etcd ports. base is --base-port, the UDP port of node 1. port is
// --etcd-port, or 0 if that is not given.
//
// Without either flag, the etcd ports begin at etcd's standard port, 2379. If only --base-port was
// changed, they begin at the same number as the UDP ports, which leaves 2379 free. In that case the
// keyspace "default" is created only when the first client connects. The reason is that scripts run
// "flotilla dev --base-port" and expect a certain number of groups, and the keyspace would be
// one more.
func newDevEtcd(base, port int) *devEtcd {
	e := &devEtcd{
		port:  etcdclient.StandardPort,
		ready: make(chan struct{}),
		bound: map[int]string{},
	}
	if port != 0 {
		e.port, e.fixed = port, true
	} else if base != devBasePort {
		e.port, e.onDemand = base, true
	}
	return e
}

// readUnsafeHost returns the value of --etcd-unsafe-host. If that is neither empty, nor a host
// name, nor a specific IP address, it records an error in s.
func readUnsafeHost(s *cmdline.Settings) string {
	x := s.Find("etcd-unsafe-host")
	ip := net.ParseIP(x.Value)
	malformed := x.Value != "" && !hostLike.MatchString(x.Value) && ip == nil
	if malformed || ip.IsUnspecified() {
		s.Invalid(x, "%q is not a host that clients can dial: give a name like etcd, without a scheme or a port",
			x.Value)
	}
	return x.Value
}

var hostLike = regexp.MustCompile(`^\w[\w.-]{0,252}$`)

// expose opens the etcd ports to other machines, unless host is empty. Clients there rely on the
// port numbers, so these become fixed.
//
// A client normally selects a keyspace by the host name that it dials. The nodes advertise host as
// their own name, and a node's own name selects the keyspace "default". That holds even if another
// keyspace has the same name as host. Any other name that clients dial must be that of a keyspace.
func (e *devEtcd) expose(host string) {
	e.unsafeHost = host
	if host != "" {
		e.fixed, e.onDemand = true, false
	}
}

// options returns the etcd options of node i, counted from 1. The node's clients have to wait until
// beginEtcd has run, or ctx ends.
func (e *devEtcd) options(ctx context.Context, i int) etcdOptions {
	addr, advertise := shell.Loopback(e.port+i-1), ""
	port := strconv.Itoa(e.port + i - 1)
	if e.unsafeHost != "" {
		addr, advertise = ":"+port, net.JoinHostPort(e.unsafeHost, port)
	}

	return etcdOptions{
		config:    etcd.Config{Plain: true, UnsafePlain: e.unsafeHost != "", Limits: e.limits},
		advertise: advertise,
		listen: func() (net.Listener, error) {
			l, err := e.listen(i, addr)
			if err != nil {
				return nil, err
			}
			return preparedListener{Listener: l, prepare: func() { e.awaitDefault(ctx) }}, nil
		},
	}
}

// listen opens the etcd port of node i. At the node's first start that is addr, and later it is the
// address that the node had before.
func (e *devEtcd) listen(i int, addr string) (net.Listener, error) {
	l, err := net.Listen("tcp", cmp.Or(e.bound[i], addr))
	switch busy := errors.Is(err, syscall.EADDRINUSE); {
	case busy && e.fixed:
		return nil, exit.Named(
			exit.Unavailable,
			"port_busy",
			errors.New(err.Error()),
			"choose another --etcd-port",
		)
	case busy && e.bound[i] == "":
		// This is the node's first start, so any free port will do.
		l, err = net.Listen("tcp", shell.Loopback(0))
	}
	if err != nil {
		return nil, err
	}

	e.bound[i] = l.Addr().String()
	return l, nil
}

// awaitDefault waits until the cluster is ready and the keyspace "default" exists, or ctx ends.
func (e *devEtcd) awaitDefault(ctx context.Context) {
	select {
	case <-e.ready:
		e.ensureDefault()
	case <-ctx.Done():
	}
}

// preparedListener calls prepare before it hands out a connection.
type preparedListener struct {
	net.Listener
	prepare func()
}

func (l preparedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.prepare()
	}
	return c, err
}

// beginEtcd lets etcd clients in. The nodes must be ready.
func (d *devCluster) beginEtcd(ctx context.Context) {
	first := d.nodes[0]
	// next is the advice to print if the keyspace cannot be created.
	next := "flotilla keyspace create " + etcd.DefaultKeyspace
	if d.etcd.unsafeHost != "" {
		next += ", then flotilla keyspace open " + etcd.DefaultKeyspace
	}
	d.etcd.ensureDefault = sync.OnceFunc(func() {
		if err := d.etcd.createDefault(ctx, first); err != nil {
			fmt.Fprintf(d.sh.Err, "flotilla: %v\nnext: %s\n", err, next)
		}
	})
	close(d.etcd.ready)
	if !d.etcd.onDemand {
		d.etcd.ensureDefault()
	}
}

// createDefault creates the keyspace "default" if it is missing. It runs at every start, so it must
// not undo what happened earlier:
//   - If the backup has a keyspace of that name, it does not create an empty one in its place.
//   - With --etcd-unsafe-host, it opens the keyspace to clients without a certificate, but only if
//     it has just created it. The owner may have closed an older one.
func (e *devEtcd) createDefault(ctx context.Context, n *node.Node) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	// Ask whether the backup has an earlier keyspace of this name.
	pasts, err := n.Shipper().Past(ctx, ops.PastRequest{Keyspaces: []string{etcd.DefaultKeyspace}})
	if err != nil {
		return err
	} else if len(pasts.Keyspaces) > 0 {
		return fmt.Errorf("%v, or start it without data", pasts.Keyspaces[0])
	}

	for {
		_, err := n.Host.Admin().CreateKeyspace(ctx, etcd.DefaultKeyspace)
		if err == nil && e.unsafeHost != "" {
			return inside.Admin(n.Host).SetKeyspaceOpen(ctx, etcd.DefaultKeyspace, true)
		}
		if err == nil || errors.Is(err, flotilla.ErrKeyspaceExists) {
			return nil
		}
		if syncutil.Sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
}

// etcdEndpoints returns "host:port" for the etcd port of each node.
func (d *devCluster) etcdEndpoints(host string) []string {
	var list []string
	for _, n := range d.nodes {
		_, port, _ := net.SplitHostPort(n.Etcd().Addr())
		list = append(list, net.JoinHostPort(host, port))
	}
	return list
}
