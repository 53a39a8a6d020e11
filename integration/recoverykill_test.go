//go:build e2e && long

package integration

import (
	"context"
	"errors"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/sys/crashpoint"
)

// killedTenants are enough for three lost nodes of five to leave some tenants their quorum, some
// one replica, and some none.
const killedTenants = 12

// TestKilledWhileRecovering kills the command or the survivors at each step of a recovery. The
// command is then given again, and must bring back all that one run would have.
func TestKilledWhileRecovering(t *testing.T) {
	imports := []crashpoint.Point{
		crashpoint.ImportStaged, crashpoint.ImportReserved, crashpoint.ImportMade, crashpoint.ImportEnded,
	}
	for _, point := range slices.Concat(crashpoint.RecoveryAtNode(), imports) {
		t.Run("survivor/"+string(point), func(t *testing.T) {
			l := loseThreeOfFive(t)
			l.killSurvivorsAt(point)
			l.finishRecovery()
		})
	}

	for _, point := range crashpoint.RecoveryAtCommand() {
		t.Run("command/"+string(point), func(t *testing.T) {
			l := loseThreeOfFive(t)
			runUntilKilled(t, point, l.bin, l.recoverArgs())
			l.finishRecovery()
		})
	}
}

func loseThreeOfFive(t *testing.T) *loss {
	c := newTestCluster(t, "", 0, "--groups", "1")
	bin, err := testbed.Crashpoints.Path()
	must(t, err)
	for c.bin, c.crashpoints = bin, true; c.Size() < 5; {
		must(t, c.Prepare(testbed.Found))
	}
	l := startLoss(t, c, killedTenants, 1)
	l.chooseGone(3)
	l.loseNodes()
	return l
}

// runUntilKilled runs a command of a program with crash points until it dies at the point.
func runUntilKilled(t *testing.T, point crashpoint.Point, bin string, args []string) {
	command := testbed.Command(t.Context(), bin, args...)
	command.Env = append(command.Env, crashpoint.Variable+"="+string(point))
	_, err := testbed.Output(command)
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		t.Fatalf("the command has not passed the point: %v", err)
	}
}

// killSurvivorsAt runs the command while each survivor dies when it first passes the point, and is
// started again as by a supervisor. The command may end in any way.
func (l *loss) killSurvivorsAt(point crashpoint.Point) {
	l.killedSurvivors = true
	for _, id := range l.survivors {
		must(l.t, l.nodes[id-1].CrashAt(point))
	}

	args, ended := l.recoverArgs(), make(chan error, 1)
	go func() { ended <- errorOf(l.Run(l.t.Context(), args...)) }()
	deaths := 0
	supervise := func() {
		for _, id := range l.survivors {
			if !l.nodes[id-1].Running() {
				deaths++
				l.restart(id)
			}
		}
	}
	for running := true; running; supervise() {
		select {
		case err := <-ended:
			l.t.Logf("the first command ends with: %v", err)
			running = false
		case <-time.After(20 * time.Millisecond):
		}
	}

	for _, id := range l.survivors {
		_ = l.nodes[id-1].CrashAt("") // one that has just died is started below
	}
	testbed.Sleep(context.Background(), 200*time.Millisecond) // for the signal to arrive
	supervise()
	if deaths == 0 {
		l.t.Fatal("no survivor has passed the point")
	}
}

// finishRecovery gives the command again. Whatever serves before that must be right too, and a
// third command must change nothing.
func (l *loss) finishRecovery() {
	l.recoverOnce()
	must(l.t, l.awaitWrites(l.withQuorum))
	l.verify(l.tenants)
	_, err := l.Run(l.t.Context(), l.recoverArgs()...)
	must(l.t, err)
	l.each(l.tenants, func(w *witness, ctx context.Context) error {
		before := w.last
		// a write that timed out may have been repeated
		if err := w.write(ctx); err != nil || w.last < before+100 {
			return err
		}
		return errors.New("a command after the end of the recovery has changed the revision")
	})
	l.replaceNodes(1)
	l.connect([]int{l.Size()})
	l.verify(l.tenants)
}
