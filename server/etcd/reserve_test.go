package etcd

import (
	"net"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/quictransport/pki"
)

func TestTheReserveComesOnTopOfTheLimitAndFitsTheFiles(t *testing.T) {
	const files = 1024
	cfg := Config{Limits: DefaultLimits()}
	cfg.Limits.fitFiles(files)
	l := newListener(t.Context(), newConnQueue(&net.TCPAddr{}), &cfg, nil)
	l.handshakeFiles = files / 8
	view := &catalog.View{}
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		view.Names = append(view.Names, catalog.Keyspace{Name: name, Group: 1})
	}
	l.view = func() *catalog.View { return view }
	fill := func(rights pki.Rights) (conns []*conn) {
		for {
			c := &conn{credential: credential{kind: ownCertificate}, rights: rights}
			if l.countNewConn(c) != nil {
				return conns
			}
			conns = append(conns, c)
		}
	}
	tenant := func(name string) pki.Rights { return pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name} }

	large := fill(tenant("a"))
	got := []int{len(large)}
	for _, name := range []string{"b", "deleted", "c", "d", "e"} {
		got = append(got, len(fill(tenant(name))))
	}
	got = append(got, len(fill(pki.AllRights())))
	if want := []int{192, 192, 0, 32, 32, 16, 8}; !slices.Equal(got, want) {
		t.Errorf("the keyspaces and the operators have got %v connections, want %v", got, want)
	}
	if open := len(l.admitted) + l.handshakeLimit(); open != files/2 {
		t.Errorf("connections and handshakes may have %d of %d files", open, files)
	}

	l.removeFromLimits(large[0])
	if len(fill(tenant("a"))) != 1 {
		t.Error("a client of a large keyspace cannot connect again while the reserve is in use")
	}
	for c := range l.admitted {
		l.removeFromLimits(c)
	}
	if l.inReserve != 0 || l.unsharedConnections != 0 || l.handshakeLimit() != files/8 {
		t.Errorf("an empty node counts %d in its reserve, and %d operators", l.inReserve, l.unsharedConnections)
	}
}
