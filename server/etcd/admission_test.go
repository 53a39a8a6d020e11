package etcd

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/tenant/budget"
	"flotilla/internal/testutil/testenv"
)

// fromMachine is a connection from 10.0.0.last.
type fromMachine struct {
	net.Conn
	last byte
}

func (c fromMachine) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.last)} }

func TestFloodOfStrangersPushesOutItsOwn(t *testing.T) {
	for name, memory := range map[string]int64{"the room is full": 1 << 30, "memory is short": 16 * connMemory} {
		cfg, all := Config{Passwords: true}, budget.New(memory)
		if err := cfg.complete(); err != nil {
			t.Fatal(err)
		}
		l := newListener(t.Context(), newConnQueue(&net.TCPAddr{}), &cfg, nil)
		accounts := map[flotilla.GroupID]*budget.Account{0: all.Account(), strangersGroup: all.Account()}
		l.maxStrangers, l.memory = 32, func(id flotilla.GroupID) *budget.Account { return accounts[id] }
		connect := func(machine byte, kind credentialKind) *conn {
			near, _ := net.Pipe()
			c := &conn{raw: fromMachine{near, machine}, credential: credential{kind: kind}}
			c.life, c.cut = context.WithCancel(t.Context())
			l.mu.Lock()
			defer l.mu.Unlock()
			if err := l.admit(c); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			return c
		}
		login := connect(1, noCertificate)
		for range 100 {
			connect(2, noCertificate)
		}
		connect(3, ownCertificate)
		if n := len(l.connections()); login.life.Err() != nil || n > l.maxStrangers+1 {
			t.Errorf("%s: %d connections, and the one of another machine: %v", name, n, login.life.Err())
		}
	}
}

func TestACrowdOfStrangersLeavesItselfTimeToLogIn(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const room = 10
		crowd, other := netip.MustParsePrefix("127.0.0.1/32"), netip.MustParsePrefix("127.0.0.2/32")
		l := &listener{maxStrangers: room}
		if delay := l.strangerDelay(crowd); delay != 0 {
			t.Errorf("a connection waits %v for an empty room", delay)
		}
		l.strangers = slices.Repeat([]stranger{{from: crowd}}, room)
		for i := range time.Duration(2 * room) {
			if got, want := l.strangerDelay(crowd), min((i+1)*strangerTurn/room, strangerTurn); got != want {
				t.Errorf("connection %d waits %v, want %v", int(i), got, want)
			}
		}
		if delay := l.strangerDelay(other); delay != 0 {
			t.Errorf("another machine waits %v", delay)
		}
	})
}
