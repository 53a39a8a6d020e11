package etcd

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/util/budget"
	"flotilla/quictransport/pki"
)

// fromMachine is a connection from 10.0.0.last.
type fromMachine struct {
	net.Conn
	last byte
}

func (c fromMachine) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(10, 0, 0, c.last)} }

func TestAnonymousFloodEvictsItsOwnConnections(t *testing.T) {
	for name, memory := range map[string]int64{"the pool is full": 1 << 30, "memory is short": 16 * connMemory} {
		cfg, all := Config{Passwords: true}, budget.New(memory)
		must(t, cfg.complete())
		l := newListener(t.Context(), newConnQueue(&net.TCPAddr{}), &cfg, nil)
		accounts := map[flotilla.GroupID]*budget.Account{0: all.Account(), anonymousGroup: all.Account()}
		l.maxAnonymous, l.memory = 32, func(id flotilla.GroupID) *budget.Account { return accounts[id] }
		connect := func(machine byte, kind credentialKind) *conn {
			near, _ := net.Pipe()
			c := &conn{raw: fromMachine{near, machine}, credential: credential{kind: kind}}
			c.ctx, c.disconnect = context.WithCancel(t.Context())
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
		if n := len(l.connections()); login.ctx.Err() != nil || n > l.maxAnonymous+1 {
			t.Errorf("%s: %d connections, and the one of another machine: %v", name, n, login.ctx.Err())
		}
	}
}

func TestConnectionOfAPastTenantTakesNothingFromOperators(t *testing.T) {
	cfg, all := Config{Passwords: true}, budget.New(1<<30)
	must(t, cfg.complete())
	l := newListener(t.Context(), newConnQueue(&net.TCPAddr{}), &cfg, nil)
	accounts := map[flotilla.GroupID]*budget.Account{0: all.Account(), missingGroup: all.Account()}
	l.memory = func(id flotilla.GroupID) *budget.Account { return accounts[id] }
	c := &conn{credential: credential{kind: ownCertificate}}
	c.rights = pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "missing"}

	l.mu.Lock()
	defer l.mu.Unlock()
	must(t, l.countNewConn(c))
	if used := accounts[0].Used(); used != 0 || c.account.Load() != accounts[missingGroup] {
		t.Errorf("the connection lacks the account of missing keyspaces, and takes %d bytes from operators", used)
	}
}

func TestManyAnonymousClientsHaveTimeToLogIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const poolSize = 10
		clients := netip.MustParsePrefix("127.0.0.1/32")
		other := netip.MustParsePrefix("127.0.0.2/32")
		l := &listener{maxAnonymous: poolSize}
		if delay := l.evictionDelay(clients); delay != 0 {
			t.Errorf("a connection waits %v for an empty pool", delay)
		}

		l.anonymous = slices.Repeat([]anonymousConn{{from: clients}}, poolSize)
		for i := range time.Duration(2 * poolSize) {
			got := l.evictionDelay(clients)
			want := min((i+1)*anonymousTurnoverTime/poolSize, anonymousTurnoverTime)
			if got != want {
				t.Errorf("connection %d waits %v, want %v", int(i), got, want)
			}
		}
		if delay := l.evictionDelay(other); delay != 0 {
			t.Errorf("another machine waits %v", delay)
		}
	})
}
