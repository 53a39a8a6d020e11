package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// clientFlags are common to the commands that talk to a cluster.
func clientFlags(more ...cli.Flag) []cli.Flag {
	return patientFlags("how long to try, a `DURATION`", more...)
}

// patientFlags is clientFlags with a different help text for --timeout.
func patientFlags(timeout string, more ...cli.Flag) []cli.Flag {
	return flagsWithTimeout("5s", timeout, more...)
}

// flagsWithTimeout is patientFlags with a different default too.
func flagsWithTimeout(preset, timeout string, more ...cli.Flag) []cli.Flag {
	return append(more,
		cmdline.Text("endpoints", "", "UDP addresses of nodes, `h:p[,h:p]` (default: those of a running dev in this directory)"),
		cmdline.Text("tls-dir", "", "`DIR` with ca.crt, client.crt, client.key (default: that of a running dev)"),
		cmdline.Text("timeout", preset, timeout),
		outputFlag(), cmdline.ConfigFlag(),
	)
}

// connection is what a client command works with.
type connection struct {
	*client.Client
	// timeout is the time for one operation; the context handed to fn has it already.
	timeout time.Duration
	// base ends by a signal only.
	base context.Context
	mode string
}

// withClient connects, runs fn within the timeout, and closes.
func withClient(ctx context.Context, sh *shell, s *cmdline.Settings, fn func(context.Context, connection) error) error {
	return withEndpoints(ctx, sh, s, func(ctx context.Context, c connection, cfg client.Config) (err error) {
		if c.Client, err = client.Dial(ctx, cfg); err != nil {
			return err
		}
		defer func() { _ = c.Close() }() // a socket that does not close changes no outcome
		return fn(ctx, c)
	})
}

// operation returns a context with the whole timeout, for one of several operations of a command.
func (c connection) operation() (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(c.base, c.timeout, protocol.NoAnswer(c.timeout))
}

// withEndpoints runs fn within the timeout, with a connection that has no client yet. Faults of the settings found before it are
// reported first. SIGINT and SIGTERM end the context.
func withEndpoints(ctx context.Context, sh *shell, s *cmdline.Settings, fn func(context.Context, connection, client.Config) error) error {
	c := connection{mode: readOutput(s, sh), timeout: s.Duration("timeout", time.Millisecond, time.Hour)}
	endpoints, dir := s.Addresses("endpoints"), s.Text("tls-dir")
	if err := s.Err(); err != nil {
		return err
	}
	endpoints, dir, err := findCluster(endpoints, dir)
	if err != nil {
		return err
	}
	credentials, err := pki.LoadClient(dir, "")
	if err != nil {
		return err
	}
	ctx, stop := untilSignal(ctx)
	defer stop()
	c.base = ctx
	timed, cancel := c.operation()
	defer cancel()
	tls := pki.NewSource(credentials).DialNode(pki.ClientProtocol, wire.NoNode)
	return orInterrupted(ctx, fn(timed, c, client.Config{Endpoints: endpoints, TLS: tls}))
}

// orInterrupted returns err, as an interruption if a signal has ended ctx.
func orInterrupted(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		if err == ctx.Err() {
			return fail(exitInterrupted, errors.New("interrupted"), "")
		}
		return fail(exitInterrupted, fmt.Errorf("interrupted: %w", err), interruptedHint(err))
	}
	return err
}

// untilSignal returns a context that SIGINT and SIGTERM end.
func untilSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	return signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
}

func interruptedHint(err error) string {
	if e := classify(err); e.code == exitUnknown {
		return "a write was under way: " + e.hint
	}
	return ""
}

var errNoCluster = cmdline.Usagef("give --endpoints h:p and --tls-dir DIR, or run this where flotilla dev runs")("no cluster to talk to")

// findCluster takes missing endpoints and a missing TLS directory from a dev running in the working directory.
func findCluster(endpoints []string, dir string) ([]string, string, error) {
	if len(endpoints) > 0 && dir != "" {
		return endpoints, dir, nil
	}
	dev, found, err := readDevFile()
	switch {
	case err != nil:
		return nil, "", err
	case !found && len(endpoints) == 0:
		return nil, "", errNoCluster
	case !found:
		return nil, "", cmdline.Usagef("give --tls-dir DIR with ca.crt, client.crt, client.key")("no certificate to show")
	}
	if len(endpoints) == 0 {
		endpoints = dev.Endpoints
	}
	return endpoints, cmp.Or(dir, dev.TLSDir), nil
}
