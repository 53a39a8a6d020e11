package etcd

import (
	"context"
	"net"
	"testing"

	"flotilla"
	"flotilla/internal/budget"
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
