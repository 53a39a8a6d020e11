package counter_test

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
	"flotilla/examples/counter"
)

// This test uses only what another module can import, so that a program can copy it.
func TestRestart(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	// Hold a free port for each node, so that nobody takes it while the node is down.
	ids := []flotilla.NodeID{1, 2, 3}
	sockets := map[flotilla.NodeID]*net.UDPConn{}
	addrs := map[flotilla.NodeID]string{}
	for _, id := range ids {
		socket, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
		check(err)
		defer socket.Close()
		sockets[id], addrs[id] = socket, socket.LocalAddr().String()
	}

	dir := t.TempDir()
	nodes := map[flotilla.NodeID]*flotilla.Host{}
	open := func(id flotilla.NodeID) {
		file, err := sockets[id].File()
		check(err)
		defer file.Close()
		conn, err := net.FilePacketConn(file) // a copy, because the node closes it
		check(err)
		node, err := flotilla.Open(ctx, flotilla.Config{
			NodeID:         id,
			Conn:           conn, // in place of Listen
			Dir:            filepath.Join(dir, fmt.Sprint(id)),
			CADir:          filepath.Join(dir, "ca"), // shared by all nodes
			InitialCluster: addrs,
			Groups:         2,
			NewMachine:     counter.New,
		})
		check(err)
		t.Cleanup(func() { check(node.Kill()) })
		nodes[id] = node
	}

	// add adds one in both groups, through the node id.
	add := func(id flotilla.NodeID, want string) {
		t.Helper()
		check(nodes[id].WaitReady(ctx))
		for _, g := range []flotilla.GroupID{1, 2} {
			group := nodes[id].Group(g)
			_, err := group.QueryWait(ctx, nil)
			check(err)
			result, err := group.ProposeWait(ctx, []byte("visits"))
			check(err)
			if string(result.Value) != want {
				t.Fatalf("group %d counts %s, want %s", g, result.Value, want)
			}
		}
	}

	for _, id := range ids {
		open(id)
	}
	add(1, "1")
	_, err := nodes[1].Group(1).Snapshot(ctx) // the next start calls Restore
	check(err)

	check(nodes[1].Kill())
	add(2, "2")
	open(1)
	add(1, "3")

	for _, id := range ids {
		check(nodes[id].Kill())
	}
	for _, id := range ids {
		open(id)
	}
	add(3, "4")
}
