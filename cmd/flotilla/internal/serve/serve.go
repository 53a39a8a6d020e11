package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"flotilla"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/node"
	"flotilla/internal/sys/timerslack"
	"flotilla/quictransport/pki"

	"github.com/urfave/cli/v2"
)

// Command returns "flotilla serve".
func Command(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "serve", Usage: "run one node of a cluster",
		Flags:  Flags(),
		Action: sh.Action(run),
	}
}

// run carries out "flotilla serve". It sets up the process, starts the node, and then handles these
// events until the node stops:
//   - When the certificates' files change, it reloads them.
//   - When its memory has changed, it adapts the node's budget.
//   - When the node is ready, it prints the "ready" line, for which scripts wait.
//   - When the node fails, it returns the error. But if the node's data is no longer usable
//     (flotilla.ErrSuperseded), it starts the node again, which then sets that data aside and
//     joins the cluster.
//   - SIGHUP reloads the certificates and the log level. SIGINT and SIGTERM stop the node.
//
// If systemd has started the process, run also reports each change of state to systemd.
func run(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) (err error) {
	o := readOptions(s)
	o.version = sh.Version
	if err := s.Err(); err != nil {
		return err
	}

	ignoreSIGPIPE()
	timerslack.Widen()
	level := new(slog.LevelVar)
	level.Set(o.logLevel)
	// The log and standard output go through queues, so that a reader that stalls cannot block the
	// node. stalled reports whether the log's reader has.
	log, stalled := sh.QueuedLogger(o.logFormat, level)
	o.flags = flagsDocument(s.All, level)
	o.logStalled = stalled
	sh.Out = sh.Queue(sh.Out, nil)
	captureLibraries(log)
	for _, warning := range s.Warnings() {
		log.Warn(warning)
	}

	signals := make(chan os.Signal, 4)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer signal.Stop(signals)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Set Go's memory limit now, and restore the old one on return.
	defer o.memory.limitHeap(log)()

	go o.memory.manageHeap(ctx)
	supervisor := systemd{log: log}
	supervisor.waiting()
	defer func() { err = supervisor.ended(err) }()

	served := servedNode{
		sh:         sh,
		settings:   s,
		options:    o,
		log:        log,
		level:      level,
		supervisor: &supervisor,
		signals:    signals,
		renewed:    watchFiles(ctx, certificatePollInterval, certificateFiles(s, o.node.TLSDir)...),
	}
	if err := served.start(ctx); err != nil {
		return err
	}
	return served.handleEvents(ctx)
}

// servedNode is the running node of "flotilla serve", with what is needed to handle its events.
type servedNode struct {
	sh         *shell.Shell
	settings   *cmdline.Settings
	options    options
	log        *slog.Logger
	level      *slog.LevelVar
	supervisor *systemd
	signals    <-chan os.Signal
	// renewed is signalled when the files of the certificates have changed.
	renewed <-chan struct{}
	// node is replaced by rejoin.
	node *node.Node
}

// handleEvents handles the events that the comment of run lists, until the node stops.
func (n *servedNode) handleEvents(ctx context.Context) error {
	ready := n.node.Host.Ready()
	var retry <-chan time.Time
	memoryPolls := time.Tick(memoryPollInterval)
	for {
		select {
		case <-memoryPolls:
			if memory := &n.options.memory; memory.follow(n.log) {
				n.node.Keyspaces.SetMemory(memory.bytes)
			}
		case <-n.renewed:
			retry = reloadCertificates(n.node)
		case <-retry:
			retry = reloadCertificates(n.node)
		case <-ready:
			// A nil channel is never ready, so this case runs once for each start of the node.
			ready = nil
			fmt.Fprintln(n.sh.Out, readyLine(n.node))
			n.supervisor.ready(readyLine(n.node))
		case <-n.node.Host.Failed():
			failure := n.node.Host.Err()
			if !errors.Is(failure, flotilla.ErrSuperseded) {
				return errors.Join(failure, n.stop())
			}
			if err := n.rejoin(ctx, failure); err != nil {
				return err
			}
			ready = n.node.Host.Ready()
		case sig := <-n.signals:
			if sig == syscall.SIGHUP {
				n.supervisor.reload(func() error { return reload(n.settings, n.node, n.level, n.log) })
				continue
			}
			n.log.Info("stopping", "signal", sig.String(), "drain_timeout", n.options.drain)
			n.supervisor.stopping()
			return n.stop()
		}
	}
}

