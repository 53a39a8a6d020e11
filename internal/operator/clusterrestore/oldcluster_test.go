package clusterrestore_test

import (
	"errors"
	"net"
	"os"
	"strings"
	"testing"

	"flotilla"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/host/restore"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/quictransport/pki"
)

func TestARestoreDoesNotTakeThePlaceOfAClusterThatAnswers(t *testing.T) {
	simulate(t, func(t *testing.T, c *lostCluster) {
		oldAddress, certificate := c.Node(1).Host.Addr(), c.Node(1).Host.TLS()
		c.Kill(1)
		// restoreAt reports whether the restore warns of the old cluster.
		restoreAt := func(address string, acceptLoss bool) (warns bool, _ error) {
			dir := t.TempDir()
			r, err := clusterrestore.Run(t.Context(), clusterrestore.Request{
				From:       []string{c.bucket},
				AcceptLoss: acceptLoss,
				Node: restore.Config{
					Dir: dir, NodeID: 1, Nodes: map[flotilla.NodeID]string{1: address}, TLS: certificate,
				},
				Socket: func() (net.PacketConn, error) { return c.NativeConfig(2, pki.AllRights()).Conn, nil },
			})
			if left, _ := os.ReadDir(dir); err != nil && len(left) > 0 {
				t.Errorf("after %v, the directory has %v", err, left)
			}
			return strings.Contains(strings.Join(r.Notes, "\n"), "still runs at nodes 2,3"), err
		}

		_, err := restoreAt(oldAddress, false)
		if _, refused := errors.AsType[*preflight.Refusal](err); !refused {
			t.Errorf("at the old address: %v", err)
		}
		if warns, err := restoreAt(oldAddress, true); err != nil || !warns {
			t.Errorf("with the loss accepted: %v, and it warns: %t", err, warns)
		}
		if warns, err := restoreAt("127.0.0.1:1", false); err != nil || !warns {
			t.Errorf("a drill: %v, and it warns: %t", err, warns)
		}
		c.lose()
		if warns, err := restoreAt(oldAddress, false); err != nil || warns {
			t.Errorf("once the cluster is lost: %v, and it warns: %t", err, warns)
		}
	})
}
