package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"flotilla"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/node"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/etcd"

	"github.com/urfave/cli/v2"
)

// DevHTTPOffset is the difference between the HTTP port and the UDP port of a node of
// "flotilla dev".
const DevHTTPOffset = 80

// maxDevNodes is the largest number of nodes. It keeps their UDP ports below their HTTP ports.
const maxDevNodes = 9

// DevCommand returns the command "flotilla dev", which runs a whole cluster in one process (see
// devCluster).
func DevCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:  "dev",
		Usage: "run a whole cluster in this terminal, to try things out; it listens on loopback and makes its own certificates",
		Flags: []cli.Flag{
			cmdline.Text("nodes", "3", "run `N` nodes"),
			&cli.StringFlag{Name: "data", Usage: "keep the data in `DIR` (default: a temporary one that is removed)"},
			cmdline.Text("groups", "4", "`N` Raft groups for 'flotilla kv', a simple store that keyspaces do not use"),
			cmdline.Text(
				"base-port",
				strconv.Itoa(devBasePort),
				"node i listens on UDP `PORT`+i-1 and HTTP PORT+80+i-1",
			),
			cmdline.Text("etcd-port", "",
				"node i serves etcd's API on TCP `PORT`+i-1 (default: 2379, or --base-port if that is changed; a free port if busy)"),
			cmdline.Text("etcd-unsafe-host", "",
				"for a container: serve etcd's API on all addresses without TLS, and let anybody who dials `HOST` use the keyspace default"),
			requestBytesFlag(),
			txnOpsFlag(),
			&cli.StringFlag{Name: "tls-dir", Usage: "`DIR` to write the client certificate to (default: DATA/tls)"},
			cmdline.Text("log-level", "warn", "`LEVEL`: debug, info, warn or error"),
			cmdline.Text("drain-timeout", "10s", "how long stopping may take, a `DURATION`"),
			cmdline.ConfigFlag(),
		},
		Subcommands: devControlCommands(sh),
		Action: cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
			d := devCluster{
				sh:           sh,
				size:         int(s.Number("nodes", 1, maxDevNodes)),
				groups:       int(s.Number("groups", 1, 10_000)),
				basePort:     int(s.Number("base-port", 1, 65535-DevHTTPOffset-maxDevNodes)),
				drainTimeout: s.Duration("drain-timeout", 0, time.Hour),
			}
			etcdPort := int(s.Number("etcd-port", 1, 65535-maxDevNodes))
			etcdHost := readUnsafeHost(s)
			limits := etcd.Limits{RequestBytes: readRequestBytes(s), TxnOps: readTxnOps(s)}
			var level slog.Level
			// The error can be ignored, because OneOf records an invalid level in s, and s.Err
			// returns it below.
			_ = level.UnmarshalText([]byte(s.OneOf("log-level", "debug", "info", "warn", "error")))
			d.log, _ = sh.QueuedLogger("text", level)
			if level > slog.LevelInfo {
				// Hide the warnings about small UDP buffers, which matter little on loopback.
				d.log = slog.New(withoutBufferWarnings{d.log.Handler()})
			}

			if err := s.Err(); err != nil {
				return err
			}
			if err := d.chooseDirs(s); err != nil {
				return err
			}
			if err := d.reuseEarlierSettings(s); err != nil {
				return err
			}
			d.etcd = newDevEtcd(d.basePort, etcdPort)
			d.etcd.expose(etcdHost)
			d.etcd.limits = limits
			return d.run(ctx)
		}),
	}
}

// devCluster is the cluster of "flotilla dev", whose nodes all run in this process. One such
// process is called a dev.
//
// A dev makes its own CA and certificates, and starts its nodes on loopback ports. It then writes a
// dev file (connect.DevFile) in the working directory. Client commands read the endpoints and the
// certificate's directory from that file, so they need no flags. The file also names the control
// port, at which the dev takes the commands "dev kill" and "dev restart".
type devCluster struct {
	sh *shell.Shell
	// size is the number of nodes, and groups the number of groups for "flotilla kv".
	size, groups int
	// basePort is the UDP port of node 1.
	basePort    int
	dir, tlsDir string
	reusesData  bool // dir holds data from an earlier run
	// drainTimeout is how long stopping may take.
	drainTimeout time.Duration
	log          *slog.Logger
	ca           *pki.Authority
	etcd         *devEtcd
	control      *devControl

	// nodes are the running nodes, and killed has the ids of the nodes that can be restarted. Once
	// the cluster is up, only the goroutine of eventLoop uses these fields.
	nodes  []*node.Node
	killed []int
	screen liveScreen
}

