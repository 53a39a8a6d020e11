package etcd

import (
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestAFloodOfRefusalsIsBoundedAndHidesNoOtherMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log refusalLog
		machine := func(i int) netip.Prefix {
			return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), 32)
		}
		lines := func(refusal func(i int) (netip.Prefix, string)) (n int) {
			for i := range 1000 {
				if admitted, _ := log.admit(refusal(i)); admitted {
					n++
				}
			}
			return n
		}
		n := lines(func(i int) (netip.Prefix, string) { return machine(0), strconv.Itoa(i) })
		if n != maxRefusalLinesOfOrigin {
			t.Errorf("one machine got %d lines", n)
		}

		admitted, omitted := log.admit(machine(1), "closed")
		if !admitted || omitted != 1000-maxRefusalLinesOfOrigin {
			t.Errorf("another machine: logged %v, after %d that were not", admitted, omitted)
		}

		time.Sleep(refusalWindow)
		if n := lines(func(int) (netip.Prefix, string) { return machine(1), "closed" }); n != 1 {
			t.Errorf("one reason got %d lines in the next window", n)
		}

		lines(func(i int) (netip.Prefix, string) { return machine(i), "closed" })
		if len(log.reasons) != maxRefusalLines {
			t.Errorf("%d machines are remembered", len(log.reasons))
		}
	})
}

// HAProxy ends its checks with a reset, and its clients come from the same machine.
func TestResetsOfOneMachineAreOneReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		l := listener{ctx: t.Context(), cfg: &Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}}
		from := func(port int) net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: port} }
		for port := range 2 * maxRefusalLinesOfOrigin {
			l.warn(from(port), &net.OpError{Op: "read", Net: "tcp", Addr: from(port), Err: syscall.ECONNRESET})
		}
		l.warn(from(1), errNoCertificate)
		text := log.String()
		if strings.Count(text, "reset") != 1 || !strings.Contains(text, "no client certificate") {
			t.Errorf("want one reset and the missing certificate:\n%s", text)
		}
	})
}
