package serve

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/node"

	"github.com/urfave/cli/v2"
)

// "flotilla dev" runs a whole cluster in one process, called the dev. The commands "dev kill" and
// "dev restart" run in another process, and stop or start one of its nodes. This file has
// both sides:
//
//  1. The dev listens on a TCP port on loopback (listenForControl). It writes the port and a secret
//     to a file that only its owner can read (connect.DevFile).
//  2. The command reads that file, connects, and sends one devRequest as JSON (devControlAction).
//  3. The dev kills or starts the node (handleRequest), and answers with one devReply.
//
// In a devCluster, d.nodes has the running nodes, and d.killed has the ids of the others.

const (
	// devRequestTimeout and maxDevMessageBytes limit the time and memory that a connection can use
	// before its secret has been checked.
	devRequestTimeout  = 5 * time.Second
	maxDevMessageBytes = 16 << 10
)

// These are the states of a node. A request asks for killed or ready, and a reply may have any of
// the three.
const (
	devNodeKilled  = "killed"
	devNodeReady   = "ready"
	devNodeWaiting = "waiting" // the node runs, but cannot become ready without a quorum
)

type devRequest struct {
	Secret string `json:"secret"`
	Node   int    `json:"node"`
	Want   string `json:"want"`
}

type devReply struct {
	State string `json:"state,omitempty"`
	// If the request has failed, Exit, Error and Hint are the exit code, the message and the next
	// step with which the command ends.
	Exit  int    `json:"exit,omitempty"`
	Error string `json:"error,omitempty"`
	Hint  string `json:"hint,omitempty"`
}

func devControlCommands(sh *shell.Shell) []*cli.Command {
	flags := func() []cli.Flag {
		return []cli.Flag{cmdline.Text("timeout", "30s", "how long to wait, a `DURATION`"), shell.OutputFlag()}
	}
	return []*cli.Command{
		{
			Name:      "kill",
			ArgsUsage: "NODE",
			Usage:     "stop a node as a crash would; its data stays. Run it in the directory of dev",
			Flags:     flags(),
			Action:    cmdline.Action(devControlAction(sh, devNodeKilled)),
		},
		{
			Name:      "restart",
			ArgsUsage: "NODE",
			Usage:     "start a killed node again, and wait until it is ready",
			Flags:     flags(),
			Action:    cmdline.Action(devControlAction(sh, devNodeReady)),
		},
	}
}

// devControlAction returns the action of the command that asks the dev to bring a node into the
// state want. The command succeeds if the node is in that state already.
func devControlAction(sh *shell.Shell, want string) func(context.Context, *cmdline.Settings) error {
	return func(ctx context.Context, s *cmdline.Settings) error {
		id := int(s.Argument(0, "node", 1, maxDevNodes))
		mode := shell.ReadOutput(s, sh)
		timeout := s.Duration("timeout", time.Millisecond, time.Hour)
		if err := s.Err(); err != nil {
			return err
		}

		dev, _, err := connect.ReadDevFile()
		if err != nil {
			return err
		}
		if dev.Control == "" {
			// Usagef takes the hint, and returns a function that formats the error.
			return cmdline.Usagef("run this in the directory where flotilla dev runs")("no dev to talk to")
		}

		conn, err := net.DialTimeout("tcp", dev.Control, timeout)
		if err != nil {
			return err
		}
		defer conn.Close()

		var reply devReply
		_ = conn.SetDeadline(time.Now().Add(timeout)) // This fails only on a closed connection.
		err = json.NewEncoder(conn).Encode(devRequest{Secret: dev.Secret, Node: id, Want: want})
		if err == nil {
			err = json.NewDecoder(io.LimitReader(conn, maxDevMessageBytes)).Decode(&reply)
		}

		switch {
		case err != nil:
			return exit.New(exit.Unknown, fmt.Errorf("dev has not answered: %w", err), "look at: flotilla status")
		case reply.Exit != exit.OK:
			return exit.New(reply.Exit, errors.New(reply.Error), reply.Hint)
		}

		text := fmt.Sprintf("node %d is %s", id, reply.State)
		if reply.State == devNodeWaiting {
			text += " for a quorum"
		}

		return sh.ShowDone(mode, text, struct {
			Node  int    `json:"node"`
			State string `json:"state"`
		}{id, reply.State})
	}
}

// devControl is the port at which a running "flotilla dev" receives the commands kill and restart.
type devControl struct {
	listener net.Listener
	secret   string
	// tasks carries work to devCluster.eventLoop, whose goroutine owns the nodes.
	tasks   chan func()
	running sync.WaitGroup
}