// run starts the nodes, writes the dev file, and serves until a signal arrives. It then stops the
// nodes. If d.dir is empty, it uses a temporary directory, and removes that at the end.
func (d *devCluster) run(ctx context.Context) (err error) {
	ignoreSIGPIPE()
	// Send what libraries write through package log to d.log.
	captureLibraries(d.log)
	signals := make(chan os.Signal, 4)
	// SIGHUP means that the terminal is gone.
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer signal.Stop(signals)
	if d.dir == "" {
		d.dir, err = os.MkdirTemp("", "flotilla-dev-")
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(d.dir)) }()
	}

	// The path must be absolute, because clients may run in another directory.
	d.tlsDir, err = filepath.Abs(cmp.Or(d.tlsDir, filepath.Join(d.dir, "tls")))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.stop(signals)) }()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := d.start(ctx); err != nil {
		return err
	}
	if done, err := d.awaitReady(signals); done || err != nil {
		return err
	}

	// The nodes are ready, so let etcd clients in.
	d.beginEtcd(ctx)
	stopControl, err := d.listenForControl(ctx)
	if err != nil {
		return err
	}
	defer stopControl()

	return d.publishAndServe(signals)
}

// publishAndServe writes the dev file, prints the welcome, and runs the event loop.
func (d *devCluster) publishAndServe(signals <-chan os.Signal) (err error) {
	file := connect.DevFile{
		Endpoints: d.endpoints(), TLSDir: d.tlsDir, Etcd: d.etcdEndpoints(loopbackHost),
		Control: d.control.listener.Addr().String(), Secret: d.control.secret,
	}
	for _, n := range d.nodes {
		file.HTTP = append(file.HTTP, n.HTTPAddr)
	}

	// If another dev already owns the file, holderPID is its process id. This dev then runs without
	// the file, and its welcome text says why commands do not find it.
	holderPID, err := file.Write()
	notFoundReason := ""
	switch {
	case errors.Is(err, os.ErrPermission), errors.Is(err, syscall.EROFS):
		// The working directory is not writable, as when dev runs in the root directory of the
		// container image.
		notFoundReason = "this directory cannot be written, so commands do not find this dev by themselves:"
	case err != nil:
		return err
	case holderPID != 0:
		notFoundReason = fmt.Sprintf("another dev (process %d) is found in this directory; for this one:", holderPID)
	default:
		// This dev has written the file, so it removes the file at its end.
		defer func() { err = errors.Join(err, connect.RemoveDevFile()) }()
	}
	d.welcome(notFoundReason)
	return d.eventLoop(signals)
}

// start makes certificates and opens every node.
func (d *devCluster) start(ctx context.Context) (err error) {
	d.ca, err = d.writeClientCertificate()
	if err != nil {
		return err
	}
	for i := 1; i <= d.size; i++ {
		n, err := d.startNode(ctx, i)
		switch {
		case errors.Is(err, flotilla.ErrRemoved):
			fmt.Fprintf(d.sh.Out, "node %d was removed from the cluster and is not started\n", i)
		case err != nil:
			return d.startError(i, err)
		default:
			d.nodes = append(d.nodes, n)
		}
	}
	return nil
}

const devClusterName = "dev"

// writeClientCertificate writes a client certificate to d.tlsDir, and returns the CA that signed
// it. markAsDev adds a file by which the directory can be told from that of a real cluster.
func (d *devCluster) writeClientCertificate() (*pki.Authority, error) {
	ca, err := d.loadOrCreateCA()
	if err != nil {
		return nil, err
	}
	client, err := ca.IssueClient(devClusterName, pki.NodeValidity)
	if err == nil {
		err = client.WriteDir(d.tlsDir)
	}
	if err == nil {
		err = markAsDev(d.tlsDir, ca)
	}
	return ca, err
}

