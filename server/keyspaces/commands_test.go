//go:build integration

package keyspaces_test

import (
	"bytes"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

func TestTheCommandsOfAKeyspaceAreReadInChunksAndWithinBounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		n := c.Node(1)
		id := c.Create("default")
		kv := pb.NewKVClient(c.Dial(1, "default"))
		var indexes []flotilla.Index
		keys := []string{"first", "second", "third", "fourth"}
		for _, key := range keys {
			_, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte(key)})
			must(t, err)
			index, _ := n.Keyspaces.Store().Lookup(id).Latest()
			indexes = append(indexes, index)
		}

		for _, q := range []struct {
			through         flotilla.Index
			maxBytes, count int
		}{{indexes[2], 1 << 20, 2}, {indexes[3] + 1000, 1 << 20, 3}, {indexes[3], 1, 1}, {indexes[0], 1 << 20, 0}} {
			commands, last, err := n.Host.Group(id).Commands(indexes[0], q.through, q.maxBytes)
			if err != nil || len(commands) != q.count || last != indexes[q.count] {
				t.Fatalf("%+v: %d commands through %d: %v", q, len(commands), last, err)
			}
			for i, command := range commands {
				if !bytes.Contains(command.Data, []byte(keys[i+1])) {
					t.Errorf("%+v: command %d is %q", q, i, command.Data)
				}
			}
		}

		_, _, err := n.Host.Group(99).Commands(0, 1, 1)
		if flotilla.CodeOf(err) != flotilla.CodeUnknownGroup {
			t.Errorf("without a replica: %v", err)
		}
	})
}
