package serve

import (
	"net"
	"testing"

	"flotilla/cmd/flotilla/internal/shell"
)

func TestDevAvoidsABusyEtcdPort(t *testing.T) {
	busy, err := net.Listen("tcp", shell.Loopback(0))
	must(t, err)
	defer busy.Close()
	e := newDevEtcd(devBasePort, 0)
	e.port = busy.Addr().(*net.TCPAddr).Port
	l, err := e.options(t.Context(), 1).listen()
	must(t, err)
	defer l.Close()
	if addr := l.Addr().String(); addr == busy.Addr().String() || !shell.IsLoopback(addr) {
		t.Errorf("dev listens on %s", addr)
	}
}