// listenForControl opens the control port, stores it in d.control, and serves it in the background.
// The function that it returns closes the port and waits for its goroutines.
func (d *devCluster) listenForControl(ctx context.Context) (stop func(), _ error) {
	l, err := net.Listen("tcp", shell.Loopback(0))
	if err != nil {
		return nil, err
	}

	c := &devControl{listener: l, secret: rand.Text(), tasks: make(chan func())}
	d.control = c
	ctx, cancel := context.WithCancel(ctx)
	c.running.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			c.running.Go(func() { d.serveControl(ctx, conn) })
		}
	})
	return func() {
		cancel()
		_ = l.Close() // The listener is open, so Close cannot fail.
		c.running.Wait()
	}, nil
}

// serveControl answers one connection. A malformed request, or one with a wrong secret, gets
// no answer.
func (d *devCluster) serveControl(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	stopClosing := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stopClosing()
	var request devRequest
	_ = conn.SetReadDeadline(time.Now().Add(devRequestTimeout))
	if json.NewDecoder(io.LimitReader(conn, maxDevMessageBytes)).Decode(&request) != nil ||
		subtle.ConstantTimeCompare([]byte(request.Secret), []byte(d.control.secret)) != 1 {
		return
	}
	state, err := d.handleRequest(ctx, request)
	reply := devReply{State: state}
	if err != nil {
		e := exit.Classify(err)
		reply = devReply{Exit: e.Code, Error: e.Error(), Hint: e.Hint}
	}
	_ = json.NewEncoder(conn).Encode(reply) // An error means that the command has stopped waiting.
}

// handleRequest runs the request on devCluster.eventLoop, and returns the node's state. It waits
// for a restarted node outside the loop, because the node may not become ready until another is
// restarted too.
func (d *devCluster) handleRequest(ctx context.Context, r devRequest) (state string, _ error) {
	if r.Want == devNodeKilled {
		return devNodeKilled, d.runInEventLoop(ctx, func() error { return d.kill(r.Node) })
	}

	var started *node.Node
	var majorityRuns bool
	err := d.runInEventLoop(ctx, func() (err error) {
		started, err = d.restart(ctx, r.Node)
		majorityRuns = len(d.nodes) > len(d.killed)
		return err
	})
	if err != nil {
		return "", err
	}
	if !majorityRuns {
		return devNodeWaiting, nil
	}

	select {
	case <-started.Host.Ready():
		return devNodeReady, nil
	case <-started.Host.Failed():
		return "", started.Host.Err()
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

// runInEventLoop has the goroutine of eventLoop run task, and returns the task's error.
func (d *devCluster) runInEventLoop(ctx context.Context, task func() error) error {
	result := make(chan error, 1)
	select {
	case d.control.tasks <- func() { result <- task() }:
		return <-result
	case <-ctx.Done():
		return ctx.Err()
	}
}

// runningNode returns the node with this id, or nil if that node is killed. It returns an error if
// the dev has no such node.
func (d *devCluster) runningNode(id int) (*node.Node, error) {
	i := slices.IndexFunc(d.nodes, func(n *node.Node) bool {
		return n.Host.NodeID() == flotilla.NodeID(id)
	})
	if i >= 0 {
		return d.nodes[i], nil
	}
	if slices.Contains(d.killed, id) {
		return nil, nil
	}
	return nil, exit.New(
		exit.Precondition,
		fmt.Errorf("this dev has no node %d", id),
		"see its nodes: flotilla member list",
	)
}

// kill stops node id as a crash would. It does nothing if the node is already killed.
func (d *devCluster) kill(id int) error {
	n, err := d.runningNode(id)
	if n == nil {
		return err
	}
	// The keyspace "default" may not have been created yet. Create it before the kill, because it
	// is created through the first node, which may be this one.
	d.etcd.ensureDefault()
	d.nodes = slices.DeleteFunc(d.nodes, func(other *node.Node) bool { return other == n })
	d.killed = append(d.killed, id)
	err = n.Kill()
	d.announce("node %d was killed", id)
	return err
}

// restart starts node id, unless it already runs, and returns it.
func (d *devCluster) restart(ctx context.Context, id int) (*node.Node, error) {
	n, err := d.runningNode(id)
	if n != nil || err != nil {
		return n, err
	}
	n, err = d.startNode(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("node %d: %w", id, err)
	}
	d.nodes = append(d.nodes, n)
	d.killed = slices.DeleteFunc(d.killed, func(other int) bool {
		return other == id
	})
	d.announce("node %d was started again", id)
	return n, nil
}
