package released_test

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client"
	"flotilla/integration/released"
	"flotilla/internal/format/level"
	"flotilla/internal/host/restore"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup"
)

// uploadTime is how long nodes take at most to bring their backup up to date after a crash.
const uploadTime = 40 * time.Second

// copyPrefix begins the names of the copies that the test makes.
const copyPrefix = "copy-"

var nodeDirs = []string{released.NodeDir(1), released.NodeDir(2), released.NodeDir(3)}

// TestReleasedDataOpensWhole restores what each release has left behind, from each source alone,
// and then starts today's nodes on its directories.
func TestReleasedDataOpensWhole(t *testing.T) {
	names := []string{"0.9-level2", "0.9-level8", "0.5-revoked-node"}
	for l := level.Level(1); l < level.Top; l++ { // So each new release needs a fixture.
		names = append(names, l.Release())
	}
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			e := unpack(t, name)
			simulate(t, "snapshot", e, func(w *world) { w.restoreWhole(w.Saved, released.SnapshotFile) })
			simulate(t, "directories", e, func(w *world) { w.restoreWhole(w.Final, nodeDirs...) })
			if hasBackup() {
				simulate(t, "backup", e, func(w *world) { w.restoreBackup(withoutResumed(w.Saved)) })
			}
			simulate(t, "open", e, (*world).open) // It changes the fixture, so it comes last.
		})
	}
}

func hasBackup() bool {
	_, err := os.Stat(released.BackupDir)
	return err == nil
}

// withoutResumed leaves out a keyspace that was resumed in place. The backups of its level have it
// only as one that is set aside, so a cluster that is restored from them lacks it.
func withoutResumed(s released.State) released.State {
	all := s.Keyspaces
	s.Keyspaces = maps.Clone(all)
	maps.DeleteFunc(s.Keyspaces, func(_ string, k released.Keyspace) bool { return k.ResumedInPlace })
	s.Clients = slices.DeleteFunc(slices.Clone(s.Clients), func(c released.Client) bool {
		return all[c.Keyspace].ResumedInPlace
	})
	return s
}

// restore does what `flotilla cluster restore` does, and starts the new node.
func (w *world) restore(from ...string) (*member, *client.Client) {
	w.Helper()
	dir, certificate := filepath.Join(w.TempDir(), "restored"), released.NodeDir(1)
	keys, err := filepath.Glob(released.KeyFile)
	must(w.T, err)
	_, err = clusterrestore.Run(w.ctx(), clusterrestore.Request{
		From:          from,
		Backup:        backup.Source{IdentityFiles: keys},
		WithoutBackup: from[0] != released.BackupDir,
		Node: restore.Config{
			Dir:    dir,
			NodeID: 1,
			Nodes:  map[flotilla.NodeID]string{1: w.Peers[0]},
			TLSDir: released.CertDir(certificate),
		},
	})
	must(w.T, err)
	m := w.start(1, dir, certificate)
	w.awaitReady(m.Host)
	return m, w.dial(m)
}

// restoreWhole restores a source that also has the keyspaces which are set aside.
func (w *world) restoreWhole(want released.State, from ...string) {
	m, c := w.restore(from...)
	w.compare(m, c, want, restored)
	w.compareSetAside(m, c, want, restored)
}

// compareSetAside reads the keyspaces that are set aside, through copies.
func (w *world) compareSetAside(m *member, c *client.Client, want released.State, from origin) {
	for _, f := range want.Former {
		if f.SetAsideAs != "" {
			name := fmt.Sprint(copyPrefix, f.Group)
			_, err := c.CopyKeyspace(w.ctx(), f.SetAsideAs, name, 0)
			must(w.T, err)
			w.compareContent(m, name, f.Content, from)
		}
	}
}

