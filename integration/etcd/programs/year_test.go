//go:build programs && linux && manual

package programs

import (
	"context"
	"fmt"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
)

// This file has the calendar of TestYear, which scripts/year.sh runs. The files year*_test.go have
// those who take part, and the judges.

// monthLength is the least time that a month takes. A month with a slow event takes longer.
const monthLength = 90 * time.Second

// patience bounds each wait of the year. It only ends a run that hangs.
const patience = 5 * time.Minute

// requestTimeout is how long a client waits for an answer.
const requestTimeout = 30 * time.Second

// A month is what a team's automation, or the provider of the bucket, does in it.
type month []func(*year)

// wholeYear replaces each of the three machines twice. One tenant leaves and one machine is
// replaced while the bucket is down.
var wholeYear = []month{
	{(*year).addTenant},
	{replaceWithOwnID(0)},
	{(*year).removeTenant, replaceWithNewID(1)},
	{(*year).addTenant, (*year).removeTenant},
	{(*year).stopBucket, (*year).removeTenant, (*year).addTenant},
	{replaceWithOwnID(2), (*year).addTenant},
	{(*year).resumeBucket, replaceWithNewID(0)},
	{(*year).removeTenant, (*year).addTenant},
	{replaceWithOwnID(1)},
	{(*year).addTenant, replaceWithNewID(2)},
	{(*year).removeTenant},
	{},
}

// shortYear has each kind of event once.
var shortYear = []month{
	{(*year).addTenant, (*year).stopBucket, (*year).removeTenant, replaceWithOwnID(0)},
	{(*year).resumeBucket, replaceWithNewID(1)},
}

// spoiledYear must fail, for a lost write and for a certificate. That shows that the judges can.
var spoiledYear = []month{
	{(*year).loseWrite, (*year).removeTenant, (*year).forgetRenewals},
	{},
}

// The programs that the year needs besides flotilla and Debian's packages.
var (
	s3Server = testbed.NewProgram("s3server", func() (string, error) {
		return testbed.Build("./integration/s3server", "-C", "../../..")
	})
	kubeAPIServer = testbed.NewProgram("apiserver", func() (string, error) {
		return testbed.Build("k8s.io/kubernetes/cmd/kube-apiserver", "-C", "../../kubernetes/apiserver", "-ldflags=-s")
	})
)

// A year is a cluster with all that surrounds it. Only the test's goroutine changes its fields.
type year struct {
	*sandbox
	ca       *authority
	bucket   *host
	ledger   *ledger
	machines []*machine
	// spare is the last byte of the one address that no machine has. lastID is the highest node id.
	spare, lastID int
	// tenants are in the order of their arrival. departed are those whose keyspace was deleted.
	tenants, departed []*tenant
}

// TestYear shows that an ordinary year needs nobody. It does only what a team's automation would:
// it starts machines, waits for their probe, and creates and deletes tenants. It repeats no command
// that has failed, and repairs nothing.
func TestYear(t *testing.T) {
	t.Setenv("S3SERVER_BIN", path(t, s3Server))
	t.Setenv("APISERVER_BIN", path(t, kubeAPIServer))
	t.Setenv("NO_PROXY", "*")
	calendar, tenants := wholeYear, 20
	switch {
	case *spoil:
		calendar, tenants = spoiledYear, 3
	case testing.Short():
		calendar, tenants = shortYear, 3
	}

	isolated(t, func(w *sandbox) {
		y := &year{sandbox: w, ca: w.startAuthority(), ledger: &ledger{}}
		defer y.judgeRequests() // also after a wait has timed out, since the failures may say why
		y.foundCluster()
		y.startBackup()
		for range tenants {
			y.addTenant()
		}
		plane := y.startControlPlane()
		databases := y.startDatabases()
		stopMonitor := y.startMonitor()

		for i, events := range calendar {
			y.say("month %d", i+1)
			ends := time.Now().Add(monthLength)
			for _, event := range events {
				event(y)
			}
			testbed.Sleep(y.Context(), time.Until(ends)) // the load runs, and certificates age
		}

		y.say("the year is over")
		for _, tenant := range y.tenants {
			y.judgeTenant(tenant)
		}
		y.judgeControlPlane(plane)
		y.judgeDatabases(databases)
		y.judgeBackup()
		y.judgeRenewals()
		stopMonitor()
		y.judgeStatus()
	})
}

// say prints a line at once, whereas the test's log appears only after a failure.
func (y *year) say(format string, args ...any) {
	elapsed := time.Since(y.began).Round(time.Second)
	fmt.Printf("%s %6v  %s\n", time.Now().Format(time.TimeOnly), elapsed, fmt.Sprintf(format, args...))
}

// await is like until, with more patience and fewer tries.
func (y *year) await(what string, check func() error) {
	y.Helper()
	began := time.Now()
	poll.Every(time.Second).For(patience).Must(y, func() error {
		if err := check(); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	})
	y.say("%s, after %v", what, time.Since(began).Round(time.Second))
}

// repeat calls step in the background, with a pause after each call, until stop is called or the
// test ends. stop lets the present call finish, so that it fails no request.
func (y *year) repeat(pause time.Duration, step func(context.Context)) (stop func()) {
	running, cancel := context.WithCancel(y.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for testbed.Sleep(running, pause) {
			ctx, cancel := context.WithTimeout(y.Context(), requestTimeout)
			step(ctx)
			cancel()
		}
	}()
	stop = func() {
		cancel()
		<-done
	}
	y.Cleanup(stop)
	return stop
}
