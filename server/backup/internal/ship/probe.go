package ship

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
	"flotilla/server/backup/internal/timeline"
)

// ProbeService is the call between nodes that carries a probe.
var ProbeService = peerrpc.NewService("backup.probe", peerrpc.Record[Probe](&local.Codec), peerrpc.Empty)

// prober finds out whether the nodes can use a location. A name says little: one path may lead to
// another disk at each node, and two paths to the same one. So the prober writes a small object,
// and looks for it.
type prober struct{ *local.Node }

// Probe tests whether a node can use a bucket. The node reads the object Key, which the sender just
// wrote, and also writes, lists and deletes an object of its own.
type Probe struct {
	Settings catalog.Backup
	Key      string
}

// checkNotEmptied fails if the directory of t once held the cluster's backup, and no longer does.
// An emptied directory looks just like a mount point without its file system, where the backup
// would go to the node's own disk.
func (c *configurer) checkNotEmptied(ctx context.Context, t *local.Target) error {
	isHere := func(b catalog.Backup) bool { return contents.IsAt(b, t.Settings.To, t.Settings.Endpoint) }
	if _, wasUsed := lastRemembered(c.Host.View(), isHere); !wasUsed || bucket.IsS3(t.Settings.To) {
		return nil
	}
	timelines, err := contents.FindTimelines(ctx, t.Bucket)
	if len(timelines) > 0 {
		return nil
	} else if err != nil && !errors.Is(err, storage.ErrEmpty) && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("node %d cannot read %s: %w", c.Host.NodeID(), t.Settings.To, err)
	}
	return fmt.Errorf("the backup was in %s, but node %d no longer finds it there: "+
		"mount its file system; or add --anew if that backup is gone, and a new one is to begin in this directory",
		t.Settings.To, c.Host.NodeID())
}

// prepareIfShared prepares a new directory for the backup, but only after all nodes passed a probe
// in a scratch folder there. So a refusal leaves nothing behind that would make a bare mount point
// look like the backup's directory.
func (pr *prober) prepareIfShared(ctx context.Context, t *local.Target) error {
	trial, err := bucket.BeginTrial(t.Bucket)
	if err != nil {
		return pr.cannotWrite(t, err)
	} else if trial == nil {
		return nil
	}
	defer trial.End()

	settings := t.Settings
	settings.To = trial.URL
	scratch, err := pr.Open(settings)
	if err != nil {
		return err
	}
	defer scratch.Close()
	if err := pr.probeNodes(ctx, scratch); err != nil {
		// The operator knows only the directory.
		return errors.New(strings.ReplaceAll(err.Error(), trial.URL, t.Settings.To))
	}

	if err := bucket.Prepare(t.Bucket); err != nil {
		return pr.cannotWrite(t, err)
	}
	return nil
}

func (pr *prober) cannotWrite(t *local.Target, err error) error {
	return fmt.Errorf("node %d cannot write to %s: %w", pr.Host.NodeID(), t.Settings.To, err)
}

// withProbeObject writes an object to t, calls use, and deletes the object.
func (pr *prober) withProbeObject(ctx context.Context, t *local.Target, use func(key string) error) error {
	key := records.ProbeKey(t.TimelineID)
	if err := t.Bucket.Put(ctx, key, strings.NewReader(key)); err != nil {
		return pr.cannotWrite(t, err)
	}
	// Ignore an error, since an object that is left behind takes only a few bytes.
	defer func() { _ = t.Bucket.Delete(ctx, []string{key}) }()
	return use(key)
}

