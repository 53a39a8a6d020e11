package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"syscall"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	largeMiB  = flag.Int("large-mib", 8192, "large: MiB of values in the keyspace")
	memoryMiB = flag.Int("memory-mib", 1024, "large: --memory of each node")
)

// largeKeyspace is the state of the scenario "large". That scenario measures whether a keyspace
// that is much larger than the nodes' memory works, and what each of its steps costs.
//
// keys is the number of keys that fill writes. peakMiB is the most anonymous memory, which is
// memory without a file behind it, that any node has had in any step.
type largeKeyspace struct {
	*cluster
	keys    int
	peakMiB float64
}

// large takes one large keyspace through its lifecycle: it is filled, a node crashes, a node loses
// its disk, and half of it is removed.
func large(ctx context.Context) error {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(*dir, &fs); err != nil {
		return err
	}
	free := int64(fs.Bavail) * int64(fs.Bsize) >> 20
	// Each of the three replicas may take three times the size of the values. Both numbers are
	// in MiB.
	wanted := 3 * 3 * int64(*largeMiB)
	if free < wanted {
		fmt.Printf("-dir has %d MiB free, and three replicas may take %d: puts may be refused\n\n", free, wanted)
	}

	return withCluster(
		ctx,
		options(rig.Flotilla, "--memory", fmt.Sprint(*memoryMiB, "MiB")),
		func(ctx context.Context, c *cluster) (err error) {
			k := &largeKeyspace{cluster: c}
			k.keys, err = c.prepareFill(ctx, *largeMiB)
			if err != nil {
				return err
			}
			for _, step := range []func(context.Context) error{k.fill, k.restart, k.replace, k.compact} {
				if err := step(ctx); err != nil {
					return err
				}
			}
			fmt.Printf("a node's anonymous memory was at most %.0f MiB, which is %.2f of its %d MiB\n",
				k.peakMiB, k.peakMiB/float64(*memoryMiB), *memoryMiB)
			return nil
		},
	)
}

// step runs work, and prints and records the time, memory and disk space that it took. work must
// not start or end a node, because the memory of the nodes' processes is sampled meanwhile.
func (k *largeKeyspace) step(name string, work func() error) error {
	began := time.Now()
	peak, err := peakDuring(100*time.Millisecond, k.maxAnonymousMiB, work)
	seconds := time.Since(began).Seconds()
	diskMiB, diskErr := k.meanDiskMiB()
	if err := errors.Join(err, diskErr); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	k.peakMiB = max(k.peakMiB, peak)
	fmt.Printf("%s: %.1f s; a node has at most %.0f MiB of anonymous memory, and then %.0f MiB on disk\n",
		name, seconds, peak, diskMiB)
	return k.record(name, sample{
		"seconds":            seconds,
		"most anonymous MiB": peak,
		"MiB on disk":        diskMiB,
	})
}

func (k *largeKeyspace) record(name string, figures sample) error {
	return record(
		subject{
			Scenario: "large",
			Load:     name,
			Setting:  fmt.Sprint(*largeMiB, " MiB"),
			System:   k.Server.Name,
		},
		figures,
	)
}

// maxAnonymousMiB returns the anonymous memory of the node that has the most. Mapped files do not
// count, because the kernel can drop their pages.
func (k *largeKeyspace) maxAnonymousMiB() (peak float64, err error) {
	for _, m := range k.Members {
		now, err := anonymousMiB(m.Pid())
		if err != nil {
			return 0, err
		}
		peak = max(peak, now)
	}
	return peak, nil
}

// fill puts all keys, in ten equal parts. It measures the rate of each part, to show whether puts
// slow down as the keyspace grows.
func (k *largeKeyspace) fill(ctx context.Context) error {
	rates := make([]float64, min(10, k.keys))
	err := k.step("fill", func() (err error) {
		for i := 0; i < len(rates) && err == nil; i++ {
			rates[i], err = k.putKeys(ctx, i*k.keys/len(rates), (i+1)*k.keys/len(rates))
		}
		return err
	})
	if err != nil {
		return err
	}
	first, last := rates[0], rates[len(rates)-1]
	fmt.Printf("puts/s in each tenth: %.0f; the last is %.2f of the first\n", rates, last/first)
	return k.record("puts a second", sample{"first tenth": first, "last tenth": last})
}

