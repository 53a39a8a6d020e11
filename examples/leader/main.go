// Command leader shows work that only a group's leader does. It runs three nodes in one process,
// and stops the one that works.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"time"

	"flotilla"
	"flotilla/examples/counter"
)

// tick is the work: it counts ten times a second until ctx ends, which it does when the node no
// longer leads.
func tick(ctx context.Context, node *flotilla.Host, ticked chan<- flotilla.NodeID) {
	for interval := time.Tick(100 * time.Millisecond); ; {
		select {
		case <-ctx.Done():
			return
		case <-interval:
		}
		if _, err := node.Group(1).Propose(ctx, []byte("ticks")); err == nil {
			select {
			case ticked <- node.NodeID():
			default:
			}
		}
	}
}

func main() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "leader-")
	must(err)
	defer os.RemoveAll(dir)

	nodes := startNodes(ctx, dir)
	ticked := make(chan flotilla.NodeID)
	for _, node := range nodes {
		defer node.Close(ctx)
		go node.Group(1).WhileLeader(ctx, func(ctx context.Context) { tick(ctx, node, ticked) })
	}

	first := <-ticked
	fmt.Printf("node %d leads and does the work\n", first)
	must(nodes[first].Close(ctx))
	for next := range ticked {
		if next != first {
			fmt.Printf("it has stopped, and node %d has taken over\n", next)
			return
		}
	}
}

// startNodes opens three nodes on free ports.
func startNodes(ctx context.Context, dir string) map[flotilla.NodeID]*flotilla.Host {
	sockets := map[flotilla.NodeID]net.PacketConn{}
	addrs := map[flotilla.NodeID]string{}
	for id := flotilla.NodeID(1); id <= 3; id++ {
		socket, err := net.ListenPacket("udp", "127.0.0.1:0")
		must(err)
		sockets[id], addrs[id] = socket, socket.LocalAddr().String()
	}

	nodes := map[flotilla.NodeID]*flotilla.Host{}
	for id, socket := range sockets {
		node, err := flotilla.Open(ctx, flotilla.Config{
			NodeID: id, Conn: socket, InitialCluster: addrs, Groups: 1, NewMachine: counter.New,
			Dir: filepath.Join(dir, fmt.Sprint(id)), CADir: filepath.Join(dir, "ca"),
		})
		must(err)
		nodes[id] = node
	}
	return nodes
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
