package network

import (
	"errors"
	"net"
	"testing"

	"flotilla/internal/testutil/testenv"

	"golang.org/x/sys/unix"
)

// countRefusals sends datagrams from node 1 to node 2, and returns how many calls fail with want.
func (b bench) countRefusals(count int, want error) (refused int) {
	b.t.Helper()
	var out *net.UDPConn
	must(b.t, b.node(1).Do(func() (err error) {
		out, err = net.ListenUDP("udp4", &net.UDPAddr{IP: b.node(1).Addr().AsSlice()})
		return err
	}))
	defer out.Close()

	for range count {
		_, err := out.WriteToUDP([]byte("x"), &net.UDPAddr{IP: b.node(2).Addr().AsSlice(), Port: 9})
		if errors.Is(err, want) {
			refused++
		} else {
			must(b.t, err)
		}
	}
	return refused
}

// wantClientsServed checks that datagrams pass between node 1 and the clients.
func (b bench) wantClientsServed() {
	b.t.Helper()
	if got := len(b.send(1, clients, 20, 100)) + len(b.send(clients, 1, 20, 100)); got != 40 {
		b.t.Errorf("%d of 40 datagrams passed between the node and the clients", got)
	}
}

func TestLocalDropsFailTheSender(t *testing.T) {
	b := needFaults(t)
	testenv.Require(t, LacksFirewall() == "", "a firewall: %s", LacksFirewall())
	heal, err := b.node(1).DropLocally(10)
	must(t, err)
	refused := b.countRefusals(50, unix.EPERM)
	b.wantClientsServed()

	dropped, err := heal()
	must(t, err)
	if refused != 5 || dropped != 5 {
		t.Errorf("%d of 50 calls failed and %d were counted, want 5", refused, dropped)
	}
	b.wantHealthy()
}

func TestMissingRouteFailsTheSender(t *testing.T) {
	b := needFaults(t)
	for range 2 { // The second count must not include the first.
		heal, err := b.node(1).RemoveRoute()
		must(t, err)
		refused := b.countRefusals(5, unix.ENETUNREACH)
		b.wantClientsServed()

		counted, err := heal()
		must(t, err)
		if refused != 5 || counted != 5 {
			t.Errorf("%d of 5 calls failed and %d were counted, want all", refused, counted)
		}
		b.wantHealthy()
	}
}

// On loopback a node's kernel is the machine's own, whose rules must stay as they are.
func TestLoopbackHasNoLocalFaults(t *testing.T) {
	needIsolation(t)
	node := newBench(t, Isolation{}).node(1)
	_, dropErr := node.DropLocally(10)
	_, routeErr := node.RemoveRoute()
	if !errors.Is(dropErr, ErrNoFaults) || !errors.Is(routeErr, ErrNoFaults) {
		t.Errorf("got %v and %v, want ErrNoFaults", dropErr, routeErr)
	}
}