// loadOrCreateCA loads the CA from the data directory, or creates one.
func (d *devCluster) loadOrCreateCA() (*pki.Authority, error) {
	dir := filepath.Join(d.dir, "ca")
	if _, err := os.Stat(filepath.Join(dir, pki.CAKeyFile)); err == nil {
		return pki.LoadCA(dir)
	}
	ca, err := pki.CreateCA(devClusterName)
	if err != nil {
		return nil, err
	}
	if err := ca.WriteDir(dir); err != nil {
		return nil, err
	}
	return ca, markAsDev(dir, ca)
}

func (d *devCluster) issueNode(id wire.NodeID) (*pki.Credentials, error) {
	bundle, err := d.ca.IssueNode(devClusterName, id, []string{"127.0.0.1", "localhost"}, pki.NodeValidity)
	if err != nil {
		return nil, err
	}
	return bundle.Credentials()
}

// renewCertificates issues all certificates again, because a dev in a container may run for longer
// than they are valid.
func (d *devCluster) renewCertificates() error {
	_, err := d.writeClientCertificate()
	for _, n := range d.nodes {
		credentials, failure := d.issueNode(n.Host.NodeID())
		if failure == nil {
			failure = n.Host.TLS().Swap(credentials)
		}
		err = errors.Join(err, failure)
	}
	return err
}

func (d *devCluster) startNode(ctx context.Context, i int) (*node.Node, error) {
	credentials, err := d.issueNode(wire.NodeID(i))
	if err != nil {
		return nil, err
	}

	initial := map[flotilla.NodeID]string{}
	for j, addr := range d.endpoints() {
		initial[flotilla.NodeID(j+1)] = addr
	}

	web := shell.Loopback(d.basePort + DevHTTPOffset + i - 1)
	return startNode(ctx, options{
		reusesNames: true,
		node: flotilla.Config{
			Dir:            filepath.Join(d.dir, "node-"+strconv.Itoa(i)),
			NodeID:         flotilla.NodeID(i),
			Cluster:        devClusterName,
			Listen:         shell.Loopback(d.basePort + i - 1),
			InitialCluster: initial,
			FoundingWait:   -1, // all members are in this process
			Groups:         d.groups,
			TLS:            pki.NewSource(credentials),
		},
		http: httpOptions{addr: web}, etcd: d.etcd.options(ctx, i), version: d.sh.Version,
		trustsLocal: true,
	}, d.log.With("node", i))
}

// startError returns the error with which node i has failed to start. If a port is busy, it adds a
// hint.
func (d *devCluster) startError(i int, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		hint := "another dev or serve runs there: stop it, or start this one with --base-port " +
			strconv.Itoa(d.basePort+1000)
		if d.reusesData {
			hint = "another dev or serve runs there: stop it; the data belongs to these ports"
		}
		return exit.Named(exit.Unavailable, "port_busy", fmt.Errorf("node %d: %w", i, err), hint)
	}
	return fmt.Errorf("node %d: %w", i, err)
}

// endpoints returns the UDP addresses of all nodes, beginning with node 1.
func (d *devCluster) endpoints() []string {
	var list []string
	for i := range d.size {
		list = append(list, shell.Loopback(d.basePort+i))
	}
	return list
}

// awaitReady waits for the nodes, and prints a ready line for each. It returns true if a signal
// came first.
func (d *devCluster) awaitReady(signals <-chan os.Signal) (bool, error) {
	// Iterate over a copy, because checkNodes drops from d.nodes the nodes that were removed from
	// the cluster.
	for _, n := range slices.Clone(d.nodes) {
		select {
		case <-n.Host.Ready():
			fmt.Fprintln(d.sh.Out, readyLine(n))
		case <-n.Host.Failed():
			if err := d.checkNodes(); err != nil {
				return false, err
			}
		case <-signals:
			return true, nil
		}
	}
	if len(d.nodes) == 0 {
		return false, errors.New("every node was removed from the cluster")
	}
	return false, nil
}

// stop closes all nodes in parallel, and waits for them. If another signal arrives meanwhile, it
// returns immediately.
func (d *devCluster) stop(signals <-chan os.Signal) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), d.drainTimeout)
	defer cancel()
	results := make(chan error, len(d.nodes))
	for _, n := range d.nodes {
		go func() { results <- n.Close(ctx) }()
	}

	for range d.nodes {
		select {
		case result := <-results:
			err = errors.Join(err, result)
		case sig := <-signals:
			return exit.New(exit.Interrupted, fmt.Errorf("second %v: stopped at once", sig), "")
		}
	}
	// Running out of --drain-timeout does not count as a failure.
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}
