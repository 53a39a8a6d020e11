package etcd

import (
	"net"
	"syscall"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// It lowers the limit of the whole process for a moment, so it must not be parallel.
func TestLimitsFollowTheLimitOnOpenFiles(t *testing.T) {
	var usual syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &usual))
	must(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 256, Max: usual.Max}))
	defer func() {
		testenv.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &usual))
	}()

	for _, c := range []struct{ asked, all, ofKeyspace int }{
		{0, 96, 48},
		{1000, 96, 48},
		{50, 50, DefaultLimits().KeyspaceConnections},
	} {
		cfg := Config{Plain: true, Limits: Limits{Connections: c.asked}}
		must(t, cfg.complete())
		l := newListener(t.Context(), newConnQueue(&net.TCPAddr{}), &cfg, nil)
		got := [3]int{cfg.Limits.Connections, cfg.Limits.KeyspaceConnections, l.maxHandshakes}
		if want := [3]int{c.all, c.ofKeyspace, 32}; got != want {
			t.Errorf("with 256 files and %d connections asked for: %v connections, for a keyspace and in their handshake, want %v",
				c.asked, got, want)
		}
	}
}
