package main

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// largeBackup is the backup that runs during the scenario "large". It begins with the load, so its
// first full copy competes with the writes.
type largeBackup interface {
	// lag returns the age of the oldest write that the backup lacks.
	lag(context.Context) time.Duration
	stop() error
}

func (c *cluster) backupDir() string { return filepath.Join(c.Dir, "backup") }

func (c *cluster) startBackup(ctx context.Context) (largeBackup, error) {
	if err := os.MkdirAll(c.backupDir(), 0o700); err != nil {
		return nil, err
	}
	if c.IsEtcd() {
		return startSnapshots(ctx, c.root, c.backupDir()), nil
	}
	_, err := c.Admin(ctx, "backup", "configure", "--to", c.backupDir())
	return continuousBackup{c.Members}, err
}

// continuousBackup is the backup of flotilla.
type continuousBackup struct{ nodes []*rig.Member }

func (b continuousBackup) lag(ctx context.Context) (most time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, rig.Timeout)
	defer cancel()
	for _, node := range b.nodes {
		// Only the leader reports a lag, so a node that is down does not matter.
		if seconds, err := node.Metric(ctx, "flotilla_backup_behind_seconds"); err == nil {
			most = max(most, time.Duration(seconds*float64(time.Second)))
		}
	}
	return most
}

func (continuousBackup) stop() error { return nil }

// stepsPerSnapshot is the time between two snapshots of etcd, in units of -large-step.
const stepsPerSnapshot = 5

// periodicSnapshots is the backup of etcd. Only the newest snapshot is kept.
type periodicSnapshots struct {
	// SavedAt is when the newest complete snapshot began, or else when the backup did.
	SavedAt atomic.Pointer[time.Time]
	cancel  context.CancelFunc
	ended   chan error
}

func startSnapshots(ctx context.Context, client *clientv3.Client, dir string) *periodicSnapshots {
	ctx, cancel := context.WithCancel(ctx)
	b := &periodicSnapshots{cancel: cancel, ended: make(chan error, 1)}
	b.SavedAt.Store(new(time.Now()))
	go func() { b.ended <- b.run(ctx, client, dir) }()
	return b
}

func (b *periodicSnapshots) run(ctx context.Context, client *clientv3.Client, dir string) error {
	for {
		var began time.Time
		// An attempt fails if its node is killed.
		err := poll.Every(returnPoll).For(returnTimeout).Retry(ctx, func(ctx context.Context) error {
			began = time.Now()
			return downloadSnapshot(ctx, client, filepath.Join(dir, "snapshot"))
		})
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		b.SavedAt.Store(&began)
		testbed.Sleep(ctx, stepsPerSnapshot**largeStep-time.Since(began))
	}
}

// downloadSnapshot does what etcdctl snapshot save does.
func downloadSnapshot(ctx context.Context, client *clientv3.Client, path string) error {
	snapshot, err := client.SnapshotWithVersion(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Snapshot.Close()
	part, err := os.Create(path + ".part")
	if err != nil {
		return err
	}
	_, err = io.Copy(part, snapshot.Snapshot)
	if err := errors.Join(err, part.Sync(), part.Close()); err != nil {
		return err
	}
	return os.Rename(part.Name(), path)
}

func (b *periodicSnapshots) lag(context.Context) time.Duration { return time.Since(*b.SavedAt.Load()) }

func (b *periodicSnapshots) stop() error {
	b.cancel()
	return <-b.ended
}
