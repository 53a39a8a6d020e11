package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/keyspaces"
)

// The keyspace has one replica. Its node loses the only peer, and with it the majority of group 0.
// An export that is not stale is left out: a node without peers cannot look up the name for it.
func TestANodeThatIsCutOffExportsOnlyForAnAdministrator(t *testing.T) {
	testenv.EmptyPools()
	t.Cleanup(testenv.EmptyPools)
	synctest.Test(t, func(t *testing.T) {
		const limit = 5 * time.Second
		ctx := testenv.Context(t, 10*time.Minute)
		network := noderig.Simulate(t, noderig.PeerDelay)
		c := noderig.New(network, noderig.Options[*Service]{Nodes: 2})
		nodes := map[wire.NodeID]*Service{}
		for _, id := range c.IDs() {
			cfg := c.Config(id, flotilla.Config{
				Groups:      1,
				Replication: 1,
				NewMachine:  func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
				Logger:      slog.New(slog.DiscardHandler),
			})
			spaces := must[*keyspaces.Node](t)(keyspaces.Open(&cfg, mvcc.Options{}))
			node := must[*Service](t)(Open(ctx, cfg, Config{CutOffAfter: limit}))
			spaces.Start(node.Host)
			t.Cleanup(func() { orFatal(t, errors.Join(node.Close(context.Background()), spaces.Close())) })
			nodes[id] = node
		}
		for _, node := range nodes {
			<-node.Ready()
		}

		time.Sleep(time.Second) // Both nodes must have applied the first epoch.
		host := nodes[1].Host
		id := must[flotilla.GroupID](t)(host.Admin().CreateKeyspace(ctx, "a"))
		value := []byte("to be rescued")
		put := mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, []byte("k")), 2, value)
		must[flotilla.Result](t)(host.Group(id).Propose(ctx, mvccwire.Request(mvccwire.OpPut, put)))
		entry, _ := host.View().FindGroup(id)
		holder := entry.Voters[0]
		other := 1 + 2 - holder
		c.Cut(holder, other)
		time.Sleep(limit + time.Second)

		dial := func(i int, rights pki.Rights) *client.Client {
			cfg := restrictedClient(t, c.CA, rights, c.Addrs[holder])
			cfg.Conn = network.Listen(t, simulatedClient(i))
			network.Cut(simulatedClient(i), c.Addrs[other]) // A refused client would go there.
			native := must[*client.Client](t)(client.Dial(ctx, cfg))
			t.Cleanup(func() { _ = native.Close() })
			return native
		}
		admin := dial(0, pki.AllRights())
		reader := dial(1, readOnly)
		// A client repeats a refused request until its context ends.
		briefly := func() context.Context { return testenv.Context(t, time.Second) }
		_, err := admin.Get(briefly(), key(1))
		wantText(t, fmt.Sprint("an administrator's read: ", err), "no contact with the cluster")

		for name, export := range map[string]func(*client.Client, io.Writer) error{
			"the stale export": func(as *client.Client, w io.Writer) error {
				_, err := as.ExportRemains(briefly(), "a", w)
				return err
			},
			"the snapshot": func(as *client.Client, w io.Writer) error {
				return as.Export(briefly(), id, func(r io.Reader) error {
					_, err := io.Copy(w, r)
					return err
				})
			},
		} {
			var file bytes.Buffer
			if err := export(admin, &file); err != nil || !bytes.Contains(file.Bytes(), value) {
				t.Errorf("%s for an administrator lacks the value: %d bytes, %v", name, file.Len(), err)
			}
			wantText(t, fmt.Sprint(name, " for a reader: ", export(reader, io.Discard)), "no contact with the cluster")
		}
	})
}
