package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"flotilla"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/host/nodelog"
	"flotilla/internal/node"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/textutil"
)

// The command "flotilla dev" runs a whole cluster in one process (devCluster). This file has what
// it shows and does once the cluster is up. It first prints a welcome with commands to try. Then
// eventLoop runs until a signal comes. On a terminal, it keeps a summary of the nodes below the
// welcome, and redraws that every second.
//
// The ordinary output (d.sh.Out) may escape control characters. Text with the terminal's control
// sequences is therefore written to escape.Bypass(d.sh.Out).

// callName returns the command that starts this program in another terminal. That is arg0, unless
// it is a temporary binary of "go run".
func callName(arg0 string) string {
	if strings.Contains(filepath.ToSlash(arg0), "/go-build") {
		return "go run ./cmd/flotilla"
	}
	return textutil.ShellWord(arg0)
}

// welcome prints commands to try. Client commands normally find a dev cluster through a file that
// "flotilla dev" writes. notFoundReason says why they will not find this cluster, or is empty. If
// they will not, or if environment variables may lead them to another cluster, the printed commands
// include the flags that reach this one.
func (d *devCluster) welcome(notFoundReason string) {
	call := callName(os.Args[0])
	flags := " " + textutil.Command{"--endpoints", strings.Join(d.endpoints(), ","), "--tls-dir", d.tlsDir}.String()
	etcdFlags := " --etcd-endpoints http://" + strings.Join(d.etcdEndpoints(loopbackHost), ",http://")
	// heading is the line above the commands. It stays empty for now if they need no flags.
	heading := cmp.Or(notFoundReason, environmentWarning())

	etcdPorts := strings.Join(d.etcdEndpoints(cmp.Or(d.etcd.unsafeHost, loopbackHost)), ",")
	etcdctl := textutil.Command{"etcdctl", "--endpoints", etcdPorts, "put", "greeting", "hello"}
	more := []string{"as an etcd:       " + etcdctl.String()}
	// d.etcd.unsafeHost is set by --etcd-unsafe-host, which is used when the cluster runs in a
	// container. A browser outside cannot reach the container's loopback address, so no URL is
	// printed then.
	if d.etcd.unsafeHost == "" {
		more = append(more, "in the browser:   http://"+d.nodes[0].HTTPAddr+"/")
	}
	if notFoundReason == "" && d.size > 1 { // "dev kill" finds the cluster only through the file.
		more = append(more, fmt.Sprintf("crash a node:     %[1]s dev kill 1, then %[1]s dev restart 1", call))
	}
	if heading == "" {
		more = append(more, "from elsewhere:   add"+flags, "                  or, for etcd commands,"+etcdFlags)
		heading = "in another terminal, in this directory:"
		flags = ""
		etcdFlags = ""
	}

	commands := []string{
		"etcd put greeting hello" + etcdFlags,
		"etcd watch greeting --rev 1" + etcdFlags,
		"keyspace create team-a" + flags,
		"status" + flags,
	}
	// With --etcd-unsafe-host, bench would be locked out of its temporary keyspace.
	if d.etcd.unsafeHost == "" {
		commands = append(commands, "bench keyspaces --duration 5s"+flags+etcdFlags)
	}

	title := "flotilla dev"
	if d.sh.Terminal {
		title = "\x1b[1m" + title + "\x1b[0m" // bold
	}

	fmt.Fprintf(escape.Bypass(d.sh.Out), `
%s  %s, data in %s

  A keyspace is an etcd of its own. This cluster has one named default, and
  "keyspace create" adds another and prints how to connect your program to it.

  %s

    %s

  %s
  stop with Ctrl-C

`, title, phrase.Plural(d.size, "node"), escape.Line(d.dir), heading,
		call+" "+strings.Join(commands, "\n    "+call+" "), strings.Join(more, "\n  "))
}

// environmentWarning returns a heading that names the first environment variable which may lead
// client commands to another cluster. It returns "" if none is set.
func environmentWarning() string {
	for _, flag := range []string{"endpoints", "etcd-endpoints", "tls-dir", "config"} {
		name := cmdline.EnvName(flag)
		if os.Getenv(name) != "" {
			return name + " may lead to another cluster; for this one:"
		}
	}
	return ""
}

// withoutBufferWarnings is a log handler that drops the warnings that the UDP buffers are small.
// Small buffers matter little on loopback, and the warnings would be the first lines that a new
// user sees.
type withoutBufferWarnings struct{ slog.Handler }

