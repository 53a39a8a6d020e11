package etcd

import (
	"net/netip"
	"strconv"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

func TestAFloodOfRefusalsIsBoundedAndHidesNoOtherMachine(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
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
		if n := lines(func(i int) (netip.Prefix, string) { return machine(0), strconv.Itoa(i) }); n != maxRefusalLinesOfOrigin {
			t.Errorf("one machine got %d lines", n)
		}
		if admitted, omitted := log.admit(machine(1), "closed"); !admitted || omitted != 1000-maxRefusalLinesOfOrigin {
			t.Errorf("another machine: logged %v, after %d that were not", admitted, omitted)
		}
		time.Sleep(refusalWindow)
		if n := lines(func(int) (netip.Prefix, string) { return machine(1), "closed" }); n != 1 {
			t.Errorf("one reason got %d lines in the next window", n)
		}
		if lines(func(i int) (netip.Prefix, string) { return machine(i), "closed" }); len(log.reasons) != maxRefusalLines {
			t.Errorf("%d machines are remembered", len(log.reasons))
		}
	})
}
