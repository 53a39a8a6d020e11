package main

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

var historyMiB = flag.Int("history-mib", 100, "history: size of the keyspace's values")

// history measures the time and memory of the commands that read a keyspace's past, beside those of
// a point-in-time restore. The backup begins before the keyspace is filled, so each key has a
// change in it. Then the keys with one prefix are deleted, which is the mistake to undo.
// The mistake is made anew for each undo that writes.
func history(ctx context.Context, c *cluster) error {
	const valueSize, lostKeys, lostPrefix = 1 << 10, 1000, keyPrefix + "000/00000"
	keys := max(*historyMiB<<20/valueSize, lostKeys)
	if _, err := c.Admin(ctx, "backup", "configure", "--to", filepath.Join(c.Dir, "bucket")); err != nil {
		return err
	}
	err := rig.Eventually(ctx, func(ctx context.Context) error {
		_, err := c.Admin(ctx, "backup", "list", rig.Default)
		return err
	})
	if err != nil {
		return err
	}
	clients, err := c.connect(rig.Default)
	if err != nil {
		return err
	}

	since := time.Now().Truncate(time.Millisecond).Format(time.RFC3339Nano)
	if err := fill(ctx, clients[0], keys, valueSize); err != nil {
		return err
	}
	at := time.Now().Truncate(time.Millisecond).Format(time.RFC3339Nano)
	testbed.Sleep(ctx, time.Second)
	mistake, err := c.deleteAndShip(ctx, clients[0], lostPrefix)
	if err != nil {
		return err
	}

	undo := func(args ...string) []string {
		return append([]string{"keyspace", "undo", rig.Default, "--etcd-endpoints", "http://" + c.Members[0].Addr}, args...)
	}
	fmt.Printf("%d keys with values of 1 KiB\n\n| command | seconds | MiB |\n|---|--:|--:|\n", keys)
	err = c.printCosts(ctx, []timedCommand{
		{"`get` of one key", []string{"backup", "get", rig.Default, key(0), "--at", at}},
		{"`get` of all keys", []string{"backup", "get", rig.Default, keyPrefix, "--prefix", "--at", at}},
		{"`history` of one key", []string{"backup", "history", rig.Default, key(0), "--since", since}},
		{"`history` of all keys", []string{"backup", "history", rig.Default, keyPrefix, "--prefix", "--since", since}},
		{"`undo --at --dry-run` of all keys", undo("--at", at, "--all", "--dry-run")},
		{fmt.Sprintf("`undo --at --dry-run` of %d keys", lostKeys), undo("--at", at, lostPrefix, "--prefix", "--dry-run")},
		{fmt.Sprintf("`undo --change --dry-run` of %d keys", lostKeys), undo("--change", mistake, "--dry-run")},
		{fmt.Sprintf("`undo --at` of %d keys", lostKeys), undo("--at", at, lostPrefix, "--prefix", "--yes")},
	})
	if err != nil {
		return err
	}
	mistake, err = c.deleteAndShip(ctx, clients[0], lostPrefix)
	if err != nil {
		return err
	}
	return c.printCosts(ctx, []timedCommand{
		{fmt.Sprintf("`undo --change` of %d keys", lostKeys), undo("--change", mistake, "--yes")},
		{"`keyspace restore --at`", []string{"keyspace", "restore", rig.Default, "--at", at, "--as", "copy"}},
	})
}

// deleteAndShip deletes the keys with a prefix, and returns the revision. It waits for the uploads,
// which no measured command should have to.
func (c *cluster) deleteAndShip(ctx context.Context, kv clientv3.KV, prefix string) (revision string, _ error) {
	r, err := kv.Delete(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return "", err
	}
	revision = fmt.Sprint(r.Header.Revision)
	_, err = c.Admin(ctx, "backup", "get", rig.Default, prefix, "--prefix", "--revision", revision)
	return revision, err
}

// timedCommand is a row of the table, and the arguments of its command.
type timedCommand struct {
	name string
	args []string
}

// printCosts runs each command on an idle machine, and prints its row.
func (c *cluster) printCosts(ctx context.Context, steps []timedCommand) error {
	for _, step := range steps {
		if err := c.awaitCPUIdle(); err != nil {
			return err
		}
		took, peakMiB, err := c.measureCommand(ctx, step.args)
		if err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		fmt.Printf("| %s | %.2f | %.0f |\n", step.name, took.Seconds(), peakMiB)
	}
	return nil
}

// measureCommand runs a command of flotilla, and returns its time and the peak of its anonymous
// memory. It discards the command's results.
func (c *cluster) measureCommand(ctx context.Context, args []string) (took time.Duration, peakMiB float64, _ error) {
	var stderr strings.Builder
	cmd := testbed.Command(ctx, c.Bin, c.ClientArgs(c.Peers(), rig.Timeout, args...)...)
	cmd.Stderr = &stderr
	began := time.Now()
	if err := cmd.Start(); err != nil {
		return 0, 0, err
	}
	peakMiB, err := peakDuring(5*time.Millisecond, func() (float64, error) {
		now, _ := anonymousMiB(cmd.Process.Pid) // fails only if the process has just ended
		return now, nil
	}, cmd.Wait)
	if err != nil {
		err = fmt.Errorf("%w: %s", err, stderr.String())
	}
	return time.Since(began), peakMiB, err
}
