package testbed

import (
	"runtime"
	"testing"

	"flotilla/internal/sys/ports"
	"flotilla/internal/testutil/testenv"
)

func TestKeptPortStaysReservedAfterClose(t *testing.T) {
	var c Cluster
	addr, err := c.ReservePort("udp")
	testenv.Must(t, err)
	c.KeepPorts()
	testenv.Must(t, c.Close())
	runtime.GC()

	udp, tcp, err := ports.ListenBoth(addr)
	if err == nil {
		_, _ = udp.Close(), tcp.Close()
		t.Errorf("another cluster could take %s", addr)
	}
}
