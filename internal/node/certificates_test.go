package node

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
)

var check = testenv.Must

func TestReloadThatReplacesEveryCAWarns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const addr = "127.0.0.1:1"
		ca := filepath.Join(t.TempDir(), "ca")
		udp := quictest.NewNetwork(time.Millisecond)
		defer udp.Close()

		n, err := Start(t.Context(), Config{Host: flotilla.Config{
			NodeID:    1,
			Cluster:   "c",
			Bootstrap: true,
			Groups:    1,
			Listen:    addr,
			Conn:      udp.Listen(t, addr),
			Dir:       t.TempDir(),
			CADir:     ca,
		}})
		check(t, err)
		defer func() { check(t, n.Kill()) }()

		warnsAfterReload := func() bool {
			check(t, n.ReloadCertificates())
			return slices.ContainsFunc(n.findings(), func(f protocol.Finding) bool {
				return f.Code == "authorities_replaced"
			})
		}
		if warnsAfterReload() {
			t.Error("a renewal warns")
		}

		check(t, os.Rename(ca, ca+".old"))
		check(t, pki.EnsureCA(ca, "c"))
		for i := range 2 {
			if !warnsAfterReload() {
				t.Errorf("reload %d with another CA leaves no warning", i+1)
			}
		}

		check(t, os.RemoveAll(ca))
		check(t, os.Rename(ca+".old", ca))
		if warnsAfterReload() {
			t.Error("the old CA is back, and the warning stays")
		}
	})
}
