package quictransport

import (
	"errors"
	"maps"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/internal/sys/quicsock"
)

func TestHiddenSocketErrorsAreCountedAndReported(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		var events []Event
		a := w.node(1, func(c *Config) {
			c.Events = func(e Event) {
				if e.Kind == EventSocketError {
					events = append(events, e)
				}
			}
		})
		to := netip.MustParseAddrPort(simAddr(2))
		counts := map[string]uint64{}
		for _, step := range []struct {
			name    string
			pause   time.Duration
			errno   syscall.Errno
			cause   quicsock.Cause
			reports int
		}{
			{"the first error", 0, syscall.EPERM, quicsock.SendFailed, 1},
			{"the same again", time.Minute, syscall.EPERM, quicsock.SendFailed, 0},
			{"another cause", 0, syscall.EPERM, quicsock.BatchFailed, 1},
			{"another errno", 0, syscall.ENOBUFS, quicsock.SendFailed, 1},
			{"a closed port", 0, syscall.ECONNREFUSED, quicsock.Refused, 0},
			{"the first, much later", socketErrorInterval, syscall.EPERM, quicsock.SendFailed, 1},
		} {
			after(step.pause)
			events = nil
			a.socketFailed(quicsock.Failure{Errno: step.errno, To: to, Cause: step.cause})
			counts[step.errno.Error()]++
			if len(events) != step.reports {
				t.Errorf("%s is reported %d times, want %d", step.name, len(events), step.reports)
			}
			for _, e := range events {
				if e.Addr != to.String() || !errors.Is(e.Err, step.errno) {
					t.Errorf("%s is reported as %+v", step.name, e)
				}
			}
		}
		if got := a.Stats().SocketErrors; !maps.Equal(got, counts) {
			t.Errorf("the counts are %v, want %v", got, counts)
		}

		addr := net.UDPAddrFromAddrPort(to)
		if got := a.lastingSocketError(addr); !strings.Contains(got, syscall.EPERM.Error()) {
			t.Errorf("a timeout just after the error is explained by %q", got)
		}
		after(2 * a.limits.Silence)
		if got := a.lastingSocketError(addr); got != "" {
			t.Errorf("a later timeout is explained by %q", got)
		}
	})
}
