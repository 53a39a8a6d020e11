//go:build integration

package disaster_test

import (
	"errors"
	"net"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

func TestARecoveryRefusesWhileTheLostNodesBeat(t *testing.T) {
	for name, goOn := range map[string]func(*lagging) disaster.BackupOptions{
		"they die": func(c *lagging) disaster.BackupOptions {
			c.Kill(2)
			c.Kill(3)
			return disaster.BackupOptions{}
		},
		"without the backup": func(*lagging) disaster.BackupOptions {
			return disaster.BackupOptions{WithoutBackup: true}
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
				c.put(2, "shop", "late")
				c.wait(30)
				c.setAdmin(c.dialConfined(1))
				for _, dryRun := range []bool{true, false} {
					_, err := c.recover(t.Context(), disaster.BackupOptions{}, dryRun)
					beating, refused := errors.AsType[*disaster.StillBeatingError](err)
					if !refused || beating.Node == 1 {
						t.Fatalf("the recovery ends with %v", err)
					}
				}

				options := goOn(c)
				_, err := c.recover(t.Context(), options, false)
				testenv.Must(t, err)
				if options.WithoutBackup {
					c.expectBackupFindings("backup_left_behind", "backup_failing")
				} else {
					c.expect("shop", "early", "late")
					c.expectBackupFindings()
				}
			})
		})
	}
}

// dialConfined returns a client that reaches only one node.
func (c *lagging) dialConfined(node flotilla.NodeID) *client.Client {
	cfg := c.NativeConfig(node, pki.AllRights())
	cfg.Conn = confinedSocket{cfg.Conn, cfg.Endpoints[0]}
	admin, err := client.Dial(c.t.Context(), cfg)
	testenv.Must(c.t, err)
	c.t.Cleanup(func() { _ = admin.Close() })
	return admin
}

// confinedSocket drops the datagrams for all addresses but one.
type confinedSocket struct {
	net.PacketConn
	reaches string
}

func (s confinedSocket) WriteTo(datagram []byte, to net.Addr) (int, error) {
	if to.String() != s.reaches {
		return len(datagram), nil
	}
	return s.PacketConn.WriteTo(datagram, to)
}