// restoreBackup restores the cluster from the backup, and then each keyspace that has lost its
// name, under a new one.
func (w *world) restoreBackup(want released.State) {
	m, c := w.restore(released.BackupDir)
	w.compare(m, c, want, restored)

	place, err := filepath.Abs(released.BackupDir)
	must(w.T, err)
	r, err := backup.Open(w.ctx(), backup.Source{URL: place, TempDir: w.TempDir()})
	must(w.T, err)
	defer r.Close()
	for _, f := range want.Former {
		state, err := r.RestoreNamesake(w.ctx(), f.Name, flotilla.GroupID(f.Group), backup.Moment{})
		must(w.T, err)
		var data bytes.Buffer
		_, err = state.WriteTo(&data)
		must(w.T, errors.Join(err, state.Close()))
		name := fmt.Sprint("former-", f.Group)
		_, err = c.RestoreKeyspace(w.ctx(), name, &data, client.RestoreOptions{State: true})
		must(w.T, err)
		w.compareContent(m, name, f.Content, opened)

		terms, err := r.Terms(w.ctx(), f.Name, flotilla.GroupID(f.Group))
		// Release 0.3 has deleted its earlier catalogs, so none may be left that has f.
		if w.Level > 3 || !errors.Is(err, backup.ErrNoMoment) {
			must(w.T, err)
		}
		var trusted []*x509.Certificate
		for _, der := range terms.Access.Authorities {
			ca, err := x509.ParseCertificate([]byte(der))
			must(w.T, err)
			trusted = append(trusted, ca)
		}
		w.equal(fmt.Sprintf("the saved CAs of %s, group %d", f.Name, f.Group), w.savedTrust(want, f), subjects(trusted))
	}
}

// savedTrust returns the CAs with which f comes back from the backup. Below level 9 the catalogs do
// not record whose trust is whose, so f gets only what the next holder of its name trusts too.
func (w *world) savedTrust(s released.State, f released.Former) []string {
	next, isTaken := s.Keyspaces[f.Name]
	if !isTaken || w.Level >= 9 {
		return f.Trusted
	}
	return slices.DeleteFunc(slices.Clone(f.Trusted), func(ca string) bool { return !slices.Contains(next.Trusted, ca) })
}

// open starts today's nodes on the directories, finalizes the upgrade, and lets them go on with the
// backup.
func (w *world) open() {
	if hasBackup() {
		_, err := os.Stat(released.BackupPlace)
		testenv.Require(w.T, err == nil, "the nodes' backup is at %s, which needs Linux", released.BackupPlace)
	}
	var members []*member
	for i, dir := range nodeDirs {
		members = append(members, w.start(i+1, dir, dir))
	}
	if w.NodeRevoked {
		// A higher level would shut node 3 out, so it has to wait for a new certificate.
		time.Sleep(10 * time.Second)
		w.equal("the level beside a revoked node", w.Level, int(members[0].Host.View().Level()))
		members[2].kill()
		members[2] = w.start(3, nodeDirs[2], released.Valid)
	}
	for _, m := range members {
		w.awaitReady(m.Host)
	}
	c := w.dial(members[0])
	w.compare(members[0], c, w.Final, opened)

	w.eventually(func() error { return members[0].Host.Admin().FinalizeUpgrade(w.ctx()) })
	w.compare(members[2], c, w.Final, opened) // That node had fallen behind.
	w.compareReplicas(members)
	w.compareSetAside(members[0], c, w.Final, opened)
	later := w.writeToEach(members[2])
	if hasBackup() {
		w.continueBackup(members, c, later)
	}
}

// writeToEach checks that each keyspace goes on with its next revision, and returns the new state.
func (w *world) writeToEach(m *member) released.State {
	s := w.Final
	s.Keyspaces = map[string]released.Keyspace{}
	for name, k := range w.Final.Keyspaces {
		conn, err := m.port.Connect(released.Admin, name)
		must(w.T, err)
		put, err := pb.NewKVClient(conn).Put(w.ctx(), &pb.PutRequest{Key: []byte("today")})
		must(w.T, errors.Join(err, conn.Close()))
		w.equal("the next revision of "+name, k.Revision+1, put.Header.Revision)
		k.Content, err = m.port.Read(w.ctx(), name, true)
		must(w.T, err)
		s.Keyspaces[name] = k
	}
	return s
}

// compareReplicas checks that each node has each group in service. A read asks only the leader.
func (w *world) compareReplicas(members []*member) {
	for _, m := range members {
		for _, r := range m.Host.Replicas() {
			if r.Err != nil {
				w.Errorf("node %d, group %d: %v", m.Host.NodeID(), r.ID, r.Err)
			}
		}
	}
}

// continueBackup checks that the backup gets today's writes and those that the release has not
// uploaded, also those of a keyspace whose deletion waits for that.
func (w *world) continueBackup(members []*member, c *client.Client, want released.State) {
	for _, k := range members[0].Host.View().Keyspaces() {
		if strings.HasPrefix(k.Name, copyPrefix) {
			must(w.T, c.DeleteKeyspace(w.ctx(), k.Name))
		}
	}
	time.Sleep(uploadTime)
	for _, m := range members {
		m.kill()
	}
	w.restoreBackup(want)
}