// restart kills the leader, starts it again, and times how long it takes to serve. This step comes
// right after the last put, so that the node has a log to replay.
func (k *largeKeyspace) restart(ctx context.Context) error {
	leader, err := k.leader(ctx)
	if err != nil {
		return err
	}
	m := k.Members[leader]
	if err := errors.Join(m.Kill(), m.Start()); err != nil {
		return err
	}
	return k.awaitReturn(ctx, "restart after kill -9", m)
}

// replace starts a node again with an empty directory, and times its return.
func (k *largeKeyspace) replace(ctx context.Context) error {
	m := k.Members[0]
	if err := k.Rejoin(m); err != nil {
		return err
	}
	return k.awaitReturn(ctx, "replace a replica", m)
}

// awaitReturn times a node that has just been started, until it serves.
func (k *largeKeyspace) awaitReturn(ctx context.Context, name string, m *rig.Member) error {
	// The timeout grows by a second for every 4 MiB of the keyspace.
	ctx, cancel := context.WithTimeout(ctx, rig.Timeout+time.Duration(*largeMiB)*time.Second/4)
	defer cancel()
	// Connect to this node alone, without a user or password.
	client, err := k.Connect("", "", rig.Default, m.Addr)
	if err != nil {
		return err
	}
	defer client.Close()

	err = k.step(name, func() error {
		if err := m.WaitReady(ctx); err != nil {
			return err
		}
		for {
			err := checkServes(ctx, m, client, k.keys, *largeMiB)
			if err == nil || !testbed.Sleep(ctx, 50*time.Millisecond) {
				return err
			}
		}
	})
	if err != nil {
		return err
	}
	return wantKeys(ctx, client, k.keys)
}

// checkServes returns nil if node m is back: it is ready, which includes that its replicas vote,
// and it has the last of the keys. mib is the size of all values.
func checkServes(ctx context.Context, m *rig.Member, client *clientv3.Client, keys, mib int) error {
	if _, err := m.Get(ctx, "/readyz"); err != nil {
		return err
	}
	// The read below is not proof enough, because a node without a replica could pass it on to
	// another node. So also require that the node's files hold nine tenths of the data.
	if diskMiB, err := meanDiskMiB(m); err != nil || diskMiB < float64(mib)*0.9 {
		return errors.Join(fmt.Errorf("node %d has only %.0f MiB on disk", m.ID, diskMiB), err)
	}
	r, err := client.Get(ctx, key(keys-1))
	if err == nil && r.Count != 1 {
		return errors.New("the last key is missing")
	}
	return err
}

// compact deletes the first half of the keys, and compacts. Without the deletion there would be no
// history to remove. It then measures how long the nodes go on writing to their files, which they
// shrink in the background.
func (k *largeKeyspace) compact(ctx context.Context) error {
	const atOnce = 1000
	gone := k.keys / 2
	err := k.step("delete half and compact", func() error {
		ctx, cancel := context.WithTimeout(ctx, 10*rig.Timeout)
		defer cancel()
		for first := 0; first < gone; first += atOnce {
			_, err := k.root.Delete(ctx, key(first), clientv3.WithRange(key(min(gone, first+atOnce))))
			if err != nil {
				return err
			}
		}
		return k.compactAll(ctx)
	})
	if err != nil {
		return err
	}

	var busy time.Duration
	err = k.step("wait for the files", func() (err error) {
		busy, err = k.awaitDiskIdle(ctx)
		return err
	})
	if err != nil {
		return err
	}
	fmt.Printf("the nodes wrote for %.1f s after the compaction\n", busy.Seconds())
	return wantKeys(ctx, k.root, k.keys-gone)
}
