package backup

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
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// A name says little about a location: one path may lead to another disk at each node, and two
// paths to the same one. This file finds out by writing a small object, and looking for it.

// probeService is the call between nodes that carries a probe.
var probeService = peerrpc.NewService("backup.probe", peerrpc.Record[probe](&codec), peerrpc.Empty)

// prober finds out whether the nodes can use a location.
type prober struct{ *Node }

// probe tests whether a node can use a bucket. The node reads the object Key, which the sender has
// just written, and then writes, lists and deletes an object of its own.
type probe struct {
	Settings catalog.Backup
	Key      string
}

// checkNotEmptied fails if the backup goes or has gone to the directory of t, and that has lost
// it. Nothing tells an emptied directory from a mount point without its file system, where
// the backup would go to the node's own disk.
func (c *configurer) checkNotEmptied(ctx context.Context, t *target) error {
	isHere := func(b catalog.Backup) bool { return isAt(b, t.settings.To, t.settings.Endpoint) }
	if _, wasUsed := lastRemembered(c.host.View(), isHere); !wasUsed || bucket.IsS3(t.settings.To) {
		return nil
	}
	timelines, err := findTimelines(ctx, t.bucket)
	if len(timelines) > 0 {
		return nil
	} else if err != nil && !errors.Is(err, storage.ErrEmpty) && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("node %d cannot read %s: %w", c.host.NodeID(), t.settings.To, err)
	}
	return fmt.Errorf("the backup was in %s, but node %d no longer finds it there: "+
		"mount its file system; or add --anew if that backup is gone, and a new one is to begin in this directory",
		t.settings.To, c.host.NodeID())
}

// prepareIfShared makes a directory that is not prepared ready for the backup, once all nodes have
// passed a probe in a scratch folder there. So a refusal leaves nothing by which a bare mount point
// could pass for the backup's directory.
func (pr *prober) prepareIfShared(ctx context.Context, t *target) error {
	trial, err := bucket.BeginTrial(t.bucket)
	if err != nil {
		return pr.cannotWrite(t, err)
	} else if trial == nil {
		return nil
	}
	defer trial.End()

	settings := t.settings
	settings.To = trial.URL
	scratch, err := pr.open(settings)
	if err != nil {
		return err
	}
	defer scratch.close()
	if err := pr.probeNodes(ctx, scratch); err != nil {
		// The operator knows only the directory.
		return errors.New(strings.ReplaceAll(err.Error(), trial.URL, t.settings.To))
	}

	if err := bucket.Prepare(t.bucket); err != nil {
		return pr.cannotWrite(t, err)
	}
	return nil
}

func (pr *prober) cannotWrite(t *target, err error) error {
	return fmt.Errorf("node %d cannot write to %s: %w", pr.host.NodeID(), t.settings.To, err)
}

// withProbeObject writes an object to t, and deletes it after use has run.
func (pr *prober) withProbeObject(ctx context.Context, t *target, use func(key string) error) error {
	key := records.ProbeKey(t.timelineID)
	if err := t.bucket.Put(ctx, key, strings.NewReader(key)); err != nil {
		return pr.cannotWrite(t, err)
	}
	// Ignore an error, since an object that is left behind takes only a few bytes.
	defer func() { _ = t.bucket.Delete(ctx, []string{key}) }()
	return use(key)
}

// probeNodes checks that every node that is up can use the bucket of t.
func (pr *prober) probeNodes(ctx context.Context, t *target) error {
	return pr.withProbeObject(ctx, t, func(key string) error {
		nodes := pr.host.Reached()
		errs := map[flotilla.NodeID]error{}
		for a := range probeService.Each(ctx, pr.host, nodes, probe{t.settings, key}) {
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
				return fmt.Errorf("node %d cannot use %s: %w", node, t.settings.To, err)
			}
		}
		return nil
	})
}

// isSameFolder reports whether t is the folder of the settings was, under whatever name. A copy is
// not, because it lacks the latest uploads. In doubt the answer is no, as for a move.
func (pr *prober) isSameFolder(ctx context.Context, t *target, was catalog.Backup) bool {
	if was.IsZero() || t.settings.Timeline != was.Timeline {
		return false
	}
	if isAt(was, t.settings.To, t.settings.Endpoint) {
		return true
	}
	// A move to an empty place must not wait for the former one, which may hang.
	if has, _ := hasHistory(ctx, t.bucket, t.timelineID); !has {
		return false
	}

	err := pr.withProbeObject(ctx, t, func(key string) error {
		ctx, cancel := context.WithTimeout(ctx, reachTimeout)
		defer cancel()
		look := func(ctx context.Context, former *target, _ map[wire.ClusterID]foundTimeline) error {
			_, err := Fetch(ctx, former.bucket, key, 0, int64(len(key)))
			return err
		}
		return pr.readTimelines(ctx, was, shipInterval, look)
	})
	return err == nil
}

func (pr *prober) serveProbe(ctx context.Context, _ flotilla.NodeID, p probe) (peerrpc.None, error) {
	t, err := pr.open(p.Settings)
	if err == nil {
		defer t.close()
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
	data, err := os.Stat(pr.dir)
	if err != nil {
		return err
	}
	// The location may not exist yet, and any of its parents may be a symbolic link.
	for path := filepath.Clean(location); path != filepath.Dir(path); path = filepath.Dir(path) {
		if target, err := filepath.EvalSymlinks(path); err == nil {
			path = target
		}
		if info, err := os.Stat(path); err == nil && os.SameFile(info, data) {
			return fmt.Errorf("it is inside the data directory %s, and would be lost with it", pr.dir)
		}
	}
	return nil
}

// probeLocally checks that this node can write, list and delete in the bucket. It also checks that
// it can read the object that the probe's sender has written, whose key is writtenKey. The content
// of each probe object is its own key.
func probeLocally(ctx context.Context, t *target, writtenKey string) error {
	own := records.ProbeKey(t.timelineID)
	if err := t.bucket.Put(ctx, own, strings.NewReader(own)); err != nil {
		return err
	}
	content, err := Fetch(ctx, t.bucket, writtenKey, 0, int64(len(writtenKey)))
	if errors.Is(err, bucket.ErrMissing) || err == nil && !bytes.Equal(content, []byte(writtenKey)) {
		err = errors.New("it does not see what another node has written there")
	}
	for _, failure := range t.bucket.List(ctx, records.ProbesFolder(t.timelineID)) {
		err = cmp.Or(err, failure)
	}
	return cmp.Or(err, t.bucket.Delete(ctx, []string{own}))
}
