package released_test

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/client"
	"flotilla/integration/released"
	"flotilla/internal/admin/ops"
	"flotilla/internal/node"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
)

var followers = []string{released.Copied, released.Linked}

// TestReleasedStandbyOpensWhole opens a site that follows another and keeps an encrypted backup.
func TestReleasedStandbyOpensWhole(t *testing.T) {
	_, err := os.Stat(released.WorkingDir)
	testenv.Require(t, err == nil, "the links' credentials are below %s, which needs Linux", released.WorkingDir)
	for name, story := range map[string]func(*world){
		"backup":      (*world).restoreStandby,
		"source lost": (*world).promoteStandby,
		"source back": (*world).resumeLinks,
	} {
		t.Run(name, func(t *testing.T) { simulate(t, "0.10", unpack(t, "0.10-standby"), story) })
	}
}

// restoreStandby checks that the backup needs its key, and has the followers too.
func (w *world) restoreStandby() {
	location, err := filepath.Abs(released.BackupDir)
	must(w.T, err)
	r, err := backup.Open(w.ctx(), backup.Source{URL: location, TempDir: w.TempDir()})
	if err == nil {
		_, err = r.Restore(w.ctx(), released.Moved, backup.Moment{})
		r.Close()
	}
	if !errors.Is(err, backup.ErrKey) {
		w.Errorf("reading the backup without its key: %v", err)
	}

	m, c := w.restore(released.BackupDir)
	w.promote(c)
	w.compareKeyspaces(m, c, w.Saved, restored)
}

// promoteStandby fails over with only the standby's own directory.
func (w *world) promoteStandby() {
	m := w.startStandby(nil)
	c := w.dial(m)
	w.promote(c)
	w.compareContent(m, released.Moved, w.Saved.Keyspaces[released.Moved].Content, opened)
	delete(w.Saved.Keyspaces, released.Moved)
	// A promotion raises the revision, as a restore does.
	w.compareKeyspaces(m, c, w.Saved, restored)
}

func (w *world) promote(c *client.Client) {
	for _, name := range followers {
		w.takeOver(c, ops.Promote.Call, ops.SwitchRequest{Keyspace: name, SourceLost: true})
	}
}

// resumeLinks starts both sites. The links, the fence, the declaration and the backup must all
// continue where the release has left them.
func (w *world) resumeLinks() {
	dir := released.SourceSite + released.NodeDir(1)
	source := w.start(2, dir, dir, func(cfg *node.Config) { cfg.Host.Cluster = released.SourceCluster })
	source.port.Site = released.SourceSite
	w.awaitReady(source.Host)
	m := w.startStandby(source)
	c := w.dial(m)

	for _, name := range followers {
		w.compareContent(source, name, w.Final.Keyspaces[name].Content, opened)
		if w.put(m, name) == nil {
			w.Errorf("the follower %s takes a write", name)
		}
	}
	if w.put(source, released.Moved) == nil {
		w.Error("the source takes a write after the switch")
	}

	const later = released.Copied + "-later"
	_, err := w.dial(source).CreateKeyspace(w.ctx(), later)
	must(w.T, err)
	w.eventually(func() error {
		if _, found := m.Host.View().Keyspace(later); !found {
			return errors.New("the standby does not copy a new keyspace")
		}
		return nil
	})

	for _, name := range followers {
		w.takeOver(c, ops.Switch.Call, ops.SwitchRequest{Keyspace: name, IgnoreWriters: true})
	}
	w.compareKeyspaces(m, c, w.Final, opened)

	time.Sleep(uploadTime)
	m.kill()
	source.kill()
	m, c = w.restore(released.BackupDir)
	w.compareKeyspaces(m, c, w.Final, restored)
}

// startStandby starts the standby's node. Its links reach source, unless that is nil.
func (w *world) startStandby(source *member) *member {
	m := w.start(1, released.NodeDir(1), released.NodeDir(1), func(cfg *node.Config) {
		cfg.DialSource = func(ctx context.Context, addr string) (net.Conn, error) {
			if source != nil {
				addr = source.port.Addr
			}
			return w.network.DialTCP(ctx, addr)
		}
	})
	w.awaitReady(m.Host)
	return m
}

// takeOver repeats a switch or a promotion until the keyspace takes the writes.
func (w *world) takeOver(
	c *client.Client,
	call func(context.Context, ops.Sender, ops.SwitchRequest) (ops.Switchover, error),
	q ops.SwitchRequest,
) {
	w.Helper()
	w.eventually(func() error {
		result, err := call(w.ctx(), c, q)
		return errors.Join(err, result.Failure())
	})
}

func (w *world) put(m *member, keyspace string) error {
	conn, err := m.port.Connect(released.Admin, keyspace)
	must(w.T, err)
	defer conn.Close()
	_, err = pb.NewKVClient(conn).Put(w.ctx(), &pb.PutRequest{Key: []byte("refused")})
	return err
}