// rejoin restarts a node that has lost its disk, or data that it needs, so that it joins the
// cluster again. The process stays the same.
func (n *servedNode) rejoin(ctx context.Context, reason error) error {
	n.log.Warn("the data on this disk is no longer usable, or the cluster knows this node with another disk: joining again",
		"reason", reason)
	n.supervisor.waiting()
	if err := n.stop(); err != nil {
		return err
	}
	return n.start(ctx)
}

func (n *servedNode) stop() error { return stopNode(n.node, n.options.drain, n.signals, n.log) }

// ignoreSIGPIPE keeps the process running when the reader of its stdout or stderr goes away, as
// when journald restarts. By default Go ends the process at the next write, even if the parent
// ignores SIGPIPE. Commands that only print keep that default.
func ignoreSIGPIPE() { signal.Ignore(syscall.SIGPIPE) }

// start sets n.node to a new node, and lets a signal interrupt that. That is needed because a
// joining node may wait long for its cluster.
func (n *servedNode) start(ctx context.Context) error {
	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	try := func() (err error) {
		n.node, err = startNode(ctx, n.options, n.log)
		return err
	}
	err := try()
	if n.options.waitsForRenewal {
		err = n.awaitRenewal(ctx, err, try)
	}
	if err != nil && ctx.Err() != nil {
		return exit.New(exit.Interrupted, fmt.Errorf("stopped while starting: %w", err), "")
	}
	return err
}

// certificateFiles returns the paths to watch for renewed certificates. dir is the directory with
// the node's own.
func certificateFiles(s *cmdline.Settings, dir string) []string {
	return []string{
		filepath.Join(dir, pki.CAFile), filepath.Join(dir, pki.NodeFile),
		filepath.Join(dir, pki.NodeKeyFile), s.Text("etcd-cert"), s.Text("etcd-key"),
		s.Text("etcd-cert-dir"),
	}
}

// reloadCertificates reads the node's certificates from their files again. It returns nil if that
// succeeds, and otherwise a channel that fires when it is time to try again. A retry may succeed
// although the files' contents stay the same, because a file's mode may be corrected, or a
// certificate may become valid.
func reloadCertificates(n *node.Node) (retry <-chan time.Time) {
	if n.ReloadCertificates() != nil {
		return time.After(certificateRetry)
	}
	return nil
}

// reload handles SIGHUP. It reads the certificates again, and the log level from the environment
// and the configuration file.
func reload(s *cmdline.Settings, n *node.Node, level *slog.LevelVar, log *slog.Logger) error {
	certErr := n.ReloadCertificates()
	fresh, err := s.Reload() // The file may have changed.
	if err == nil {
		if names := awaitingRestart(s.All, fresh.All); names != nil {
			log.Warn("changed settings take effect only at the next start", "settings", names)
		}
		x := fresh.Find("log-level")
		var l slog.Level
		err = l.UnmarshalText([]byte(x.Value))
		if err == nil {
			// Use the more verbose of the two levels for one line, so that the change is logged if
			// either of them allows it.
			level.Set(min(l, level.Level()))
			log.Info("log level", "level", l, "from", x.Origin)
			level.Set(l)
		}
	}
	if err != nil {
		log.Error("log level not reloaded, the old one stays", "error", err)
	}
	return errors.Join(certErr, err)
}

// awaitingRestart returns the names of the settings that differ between running and fresh, and that
// a reload does not apply.
func awaitingRestart(running, fresh []cmdline.Setting) (names []string) {
	for _, x := range fresh {
		unchanged := func(old cmdline.Setting) bool { return old.Name == x.Name && old.Value == x.Value }
		if x.Name != "log-level" && !slices.ContainsFunc(running, unchanged) {
			names = append(names, x.Name)
		}
	}
	return names
}

// captureLibraries redirects the output of the standard package log, which net/http and quic-go
// use, to the given logger, as warnings.
func captureLibraries(log *slog.Logger) {
	slog.SetLogLoggerLevel(slog.LevelWarn)
	slog.SetDefault(log.With("from", "library"))
}
