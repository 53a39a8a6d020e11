// Command backup saves a running cluster, here of one node, and makes a new cluster from the file.
package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"

	"flotilla"
	"flotilla/examples/counter"
	"flotilla/server"
)

func main() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "backup-")
	must(err)
	defer os.RemoveAll(dir)

	caDir := filepath.Join(dir, "ca")
	file := filepath.Join(dir, "night.snap")

	old, err := server.Open(ctx, flotilla.Config{
		NodeID:     1,
		Bootstrap:  true,
		Listen:     "127.0.0.1:0",
		Dir:        filepath.Join(dir, "old"),
		CADir:      caDir,
		NewMachine: counter.New,
	}, server.Config{})
	must(err)
	must(old.WaitReady(ctx))
	fmt.Println("before the backup:", add(ctx, old.Host))
	must(old.Backup(ctx, file))
	fmt.Println("after the backup:", add(ctx, old.Host))
	must(old.Close(ctx))

	// With several nodes, each runs Restore with the same file, list and BumpTime.
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	must(err)
	_, err = flotilla.Restore(ctx, flotilla.RestoreConfig{
		Archive: file, Dir: filepath.Join(dir, "new"), NodeID: 1, CADir: caDir,
		Nodes: map[flotilla.NodeID]string{1: socket.LocalAddr().String()},
	})
	must(err)
	restored, err := flotilla.Open(ctx, flotilla.Config{
		Conn:       socket,
		Dir:        filepath.Join(dir, "new"),
		CADir:      caDir,
		NewMachine: counter.New,
	})
	must(err)
	defer restored.Close(ctx)
	fmt.Println("the restored cluster goes on with:", add(ctx, restored))
}

// add adds one to a counter and returns its value.
func add(ctx context.Context, node *flotilla.Host) string {
	result, err := node.Group(1).ProposeWait(ctx, []byte("visits"))
	must(err)
	return string(result.Value)
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
