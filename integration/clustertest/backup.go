package clustertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"flotilla"
	"flotilla/snapshotstream/archive"
)

// Backup saves all groups in a new archive, as server.Service.Backup does, and returns its path. It
// saves one group after another, so the archive is no picture of one moment. Every group needs a
// leader, and every machine must be a Snapshotter.
func (c *Cluster) Backup() (archive string) {
	c.t.Helper()
	c.backups++
	path := filepath.Join(c.rig.Dir, fmt.Sprintf("backup-%d.snap", c.backups))
	if err := c.save(path); err != nil {
		c.t.Fatalf("back up the cluster: %v", err)
	}
	return path
}

func (c *Cluster) save(path string) (err error) {
	c.t.Helper()
	view := c.Node(c.Leader(0)).View()
	file, err := archive.Create(path, archive.Manifest{
		ClusterID: view.Identity.ClusterID,
		Cluster:   view.Identity.ClusterName,
		Epoch:     view.Epoch,
		Saved:     time.Now().UTC().Truncate(time.Second),
	}, archive.Fresh)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Abort()) }()

	for id, more := file.Next(); more; id, more = file.Next() {
		if err := c.saveGroup(file, id); err != nil {
			return fmt.Errorf("group %d: %w", id, err)
		}
	}
	if _, err := file.DropSkipped(); err != nil {
		return err
	}
	return file.Commit()
}

// saveGroup adds the leader's export of a group to file, or skips a group that has been deleted. It
// waits through elections.
func (c *Cluster) saveGroup(file *archive.File, id flotilla.GroupID) error {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	err := errors.New("it has no leader")
	often.Wait(ctx, func() bool {
		for _, at := range c.Running() {
			node := c.rig.Nodes[at]
			if row, _ := node.View().FindGroup(id); row.Deleted {
				file.Skip()
				err = nil
				return true
			}
			if !c.leads(at, id) {
				continue
			}

			var export bytes.Buffer
			_, err = node.Group(id).Export(ctx, &export)
			if err == nil {
				_, err = file.Add(&export)
				return true
			}
			if flotilla.CodeOf(err) == flotilla.CodeBadRequest { // the machine is no Snapshotter
				return true
			}
		}
		return false
	})
	return err
}

// Restore replaces the cluster by a new one that flotilla.Restore makes from an archive, and waits
// until all nodes are ready. It wipes every node and ends all partitions first. The new nodes have
// the ids, addresses and directories of the old ones.
func (c *Cluster) Restore(archive string) {
	c.t.Helper()
	for _, id := range c.rig.IDs() {
		c.Wipe(id)
	}
	c.Heal()
	c.rig.Founders = map[flotilla.NodeID]string{} // a restored cluster has none
	clear(c.wiped)

	stopped := time.Now()
	for id := range c.rig.Addrs {
		_, err := flotilla.Restore(context.Background(), flotilla.RestoreConfig{
			Archive:  archive,
			Dir:      c.Dir(id),
			NodeID:   id,
			Nodes:    c.rig.Addrs,
			CADir:    c.caDir(),
			BumpTime: stopped,
		})
		c.check("restore", id, err)
	}
	c.openAll()
}
