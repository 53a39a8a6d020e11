//go:build integration

package etcd_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestAServiceNameLeadsToDefaultAndOtherNamesAreRefusedWithAReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := mustValue(os.Create(filepath.Join(t.TempDir(), "log")))
		defer log.Close()
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{
			Host:   func(c *flotilla.Config) { c.EtcdAddr = "http://etcd:2379" },
			Server: func(c *etcd.Config) { c.UnsafePlain, c.Logger = true, slog.New(slog.NewTextHandler(log, nil)) },
		})
		port := etcdcaller.Endpoint{Cluster: c, Addr: c.Node(1).Addr}
		c.SetOpen("default", true)
		wantError(t, tryPut(ctx, port.Dial(t, "etcd:2379"), "k", "default"), nil)

		c.Create("etcd")
		c.SetOpen("etcd", true)
		if got := mustValue(valueAt(ctx, port.Dial(t, "etcd:2379"), "k")); got != "default" {
			t.Errorf("a keyspace with the node's name has taken its clients: they read %q", got)
		}

		token := mustValue(logIn(ctx, port.Dial(t, "etcd:2379"), "any@etcd", "any"))
		if got := mustValue(valueAt(withToken(ctx, token), port.Dial(t, "etcd:2379"), "k")); got != "" {
			t.Errorf("a login for keyspace etcd reads %q", got)
		}

		c.Create("closed")
		c.Create("gone")
		wantError(t, c.Node(1).Host.Admin().DeleteKeyspace(ctx, "gone"), nil)
		for _, host := range []string{"confstore", "closed.etcd", "gone", "confstore", "shpo.keyspace.invalid"} {
			wantError(t, tryPut(ctx, port.Dial(t, host+":2379"), "k", "v"), rpctypes.ErrGRPCUserEmpty)
		}

		wantError(t, errOf(logIn(ctx, port.Dial(t, "etcd:2379"), "p@ssword", "any")), rpctypes.ErrGRPCAuthFailed)
		logged := string(mustValue(os.ReadFile(log.Name())))
		for text, want := range map[string]int{
			"--etcd-advertise confstore:PORT": 1, "flotilla keyspace open closed": 1, "the deleted keyspace gone": 1,
			"the login names a keyspace that does not exist": 1, "ssword\"": 0, "etcd client refused": 5,
			"asks for the keyspace shpo,": 1, ".invalid": 0,
		} {
			if got := strings.Count(logged, text); got != want {
				t.Errorf("%q is logged %d times, want %d:\n%s", text, got, want, logged)
			}
		}
	})
}

func TestInstructionsFollowTheKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(c *etcd.Config) { c.UnsafePlain = true }})
		operator := c.Client()
		want := func(text string, present bool) {
			t.Helper()
			lines := mustValue(ops.HowToConnect.Call(t.Context(), operator, ops.ConnectRequest{Keyspace: "default"}))
			if strings.Contains(fmt.Sprint(lines), text) != present {
				t.Errorf("%q should be present: %v, in %v", text, present, lines)
			}
		}
		want("flotilla keyspace open default", true)
		c.SetOpen("default", true)
		want("flotilla keyspace open default", false)
		enableAuth(t, c, "default")
		time.Sleep(time.Second) // the question is answered from a replica's own state
		want("--endpoints "+c.URL(1)+" --user USER@default", true)
	})
}

func TestAnAdministratorChecksAClusterWithoutDefault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true}).Beside(etcdtest.Options{TLS: true})
		admin := dialAs(c, c.ClientTLS(pki.AllRights()), c.Node(1).Addr)
		health := &pb.RangeRequest{Key: []byte("health")}
		kv, maintenance := pb.NewKVClient(admin), pb.NewMaintenanceClient(admin)
		mustValue(kv.Range(ctx, health))
		mustValue(maintenance.Alarm(ctx, &pb.AlarmRequest{}))
		status := mustValue(maintenance.Status(ctx, &pb.StatusRequest{}))
		if status.Leader != 1 || status.Header.MemberId != 1 {
			t.Errorf("status %v", status)
		}

		members := mustValue(pb.NewClusterClient(admin).MemberList(ctx, &pb.MemberListRequest{
			Linearizable: true,
		})).Members
		if len(members) != 1 {
			t.Errorf("members %v", members)
		}

		wantCode(t, errOf(kv.Range(ctx, everyKey())), codes.NotFound, `"default"`)
		wantCode(t, tryPut(ctx, admin, "health", "v"), codes.NotFound, `"default"`)
		wantCode(
			t,
			errOf(maintenance.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE})),
			codes.NotFound,
			`"default"`,
		)
		wantCode(t, errOf(pb.NewKVClient(c.Dial(1, "default")).Range(ctx, health)), codes.NotFound, `"default"`)
		wantCode(
			t,
			errOf(pb.NewKVClient(dialAs(c, c.ClientTLS(tenantOf("default")), c.Node(1).Addr)).Range(ctx, health)),
			codes.NotFound,
			`"default"`,
		)
		c.Create("default")
		wantError(t, c.Node(1).Host.Admin().DeleteKeyspace(ctx, "default"), nil)
		wantCode(t, errOf(kv.Range(ctx, health)), codes.NotFound, `"default"`)
	})
}