func (h withoutBufferWarnings) Handle(ctx context.Context, r slog.Record) error {
	if isBufferWarning(r) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

// isBufferWarning reports whether r is a warning about small UDP buffers, from the node or from
// quic-go. The one from quic-go is only a line of text, and is recognized by the name of the wiki
// page that it links to.
func isBufferWarning(r slog.Record) bool {
	const quicGoPage = "UDP-Buffer-Sizes"
	return r.Message == nodelog.SmallReceiveBufferMessage ||
		r.Message == nodelog.SmallSendBufferMessage ||
		strings.Contains(r.Message, quicGoPage)
}

func (h withoutBufferWarnings) WithAttrs(attrs []slog.Attr) slog.Handler {
	return withoutBufferWarnings{h.Handler.WithAttrs(attrs)}
}

// eventLoop carries out the commands "dev kill" and "dev restart", which arrive as d.control.tasks,
// and renews the certificates daily. On a terminal it also redraws the summary. It returns when a
// signal comes, when a node fails, or when all nodes have been removed from the cluster.
func (d *devCluster) eventLoop(signals <-chan os.Signal) error {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	renewal := time.NewTicker(24 * time.Hour)
	defer renewal.Stop()

	for {
		select {
		case <-signals:
			fmt.Fprintln(d.sh.Out, "stopping")
			return nil
		case task := <-d.control.tasks:
			task()
		case <-renewal.C:
			if err := d.renewCertificates(); err != nil {
				d.log.Warn("the certificates were not renewed", "error", err)
			}
		case <-ticker.C:
			if d.sh.Terminal {
				d.screen.draw(escape.Bypass(d.sh.Out), d.summary(&d.screen))
			}
		}
		if err := d.checkNodes(); err != nil || len(d.nodes)+len(d.killed) == 0 {
			return err
		}
	}
}

// checkNodes closes the nodes that were removed from the cluster. If a node has stopped for any
// other reason, it returns that error, which ends the program.
func (d *devCluster) checkNodes() error {
	for _, n := range slices.Clone(d.nodes) {
		err := n.Host.Err()
		if errors.Is(err, flotilla.ErrRemoved) {
			err = d.closeRemoved(n)
		}
		if err != nil {
			return fmt.Errorf("node %d: %w", n.Host.NodeID(), err)
		}
	}
	return nil
}

// closeRemoved closes a node that was removed from the cluster.
func (d *devCluster) closeRemoved(n *node.Node) error {
	d.nodes = slices.DeleteFunc(d.nodes, func(other *node.Node) bool { return other == n })
	d.announce("node %d was removed from the cluster and has stopped", n.Host.NodeID())
	ctx, cancel := context.WithTimeout(context.Background(), d.drainTimeout)
	defer cancel()
	return n.Close(ctx)
}

// announce prints a permanent line. On a terminal it replaces the summary, which is then redrawn
// below it.
func (d *devCluster) announce(format string, args ...any) {
	d.screen.draw(escape.Bypass(d.sh.Out), "")
	fmt.Fprintf(d.sh.Out, format+"\n", args...)
}

// liveScreen holds the state for redrawing the summary in place.
type liveScreen struct {
	lines int // the height of the last drawing
	// The next summary computes its rate of commands from these two.
	applied uint64    // the commands that had been applied at the last summary
	at      time.Time // when the last summary was made
}

// draw writes text over what was drawn before.
func (s *liveScreen) draw(w io.Writer, text string) {
	if s.lines > 0 {
		// Move the cursor up by that many lines, and erase from there to the end of the screen.
		fmt.Fprintf(w, "\x1b[%dA\x1b[J", s.lines)
	}
	fmt.Fprint(w, text)
	s.lines = strings.Count(text, "\n")
}

// summary returns the text of the summary: one line for each node and one for the cluster. It
// updates s.applied and s.at.
func (d *devCluster) summary(s *liveScreen) string {
	lines := make([]string, d.size) // in the order of ids, whatever the order of restarts
	for _, id := range d.killed {
		lines[id-1] = fmt.Sprintf("  node %d  killed\n", id)
	}

	var applied uint64
	var epoch flotilla.Epoch
	for _, n := range d.nodes {
		st, counters := n.Host.Status(), n.Host.Stats()
		applied = max(applied, counters.Engine.CommandsApplied)
		epoch = max(epoch, st.Epoch)
		state := "ready"
		if !st.Serving {
			state = "not serving"
		}
		leads := 0
		for _, g := range st.Groups {
			if g.Leader == st.Node {
				leads++
			}
		}
		lines[st.Node-1] = fmt.Sprintf("  node %d  %-11s leads %3d of %d groups  peers %d  disk commits %d\n",
			st.Node, state, leads, len(st.Groups), counters.Transport.Peers, counters.Log.Commits)
	}

	rate := 0.0
	now := time.Now()
	if !s.at.IsZero() {
		rate = float64(applied-min(s.applied, applied)) / now.Sub(s.at).Seconds()
	}
	s.applied, s.at = applied, time.Now()
	return strings.Join(lines, "") + fmt.Sprintf("  epoch %d   %.0f commands/s applied\n", epoch, rate)
}
