package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"

	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig/network"
)

// The exit codes.
const (
	exitPassed      = 0
	exitFailed      = 1
	exitUsage       = 2
	exitBroken      = 3 // The driver could not go on, which says nothing about the cluster.
	exitInterrupted = 130
)

// network.Isolate executes this program again inside new namespaces. These environment variables
// give the second process the folder and the seed that the first has chosen.
const dirVariable, seedVariable = "FLOTILLA_CHAOS_DIR", "FLOTILLA_CHAOS_SEED"

// planLegend is printed above the schedule if the user asks only for the plan.
const planLegend = `Each line is a step, with its earliest start. The faults of a step overlap, and each says when it begins within the step.
The numbers in brackets are ranks, not node ids: the run ranks the nodes again for each step.
"held until reported" means that the fault lasts until status and health report it.
`

func main() {
	// The first process clears the two variables. If it inherited dirVariable from its caller, the
	// run would use, and delete, a folder that is not its own.
	if !network.Restarted() {
		_, _ = os.Unsetenv(dirVariable), os.Unsetenv(seedVariable)
	}

	o, err := parseOptions(os.Args[1:], os.Getenv(seedVariable))
	switch {
	case errors.Is(err, flag.ErrHelp):
		fmt.Print(usage())
		return
	case err != nil:
		fmt.Fprintf(os.Stderr, "chaos: %v\n  -> see: scripts/chaos.sh --help\n", err)
		os.Exit(exitUsage)
	case o.plan:
		fmt.Print(o.command(), "\n", planLegend)
		for _, s := range schedule.Plan(o.Config) {
			fmt.Println(s)
		}
		return
	}

	code, err := work(o)
	if err != nil {
		fmt.Fprintln(os.Stderr, "chaos:", err)
	}
	os.Exit(code)
}

// work builds the programs, enters the namespaces and executes the run. It returns the exit code.
//
// The run needs Linux namespaces of its own, in which it can inject network faults. To enter them,
// this program starts itself again, so work runs in two processes:
//  1. The first process finds dirVariable empty. It calls prepare, which builds the programs and
//     sets the variable. It then stays in network.Isolate until the second process ends.
//  2. The second process finds the variable set, and skips the build. network.Isolate returns
//     there, and the run begins.
//
// If the namespaces cannot be made, network.Isolate returns in the first process, and its result
// says why.
func work(o options) (code int, err error) {
	// The build comes first, because no module can be downloaded inside the namespaces.
	if os.Getenv(dirVariable) == "" {
		if code, err := prepare(o); err != nil {
			return code, err
		}
	}

	isolation := network.Isolate()

	// The first signal ends the run after its current step, and the second abandons it.
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	signal.Ignore(syscall.SIGPIPE) // Ctrl-C may kill a tee that reads our output; keep running
	ctx, abandon := context.WithCancel(context.Background())
	defer abandon()

	r := newRun(o, os.Getenv(dirVariable))
	go func() {
		<-signals
		fmt.Println("interrupted: the run ends after this step and is judged; a second Ctrl-C ends it at once")
		close(r.interrupted)
		<-signals
		abandon()
	}()
	return r.execute(ctx, isolation)
}

// prepare makes the run's folder, builds the programs into it, and sets dirVariable and
// seedVariable. code is the exit code to use if err is not nil.
func prepare(o options) (code int, err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := os.MkdirAll(o.out, 0o755); err != nil {
		return exitUsage, err
	}

	dir, err := os.MkdirTemp(o.out, fmt.Sprintf("chaos-%d-", o.Seed))
	if err != nil {
		return exitUsage, err
	}

	// Under sudo the folder belongs to root, and the user's browser must still read the report. The
	// private keys lie in workDir, which only its owner can read.
	if err := os.Chmod(dir, 0o755); err != nil {
		return exitUsage, err
	}
	if err := build(ctx, o, filepath.Join(dir, workDir)); err != nil {
		code = exitBroken
		if ctx.Err() != nil {
			code, err = exitInterrupted, errors.New("interrupted")
		}
		return code, errors.Join(err, os.RemoveAll(dir))
	}
	return exitBroken, errors.Join(os.Setenv(dirVariable, dir), os.Setenv(seedVariable, strconv.FormatUint(o.Seed, 10)))
}
