package clock

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

// patched and plain are testdata/tell, built with and without the overlay.
var patched, plain string

var must = testenv.Must

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "flotilla-clock-")
	if err == nil {
		err = build(dir)
	}
	code := 1
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	} else {
		code = m.Run()
	}
	_ = os.RemoveAll(dir)
	os.Exit(code)
}

func build(dir string) error {
	overlay, err := Overlay(context.Background(), dir)
	if err != nil {
		return err
	}
	patched, plain = filepath.Join(dir, "patched"), filepath.Join(dir, "plain")
	for path, flag := range map[string]string{patched: overlay, plain: "-overlay="} {
		out, err := exec.Command("go", "build", "-buildvcs=false", flag, "-o", path, "./testdata/tell").CombinedOutput()
		if err != nil {
			return fmt.Errorf("build %s: %w\n%s", path, err, out)
		}
	}
	return nil
}

type process struct {
	t   *testing.T
	in  io.Writer
	out *bufio.Reader
}

// A reading is what a process's clocks showed at some moment between before and after, which are
// the machine's. The tests compare with these bounds, so a busy machine does not fail them.
type reading struct {
	before, after time.Time
	wall          time.Time
	monotonic     time.Duration
}

func newClock(t *testing.T) *Clock {
	c, err := New(filepath.Join(t.TempDir(), "clock"))
	must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func drift(t *testing.T, c *Clock, rate float64) {
	testenv.NoError(t, c.Drift(rate))
}

func start(t *testing.T, program string, env ...string) *process {
	cmd := exec.CommandContext(t.Context(), program)
	cmd.Env, cmd.Stderr = env, os.Stderr
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	p := &process{t, in, bufio.NewReader(out)}
	p.ask("")
	return p
}

func (p *process) ask(question string) reading {
	p.t.Helper()
	r := reading{before: time.Now()}
	fmt.Fprintln(p.in, question)
	var wall int64
	if _, err := fmt.Fscanln(p.out, &wall, &r.monotonic); err != nil {
		p.t.Fatalf("ask %q: %v", question, err)
	}
	r.wall, r.after = time.Unix(0, wall), time.Now()
	return r
}

const slack = time.Millisecond

func (p *process) wantAhead(by time.Duration) {
	p.t.Helper()
	r := p.ask("")
	if low, high := r.wall.Sub(r.after), r.wall.Sub(r.before); by < low-slack || by > high+slack {
		p.t.Errorf("the wall clock is ahead by %v to %v, want %v", low, high, by)
	}
}

// wantRate checks how far the monotonic clock has come between two readings.
func wantRate(t *testing.T, a, b reading, rate float64) {
	t.Helper()
	got := time.Duration(float64(b.monotonic-a.monotonic) / rate)
	if low, high := b.before.Sub(a.after), b.after.Sub(a.before); got < low-slack || got > high+slack {
		t.Errorf("the monotonic clock made %v in %v to %v, want the rate %v", b.monotonic-a.monotonic, low, high, rate)
	}
}

func TestJumpMovesOnlyTheWallClockOfOneProcess(t *testing.T) {
	c := newClock(t)
	p := start(t, patched, c.Env())
	other := start(t, patched, newClock(t).Env())
	without := start(t, patched)
	first := p.ask("")
	p.wantAhead(0)
	c.Jump(time.Hour)
	p.wantAhead(time.Hour)
	c.Jump(-25*time.Hour - 999*time.Millisecond)
	p.wantAhead(-24*time.Hour - 999*time.Millisecond)
	other.wantAhead(0)
	without.wantAhead(0)
	start(t, patched, c.Env()).wantAhead(-24*time.Hour - 999*time.Millisecond)
	wantRate(t, first, p.ask(""), 1)
	c.Heal()
	p.wantAhead(0)
}

func TestDriftChangesTheRateOfBothClocks(t *testing.T) {
	c := newClock(t)
	p := start(t, patched, c.Env())
	measure := func(rate float64) {
		a := p.ask("")
		<-time.After(200 * time.Millisecond)
		b := p.ask("")
		wantRate(t, a, b, rate)
		wall := b.wall.Sub(a.wall).Seconds()
		if wall < b.before.Sub(a.after).Seconds()*rate*0.9 ||
			wall > b.after.Sub(a.before).Seconds()*rate*1.1 {
			t.Errorf("the wall clock made %v s in %v, want the rate %v", wall, b.after.Sub(a.before), rate)
		}
	}
	for _, rate := range []float64{2, 0.25, 10} {
		drift(t, c, rate)
		measure(rate)
	}

	before := p.ask("")
	c.Heal()
	if after := p.ask(""); after.monotonic < before.monotonic {
		t.Errorf("Heal took the monotonic clock back from %v to %v", before.monotonic, after.monotonic)
	}
	measure(1)
	p.wantAhead(0)
}

func TestTimersAndDeadlinesFollowTheRate(t *testing.T) {
	c := newClock(t)
	p := start(t, patched, c.Env())
	for _, question := range []string{"timer", "deadline"} {
		c.Heal()
		time.AfterFunc(100*time.Millisecond, func() { drift(t, c, 40) }) // while the process sleeps
		if r := p.ask(question); r.after.Sub(r.before) > 3*time.Second {
			t.Errorf("a %s of 4 s took %v at the rate 40", question, r.after.Sub(r.before))
		}
	}
	drift(t, c, 0.2)
	if r := p.ask("short timer"); r.after.Sub(r.before) < 500*time.Millisecond-slack {
		t.Errorf("a timer of 100 ms took %v at the rate 0.2", r.after.Sub(r.before))
	}
}

func TestMonotonicClockNeverGoesBack(t *testing.T) {
	c := newClock(t)
	p := start(t, patched, c.Env())
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	defer func() {
		stop()
		<-done
	}()
	go func() {
		defer close(done)
		for i := 0; ctx.Err() == nil; i++ {
			drift(t, c, []float64{minRate, maxRate}[i%2])
			<-time.After(50 * time.Microsecond)
		}
	}()
	p.ask("watch")
}

func TestOnlyPatchedProcessesAreCounted(t *testing.T) {
	c := newClock(t)
	c.Jump(time.Hour)
	start(t, plain, c.Env()).wantAhead(0)
	if got := c.Processes(); got != 0 {
		t.Errorf("counted %d processes without the overlay", got)
	}
	start(t, patched, c.Env())
	if got := c.Processes(); got != 1 {
		t.Errorf("counted %d processes, want 1", got)
	}
}

func TestProcessWithoutItsFileDoesNotStart(t *testing.T) {
	cmd := exec.Command(patched)
	cmd.Env = []string{variable + "=" + filepath.Join(t.TempDir(), "gone")}
	out, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "cannot map the clock") {
		t.Errorf("got %v: %s", err, out)
	}
}

func TestBadRatesAreRefused(t *testing.T) {
	c := newClock(t)
	for _, rate := range []float64{0, -1, 101, math.NaN()} {
		if c.Drift(rate) == nil {
			t.Errorf("the rate %v was accepted", rate)
		}
	}
}

func TestUnknownRuntimeIsRefused(t *testing.T) {
	runtime := t.TempDir()
	for _, p := range patches {
		must(t, os.WriteFile(filepath.Join(runtime, p.file), []byte("package runtime\n"), 0o644))
	}
	if _, err := writeOverlay(runtime, t.TempDir()); err == nil || !strings.Contains(err.Error(), "0 times") {
		t.Errorf("got %v", err)
	}
}
