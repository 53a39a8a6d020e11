package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	importMiB   = flag.Int("import-mib", 1024, "import: about the size of the snapshot")
	importValue = flag.Int("import-value", 1900, "import: bytes of a value")
	importKeep  = flag.String("import-keep", "", "import: `directory` that keeps the snapshot for later runs")
)

// pairOverhead is the number of bytes that a key-value pair takes in etcd's file, besides
// its value.
const pairOverhead = 150

// importFile measures how long flotilla takes to import a snapshot that etcd wrote, and how much
// that disturbs other keyspaces. Those neighbours are "quiet": each gets only a few writes
// a second.
//
// It runs four steps, and for each prints its duration and the speed of the neighbours' writes. The
// first step does nothing, as a baseline. The second is the import. The last two copy the
// snapshot's file once, and once for each node, to show what the disk alone needs for that
// much data.
func importFile(ctx context.Context, c *cluster) error {
	keys := int64(*importMiB) << 20 / int64(*importValue+pairOverhead)
	file := filepath.Join(cmp.Or(*importKeep, c.Dir), fmt.Sprintf("snapshot-%dx%d.db", keys, *importValue))
	copied := filepath.Join(c.Dir, "copy")
	if _, err := os.Stat(file); err != nil {
		if err := saveSnapshot(ctx, file, int(keys)); err != nil {
			return err
		}
	}

	info, err := os.Stat(file)
	if err != nil {
		return err
	}

	// The last argument is the number of watches.
	quiet, err := c.quietTenants(ctx, *neighbours, 0)
	if err != nil {
		return err
	}

	fmt.Printf("a snapshot of %d MiB with %d keys\n", info.Size()>>20, keys)
	for _, step := range []struct {
		name string
		do   func(context.Context) error
	}{
		{"nothing", sleepFor(*duration)},
		{"import", func(ctx context.Context) error { return c.importAndRead(ctx, file, int(keys)) }},
		// The copies come last, because a virtual machine's disk may stall when their pages are
		// freed. That would disturb any later step.
		{"one-copy", func(context.Context) error { return copyAndSync(file, copied) }},
		{"a-copy-per-node", func(context.Context) error {
			return inParallel(c.Nodes, c.Nodes, func(i int) error {
				return copyAndSync(file, fmt.Sprint(copied, i))
			})
		}},
	} {
		var took time.Duration
		r, err := c.measure(ctx, step.name, quiet, func(ctx context.Context) error {
			defer func(began time.Time) { took = time.Since(began) }(time.Now())
			return step.do(ctx)
		})
		if err != nil {
			return err
		}
		fmt.Printf("%s: %.1f s; neighbours: %s; %s\n", step.name, took.Seconds(), r.speed(), r.cost())
	}
	return nil
}

// saveSnapshot fills a temporary etcd with keys, and saves its snapshot to file.
func saveSnapshot(ctx context.Context, file string, keys int) (err error) {
	source, err := startCluster(ctx, rig.Options{
		Server: rig.Etcd,
		Nodes:  1,
		Flags:  []string{"--unsafe-no-fsync", "--quota-backend-bytes", "-1"},
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, source.close()) }()

	clients, err := source.connect(rig.Default)
	if err != nil {
		return err
	}
	if err := fill(ctx, clients[0], keys, *importValue); err != nil {
		return err
	}
	_, err = rig.Etcdctl.Run(ctx, "--endpoints", source.Members[0].Addr, "snapshot", "save", file)
	return err
}

// importAndRead imports the file, and returns once every node answers a read of the last key.
func (c *cluster) importAndRead(ctx context.Context, file string, keys int) error {
	const name = "imported"
	if _, err := c.Admin(ctx, "keyspace", "import", name, file); err != nil {
		return err
	}
	// connect makes one client for each name, and takes the nodes in turn. So this gives a client
	// at each of the three nodes.
	clients, err := c.connect(name, name, name)
	for _, client := range clients {
		err = errors.Join(err, rig.Eventually(ctx, func(ctx context.Context) error {
			r, err := client.Get(ctx, key(keys-1), clientv3.WithSerializable())
			if err == nil && r.Count != 1 {
				return errors.New("the last key is missing")
			}
			return err
		}))
	}
	return err
}

func copyAndSync(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	// The wrappers hide the files' methods ReadFrom and WriteTo. With those, the file system might
	// share the blocks between the two files instead of writing them.
	_, err = io.CopyBuffer(struct{ io.Writer }{out}, struct{ io.Reader }{in}, make([]byte, 1<<20))
	return errors.Join(err, out.Sync(), out.Close())
}
