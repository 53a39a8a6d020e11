package declared_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/declared"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/internal/inside"
)

func TestAKeyspaceThatHadDataIsNotMadeAnew(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c cluster) {
		ctx := t.Context()
		c.apply("keyspaces: [name: a]")
		check(t, c.client.ConfigureBackup(ctx, catalog.Backup{To: t.TempDir()}))
		_, err := etcdserverpb.NewKVClient(c.Dial(1, "a")).Put(ctx, &etcdserverpb.PutRequest{Key: []byte("k")})
		check(t, err)
		time.Sleep(6 * time.Second) // the backup ships the put within that simulated time
		check(t, c.client.DeleteKeyspaceAndRevoke(ctx, "a"))
		check(t, inside.Admin(c.Node(1).Host).NoteMissing(ctx, "lost", []catalog.Missing{{Name: property.Keys}}))

		var f declared.File
		for i := range ops.MaxPastNames { // so the others are in a second request
			f.Keyspaces = append(f.Keyspaces, declared.Keyspace{Name: fmt.Sprint("new-", i)})
		}

		f.Keyspaces = append(f.Keyspaces, declared.Keyspace{Name: "a"}, declared.Keyspace{Name: "lost"})
		_, err = declared.Prepare(ctx, c.client, f)
		refusal, _ := errors.AsType[*declared.HadDataError](err)
		if refusal == nil || len(refusal.Keyspaces) != 2 || !refusal.Keyspaces[0].Deleted ||
			refusal.Keyspaces[1].Deleted {
			t.Fatalf("got %+v", err)
		}

		for _, want := range []string{
			"its revision 2 ", "`flotilla keyspace restore a`", "`flotilla keyspace create a`", "restore lost --from",
		} {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("no %q in %v", want, err)
			}
		}

		f.Keyspaces = []declared.Keyspace{{Name: "a", AllowEmpty: true}}
		_, err = declared.Prepare(ctx, c.client, f)
		if reserved, _ := errors.AsType[*declared.ReservedError](err); reserved == nil || reserved.Names[0] != "a" {
			t.Errorf("AllowEmpty lifts the reservation: %v", err)
		}

		check(t, c.client.ReuseKeyspaceName(ctx, "a", client.ReuseOptions{}))
		p, err := declared.Prepare(ctx, c.client, f)
		if err != nil || !strings.Contains(fmt.Sprint(p.Costs), "`flotilla keyspace restore a --at ") {
			t.Fatalf("with AllowEmpty: %+v, %v", p, err)
		}

		check(t, p.Apply(ctx, c.client, declared.Options{}))
		c.wantNoChange("keyspaces: [name: a]")

		_, err = ops.ShowPast.Call(ctx, c.client, ops.PastRequest{Keyspaces: []string{"No Name"}})
		if e, _ := errors.AsType[*client.Error](err); e == nil || e.Class != protocol.ClassUsage {
			t.Errorf("a name that is not valid: %v", err)
		}
	})
}
