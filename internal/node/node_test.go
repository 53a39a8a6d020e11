package node_test

import (
	"errors"
	"net"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/node"
	"flotilla/internal/testutil/simtcp"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/quictest"
)

var check = testenv.Must

// Each start needs the ports and the files that the one before has held, and the bubble fails if a
// goroutine is left.
func TestEveryEndOfANodeFreesWhatItHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		udp := quictest.NewNetwork(time.Millisecond)
		tcp := simtcp.NewNetwork(time.Millisecond)
		defer udp.Close()

		listen := func(addr string) net.Listener {
			l, err := tcp.Listen(addr)
			check(t, err)
			return l
		}
		config := func() node.Config {
			const addr = "127.0.0.1:1"
			return node.Config{
				Host: flotilla.Config{
					NodeID: 1, Bootstrap: true, Groups: 1, Listen: addr, Conn: udp.Listen(t, addr),
					Dir: filepath.Join(dir, "data"), CADir: filepath.Join(dir, "ca"),
				},
				HTTPListener: listen("127.0.0.1:2"),
				EtcdListener: listen("127.0.0.1:3"),
				AuditDir:     filepath.Join(dir, "audit"),
			}
		}
		ready := func() *node.Node {
			n, err := node.Start(t.Context(), config())
			check(t, err)
			<-n.Host.Ready()
			return n
		}
		check(t, ready().Kill())
		for part, breakConfig := range map[string]func(*node.Config){
			"host":      func(c *node.Config) { c.Host.NodeID = 2 },
			"etcd port": func(c *node.Config) { c.Etcd.Limits.Calls = -1 },
		} {
			cfg := config()
			breakConfig(&cfg)
			if n, err := node.Start(t.Context(), cfg); err == nil {
				check(t, errors.Join(errors.New("the node starts with a bad "+part), n.Kill()))
			}
			check(t, ready().Close(t.Context()))
		}
	})
}