// probeNodes checks that every node that is up can use the bucket of t.
func (pr *prober) probeNodes(ctx context.Context, t *local.Target) error {
	return pr.withProbeObject(ctx, t, func(key string) error {
		nodes := pr.Host.Reached()
		errs := map[flotilla.NodeID]error{}
		for a := range ProbeService.Each(ctx, pr.Host, nodes, Probe{t.Settings, key}) {
			errs[a.Node] = a.Err
		}

		for _, node := range nodes {
			err := errs[node]
			if e, ok := errors.AsType[*wire.Error](err); ok && e.Code == wire.CodeConflict {
				err = errors.New(e.Detail)
			} else if ok && e.Code == wire.CodeUnreachable {
				err = errors.New("it is unreachable")
			}
			if err != nil {
				return fmt.Errorf("node %d cannot use %s: %w", node, t.Settings.To, err)
			}
		}
		return nil
	})
}

// isSameFolder reports whether t is the folder of the settings was, under whatever name. A copy is
// not, because it misses the latest uploads. In doubt the answer is no, as for a move.
func (pr *prober) isSameFolder(ctx context.Context, t *local.Target, was catalog.Backup) bool {
	if was.IsZero() || t.Settings.Timeline != was.Timeline {
		return false
	}
	if contents.IsAt(was, t.Settings.To, t.Settings.Endpoint) {
		return true
	}
	// A move to an empty location must not wait for the former one, which may hang.
	if has, _ := contents.HasHistory(ctx, t.Bucket, t.TimelineID); !has {
		return false
	}

	err := pr.withProbeObject(ctx, t, func(key string) error {
		ctx, cancel := context.WithTimeout(ctx, timeline.ReachTimeout)
		defer cancel()
		look := func(ctx context.Context, former *local.Target, _ map[wire.ClusterID]contents.FoundTimeline) error {
			_, err := contents.Fetch(ctx, former.Bucket, key, 0, int64(len(key)))
			return err
		}
		return pr.ReadTimelines(ctx, was, contents.ShipInterval, look)
	})
	return err == nil
}

func (pr *prober) serveProbe(ctx context.Context, _ flotilla.NodeID, p Probe) (peerrpc.None, error) {
	t, err := pr.Open(p.Settings)
	if err == nil {
		defer t.Close()
		err = pr.checkOutsideData(p.Settings.To)
	}
	if err == nil {
		err = probeLocally(ctx, t, p.Key)
	}
	if err != nil {
		return peerrpc.None{}, &wire.Error{Code: wire.CodeConflict, Detail: err.Error()}
	}
	return peerrpc.None{}, nil
}

// checkOutsideData refuses a location that would be lost together with this node's data directory.
func (pr *prober) checkOutsideData(location string) error {
	if bucket.IsS3(location) {
		return nil
	}
	data, err := os.Stat(pr.Dir)
	if err != nil {
		return err
	}
	// The location may not exist yet, and any of its parents may be a symbolic link.
	for path := filepath.Clean(location); path != filepath.Dir(path); path = filepath.Dir(path) {
		if target, err := filepath.EvalSymlinks(path); err == nil {
			path = target
		}
		if info, err := os.Stat(path); err == nil && os.SameFile(info, data) {
			return fmt.Errorf("it is inside the data directory %s, and would be lost with it", pr.Dir)
		}
	}
	return nil
}

// probeLocally checks that this node can write, list and delete in the bucket. It also checks that
// it can read writtenKey, which the probe's sender wrote. The content of each probe object is its
// own key.
func probeLocally(ctx context.Context, t *local.Target, writtenKey string) error {
	own := records.ProbeKey(t.TimelineID)
	if err := t.Bucket.Put(ctx, own, strings.NewReader(own)); err != nil {
		return err
	}
	content, err := contents.Fetch(ctx, t.Bucket, writtenKey, 0, int64(len(writtenKey)))
	if errors.Is(err, bucket.ErrMissing) || err == nil && !bytes.Equal(content, []byte(writtenKey)) {
		err = errors.New("it does not see the test object that another node wrote there")
	}
	for _, failure := range t.Bucket.List(ctx, records.ProbesFolder(t.TimelineID)) {
		err = cmp.Or(err, failure)
	}
	return cmp.Or(err, t.Bucket.Delete(ctx, []string{own}))
}
